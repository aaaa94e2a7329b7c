"""Runs the commands at the top of docker-compose.yml, with podman-compose and with Docker.

The engines are real, and run as root. The images are the stand-ins of images.py: Debian's etcd and HAProxy, MinIO in place of
versitygw, and the Dockerfile's last stage on Debian 13. So this doesn't show that the named images exist, that their versions
take our settings, or that they have the same entry points and tools. It also leaves out the Dockerfile's build, rootless
engines, SELinux, and Docker Desktop.
"""

import re
import shutil
import subprocess
import time

import debian
import images
from checks import check, expect
from harness import wait_until
from hosts import GATE, sh, until
from machine import boot

# Overlays can't lie on the machine's own overlay. An engine sets up networks, rules for devices, and a keyring for each container.
OPTIONS = ["--tmpfs=/var/lib/containers", "--tmpfs=/var/lib/docker", "--capability=CAP_NET_ADMIN", "--system-call-filter=bpf keyctl"]
# The machine has no controllers for its cgroups, and can't raise its limits.
PODMAN = """
[containers]
pids_limit = 0
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
"""
# A gate stops using an idle bucket within seconds, and a kill can take as long.
KILL_WHILE_BUSY = """
write() { $S3 -T README.md -H 'Fencing-Token: 34' $URL/orders/1; }
write; write
until [ -e killed ]; do write || true; sleep 0.2; done &
docker compose kill gate-2
touch killed
wait
"""
# Seconds for one command. `up` also builds the image.
COMMAND_TIME_MAX = 600


def with_podman(given):
    machine = prepare(given["FENCEGATE_BIN"])
    machine.write("/etc/containers/containers.conf", PODMAN)
    images.load(machine, "podman")
    follow(Example(machine, "podman", "podman-compose"))


def with_docker(given):
    machine = prepare(given["FENCEGATE_BIN"])
    with check("docker compose config takes the file without a warning"):
        expect(sh(machine, "docker compose config --quiet 2>&1"), "")
    with check("Docker starts"):
        sh(machine, "systemctl start docker")
    images.load(machine, "docker")
    follow(Example(machine, "docker", "docker compose"))


def prepare(program):
    [machine] = boot(GATE, options=OPTIONS)
    for name in ["docker-compose.yml", "README.md"]:
        shutil.copy(debian.CHECKOUT / name, machine.folder)
    shutil.copytree(debian.CHECKOUT / "config/compose", machine.folder / "config/compose")
    shutil.copy(program, machine.folder / "fencegate")
    (machine.folder / "Dockerfile").write_text(images.dockerfile())
    return machine


class Example:
    """The comment at the top of the file, and an engine that runs its commands."""

    def __init__(self, machine, engine, compose):
        self.machine = machine
        self.engine = engine
        self.compose = compose
        self.head = (machine.folder / "docker-compose.yml").read_text().split("\nname:")[0]
        lines = re.findall(r"(?m)^#   (.*)", self.head)
        self.variables = "".join(f"{line}\n" for line in lines if re.match(r"\w+=", line))
        parts = [line.partition("  # ") for line in lines if not re.match(r"\w+=", line)]
        self.commands = [(command.strip(), comment) for command, _, comment in parts]

    def run(self, command):
        words = self.machine.command("bash", "-ec", self.variables + command.replace("docker compose", self.compose))
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIME_MAX, check=False)
        assert done.returncode == 0, f"{command}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout

    def status(self, command):
        """The last status, because a 100 can come before it."""
        return re.findall(r"(?m)^HTTP/1.1 (\d+)", self.run(command))[-1]

    def put(self, token):
        return self.status(f"$S3 -T README.md -H 'Fencing-Token: {token}' $URL/orders/1")

    def wait_for(self, command):
        until(self.machine, self.variables + command.replace("docker compose", self.compose))


def follow(example):
    (up, _), *commands, (down, _) = example.commands
    with check(f"{up}: both gates are ready when it returns"):
        example.run(up)
        for gate in ["gate-1", "gate-2"]:
            example.run(f"docker compose exec {gate} fencegate health --ready -c /etc/fencegate/fencegate.yaml")
        # No engine waits for the balancer. A person takes longer to type than the balancer takes to start.
        example.wait_for("$S3 --fail $URL/")
    with check("a gate is process 1, has no privileges, and can't change its files"):
        assert_confined(example)
    with check("a gate that is paused past its lease dies, and the engine starts it again"):
        assert_dies_in_a_pause(example)
    for command, comment in commands:
        with check(f"{command}  # {comment}" if comment else command):
            assert_promise(example, command, comment)
    with check("the balancer finds gate-1 after its new start, so the holder survives a kill of gate-2"):
        example.run("docker compose start gate-1")
        example.wait_for("docker compose exec gate-1 fencegate health --ready -c /etc/fencegate/fencegate.yaml")
        before_the_kill = time.monotonic()
        example.run(KILL_WHILE_BUSY)
        example.wait_for("$S3 --fail -T README.md -H 'Fencing-Token: 34' $URL/orders/1")
    with check("a new holder of a bucket that the killed gate was using waits as long as the comment says"):
        assert_wait(example, before_the_kill)
    with check(f"{down}: no container and no volume is left"):
        example.run(down)
        expect(example.run(f"{example.engine} ps --all --quiet; {example.engine} volume ls --quiet"), "")


def assert_promise(example, command, comment):
    if command.startswith("$S3"):
        expect(example.status(command), comment[:3])
    elif " kill " in command:
        example.run(command)
    elif "fences gates" in command:
        example.wait_for(f"{command} | grep retired")
        expect(sorted(re.findall(r" (active|retired) ", example.run(command))), ["active", "retired"])
    else:
        assert "bucket/orders" in example.run(command), "the mark is not in the output"


def assert_confined(example):
    look = "cat /proc/1/status; grep ' / ' /proc/1/mounts"
    found = example.run(f'docker compose exec gate-2 sh -c "{look}"')
    for wanted in [r"Name:\sfencegate", r"Uid:\s10001", r"CapBnd:\s0{16}", r"NoNewPrivs:\s1", r" / \w+ ro,"]:
        assert re.search(wanted, found), f"{wanted} is not in:\n{found}"


def assert_dies_in_a_pause(example):
    container = example.run(f"{example.engine} ps --quiet --filter name=gate-2").strip()
    [lease] = re.findall(r"(?m)^ +owner_ttl: \D*(\d+)s", (debian.CHECKOUT / "config/compose/fencegate.yaml").read_text())
    example.run(f"{example.engine} pause {container}; sleep {int(lease) + 3}; {example.engine} unpause {container}")
    example.wait_for(f"{example.engine} inspect --format '{{{{.RestartCount}}}}' {container} | grep -x 1")
    example.wait_for("docker compose exec gate-2 fencegate health --ready -c /etc/fencegate/fencegate.yaml")
    example.wait_for("docker compose exec gate-1 fencegate fences gates -c /etc/fencegate/fencegate.yaml > gates && ! grep retired gates")


def assert_wait(example, killed_at):
    [promised] = map(int, re.findall(r"waits until (\d+) s after", example.head))
    wait_until("the new holder's write", lambda: example.put(35) == "200", killed_at + 3 * promised - time.monotonic(), 1)
    waited = time.monotonic() - killed_at
    assert waited >= promised, f"the new holder wrote {waited:.0f} s after the kill"
    expect(example.put(34), "412")
