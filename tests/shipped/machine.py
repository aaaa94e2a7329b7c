"""A Debian 13 that boots with systemd under systemd-nspawn, on a host of tests/protection/hosts.py.

It sees nothing of the checkout. The functions of hosts.py run commands in it as root, in the folder WORK.
Outside, that folder is `Machine.folder`.
"""

import shutil
import subprocess
from pathlib import Path

import debian
from harness import wait_until
from hosts import NETWORK, attempt, until
from isolation import in_cgroup
from setting import DATA, LOGS, PATIENCE, SCRATCH

WORK = "/srv/nightly"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
# These would try to change the kernel, which is this machine's.
MASKED = [
    *["systemd-sysctl.service", "systemd-modules-load.service", "modprobe@.service"],
    *["systemd-binfmt.service", "proc-sys-fs-binfmt_misc.automount"],
]
BOOTED = []


class Machine:
    def __init__(self, host):
        self.host = host
        self.name = host.name
        self.folder = DATA / host.name
        self.files = SCRATCH / "machines" / host.name
        self.root = self.files / "root"
        self.cgroup = Path("/sys/fs/cgroup") / host.name

    def command(self, *words):
        enter = ["nsenter", "--all", f"--target={child_of(self.nspawn)}"]
        afresh = ["env", "-i", f"--chdir={WORK}", f"PATH={PATH}", "HOME=/root"]
        return in_cgroup(self.cgroup / "payload/init.scope", [*enter, *afresh, *words])

    def path(self, path):
        """Where a file of the machine is outside. There, an absolute link would lead to a file of the real system."""
        file = (self.root / path.lstrip("/")).resolve()
        assert file.is_relative_to(self.root), f"a link leads from {path} out of the machine, to {file}"
        return file

    def write(self, path, text):
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def unit(self, name):
        """The properties of a unit."""
        return dict(line.split("=", 1) for line in attempt(self, f"systemctl show {name}").stdout.splitlines())

    def make_files(self):
        for part in ["changes", "work", "root"]:
            (self.files / part).mkdir(parents=True)
        layers = f"lowerdir={debian.FULL},upperdir={self.files}/changes,workdir={self.files}/work"
        debian.run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        self.write("/etc/hostname", self.name)
        self.write("/etc/machine-id", "")
        self.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{host.address} {host.name}\n" for host in NETWORK.hosts))
        # A test starts the services that it needs.
        units = self.path("/etc/systemd/system")
        for enabled in units.glob("*.wants"):
            shutil.rmtree(enabled)
        for name in MASKED:
            (units / name).symlink_to("/dev/null")

    def start(self, options):
        self.cgroup.mkdir()
        words = [
            # A container engine sets up its networks in /proc/sys/net. The rest of /proc/sys stays read-only.
            *["env", "SYSTEMD_NSPAWN_API_VFS_WRITABLE=network"],
            *["systemd-nspawn", "--boot", "--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no"],
            *["--timezone=off", "--console=pipe", f"--machine={self.name}", f"--directory={self.root}"],
            *[f"--network-namespace-path=/run/netns/{self.name}", f"--bind={self.folder}:{WORK}", *options],
        ]
        with (LOGS / "all").open("a") as log:
            self.nspawn = subprocess.Popen(in_cgroup(self.cgroup, words), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_for_boot(self):
        def has_init():
            assert self.nspawn.poll() is None, (LOGS / "all").read_text()
            return (self.cgroup / "payload/init.scope").exists()

        wait_until(lambda: f"systemd\n{(LOGS / 'all').read_text()}", has_init, PATIENCE, 0.2)
        until(self, "systemctl is-active multi-user.target")


def boot(*hosts, options=()):
    """New machines. They end with the sandbox."""
    machines = [Machine(host) for host in hosts]
    for machine in machines:
        machine.make_files()
        machine.start(options)
    for machine in machines:
        machine.wait_for_boot()
    BOOTED.extend(machines)
    return machines


def child_of(process):
    """systemd-nspawn and nsenter stay outside. Their only child is the process in the machine."""
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
