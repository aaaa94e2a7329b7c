"""Makes the files of a Debian 13 from this machine's mirror, and keeps them for the next run. It has no Rust.

SLIM is the smallest system, as in a base image. FULL also has systemd, the container engines, stores and clients.
Neither keeps a package source, and no test writes to them. You may delete their folder.
"""

import fcntl
import os
import shlex
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
TARGET = (CHECKOUT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
FOLDER = TARGET / "shipped"
KEPT = FOLDER / "debian"
SLIM = KEPT / "slim"
FULL = KEPT / "full"

PACKAGES = [
    *["systemd", "systemd-sysv", "dbus", "cron", "logrotate", "sudo", "procps", "iproute2", "hostname"],
    *["podman", "podman-compose", "crun", "netavark", "aardvark-dns", "nftables", "catatonit"],
    *["docker.io", "docker-cli", "docker-compose", "docker-buildx"],
    *["etcd-server", "etcd-client", "haproxy", "busybox", "nginx-light", "postgresql-client", "rclone", "curl", "gunicorn"],
]

INSTALL = f"""
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io {" ".join(PACKAGES)}
rm /usr/sbin/policy-rc.d
"""

CLEAN_UP = """
apt-get clean
rm -rf /var/lib/apt/lists/* /etc/apt/sources.list /var/log/bootstrap.log /etc/resolv.conf
touch /etc/resolv.conf
"""


def make():
    FOLDER.mkdir(parents=True, exist_ok=True)
    complete = KEPT / "complete"
    with (FOLDER / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists() or complete.read_text() != INSTALL:
            bootstrap()
            complete.write_text(INSTALL)


def bootstrap():
    print("Making a Debian 13. Later runs will use it again.", flush=True)
    source = mirror()
    run("rm", "-rf", "--one-file-system", KEPT)
    KEPT.mkdir(parents=True)
    # In namespaces, so that no mount and no process stays behind after a failure.
    apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    run(*apart, "debootstrap", "--variant=minbase", "--include=ca-certificates", "trixie", SLIM, source)
    run("cp", "-a", SLIM, FULL)
    run(*apart[:-1], f"--mount-proc={FULL}/proc", "chroot", FULL, "sh", "-ec", INSTALL)
    for root in [SLIM, FULL]:
        run("chroot", root, "sh", "-ec", CLEAN_UP)


def mirror():
    found = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not found:
        sys.exit("apt knows no mirror of Debian. Run: apt-get update")
    return found[0]


def run(*words):
    environment = {**os.environ, "LC_ALL": "C.UTF-8"}
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment, check=False)
    assert done.returncode == 0, f"{shlex.join(map(str, words))} has failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout
