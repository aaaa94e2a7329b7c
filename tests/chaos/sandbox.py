"""The outer namespaces of a run, also of tests/clusters. They have no way to the machine's network.

The run is their first process. So when it ends, in whatever way, the kernel ends all others and frees their files.
"""

import os
import shutil
import subprocess
from collections.abc import Iterable

from setting import DATA, LOGS, SCRATCH

# Each process in this chain dies with its parent.
_ENTER = [
    "setpriv",
    "--pdeathsig=KILL",
    "unshare",
    "--map-root-user",
    "--net",
    "--ipc",
    "--pid",
    "--mount-proc",
    "--kill-child",
]
_TRIAL = f"""mount -t tmpfs chaos {SCRATCH} && ip netns add trial && ip link add name hub type bridge &&
    ip link add name trial type veth && nft add table inet trial && unshare --map-user=1 true"""

# A server refuses to run as root, or changes its user. With this prefix it is another user, and owns the same files.
# PostgreSQL looks the user up. Every distribution has an account 1, as `daemon` or `bin`.
NOT_AS_ROOT = ["unshare", "--map-user=1", "--map-group=1"]


def obstacle(programs: Iterable[str]) -> str | None:
    """Why no run is possible on this machine."""
    needed = ["setpriv", "unshare", "nsenter", "ip", "nft", *programs]
    if missing := [program for program in needed if not shutil.which(program)]:
        return f"these programs are missing: {', '.join(missing)}. Run .ci/setup"
    trial = subprocess.run([*_ENTER, "sh", "-c", _TRIAL], capture_output=True, text=True, check=False)
    if trial.returncode != 0:
        said = " ".join(trial.stderr.split())
        return f"this machine allows no user and network namespaces with nftables ({said}). Allow them, as contributing/testing.md says, or use a virtual machine"
    return None


def run(command: list[str]) -> int:
    """Runs the command in a new sandbox, and gives its exit code."""
    return subprocess.run([*_ENTER, *command], stdin=subprocess.DEVNULL, start_new_session=True, check=False).returncode


def furnish() -> None:
    """The first step inside."""
    if os.getpid() != 1:
        raise SystemExit("this is not the sandbox. Start the run with its script in .ci")
    subprocess.run(["mount", "-t", "tmpfs", "chaos", SCRATCH], check=True)
    DATA.mkdir()
    LOGS.mkdir()
