"""The outer namespaces and the cgroup of a run. They have no way to the machine's network, and can't change its settings.

The run is their first process, and keeps its files in memory. So when it ends, the kernel ends and frees everything.
"""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from harness import wait_until

# Each process in this chain dies with its parent.
ENTER = "setpriv --pdeathsig=KILL unshare --net --mount --pid --ipc --uts --cgroup --mount-proc --kill-child"

# The settings below /proc/sys/net belong to a network namespace. The others belong to the machine.
SEAL = """
mount --bind /proc/sys/net /proc/sys/net
mount --rbind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
exec "$@"
"""


def own_cgroup():
    """The folder of this process's cgroup of version 2, or None."""
    found = subprocess.run(["findmnt", "-nt", "cgroup2", "-o", "TARGET"], capture_output=True, text=True, check=False)
    paths = [line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")]
    return Path(found.stdout.split()[0] + paths[0]) if found.stdout and paths else None


@contextmanager
def started(command):
    """The command's process, in new namespaces and a new cgroup. Its output is a pipe."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    cgroup = own_cgroup() / f"fencegate-shipped-{os.getpid()}"
    cgroup.mkdir()
    words = in_cgroup(cgroup, [*ENTER.split(), "sh", "-ec", SEAL, "sh", *command])
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    process = subprocess.Popen(words, stdin=subprocess.DEVNULL, text=True, start_new_session=True, **output)
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        remove(cgroup)


def in_cgroup(cgroup, command):
    return ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', str(cgroup), *map(str, command)]


def remove(cgroup):
    wait_until(f"the end of all processes in {cgroup}", lambda: "populated 1" not in (cgroup / "cgroup.events").read_text(), 60, 0.1)
    for folder, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(folder)
