"""Local stand-ins for the images that docker-compose.yml and the Dockerfile name. No image is pulled."""

import re
import shlex
import shutil

import debian
from hosts import sh

# MinIO behind the arguments, the variables and the health path of versitygw.
S3_ENTRY = """#!/bin/sh -eu
[ "$1 $3 $5" = "--port --health posix" ]
cat > /front.cfg <<END
listen s3
    mode http
    bind $2
    timeout client 2m
    timeout connect 2s
    timeout server 2m
    http-request set-path /minio/health/cluster if { path $4 }
    server minio 127.0.0.1:9000
END
haproxy -D -n 100 -f /front.cfg
export HOME=/ MINIO_ROOT_USER="$ROOT_ACCESS_KEY" MINIO_ROOT_PASSWORD="$ROOT_SECRET_KEY" MINIO_UPDATE=off MINIO_BROWSER=off
exec minio server --address 127.0.0.1:9000 "$6"
"""

# `programs NAME...` copies programs with their libraries into the present folder.
TOOLS = """
programs() {
    mkdir -p usr/local/bin
    for name; do
        cp "$(command -v "$name")" usr/local/bin
        ldd "usr/local/bin/$name" | grep -o '/[^ ]*' | xargs -r cp --parents --dereference --target-directory .
    done
}
shell() {
    programs busybox
    mkdir bin
    for name in sh cat wget; do ln -s /usr/local/bin/busybox "bin/$name"; done
}
"""


def load(machine, engine):
    """Gives the engine an image for each name."""
    shutil.copy(shutil.which("minio"), machine.path("/usr/local/bin"))
    machine.write("/usr/local/bin/s3-entry", S3_ENTRY)
    sh(machine, "chmod +x /usr/local/bin/s3-entry")
    debian.run("cp", "-a", debian.SLIM, machine.path("/srv/slim"))

    def add(name, fill, *settings):
        changes = [f"--change={line}" for line in ["ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin", *settings]]
        folder = 'cd "$(mktemp -d -p /var/tmp)"; chmod 755 .'
        sh(machine, f"{TOOLS}{folder}; {fill}; tar -c . | {shlex.join([engine, 'import', *changes, '-', name])}")

    # As the real image of etcd, it has no shell.
    add(image_of("etcd"), "programs etcd etcdctl", 'CMD ["etcd"]')
    add(image_of("versitygw"), "shell; programs minio haproxy s3-entry", 'ENTRYPOINT ["s3-entry"]')
    balancer = 'CMD ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]'
    add(image_of("haproxy"), "shell; programs haproxy", balancer, "USER 99", "STOPSIGNAL SIGUSR1")
    add(last_stage().split()[1], "cd /srv/slim")


def dockerfile():
    """The real last stage. In place of a build, the first stage takes the file `fencegate`."""
    return f"FROM scratch AS build\nCOPY fencegate /usr/local/bin/\n\n{last_stage()}"


def last_stage():
    text = (debian.CHECKOUT / "Dockerfile").read_text()
    return text[text.rindex("\nFROM ") + 1 :]


def image_of(program):
    [name] = re.findall(rf"image: (\S*{program}:\S+)", (debian.CHECKOUT / "docker-compose.yml").read_text())
    return name
