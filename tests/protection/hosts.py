"""A sandbox in which the stores, the gate and two jobs each have a host.

A script that calls `main` takes a scene, the folder of the installed programs, and fencegate. Its exit code is 77 if
this machine has no sandbox.
"""

import asyncio
import os
import shlex
import subprocess
import sys
from pathlib import Path

import sandbox
from harness import POSTGRES_PROGRAMS, wait_until
from network import Network
from setting import DATA, LOGS, PATIENCE

NETWORK = Network()
STORE, GATE, JOB1, JOB2 = map(NETWORK.add, ["store", "gate", "job1", "job2"])
OWN_PROGRAMS = DATA / ".cargo/bin"
AS_SERVER = " ".join(sandbox.NOT_AS_ROOT)


def attempt(host, script, text=""):
    command, folder = host.command("bash", "-ec", script), DATA / host.name
    return subprocess.run(command, input=text, cwd=folder, capture_output=True, text=True, timeout=PATIENCE, check=False)


def sh(host, script, text=""):
    done = attempt(host, script, text)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}{end_of_log()}"
    return done.stdout


def until(host, script):
    # At a failure, `sh` shows what the script says.
    wait_until(lambda: script + sh(host, script), lambda: attempt(host, script).returncode == 0, PATIENCE, 0.2)


def end_of_log():
    return (LOGS / "all").read_text()[-3000:]


def start(host, command):
    with (LOGS / "all").open("a") as log:
        words = host.command(*shlex.split(command))
        return subprocess.Popen(words, cwd=DATA / host.name, stdout=log, stderr=log, start_new_session=True)


def use_project_python():
    """For the files of examples/. Otherwise `python3` is Debian's, which has the clients of the stores."""
    (OWN_PROGRAMS / "python3").symlink_to(sys.executable)


def furnish(programs, fencegate):
    sandbox.furnish()
    (LOGS / "all").touch()
    OWN_PROGRAMS.mkdir(parents=True)
    (OWN_PROGRAMS / "fencegate").symlink_to(Path(fencegate).resolve())
    path = [OWN_PROGRAMS, POSTGRES_PROGRAMS, "/usr/bin:/usr/sbin", *Path(programs).glob("minio-*/bin")]
    os.environ.clear()
    os.environ.update(PATH=":".join(map(str, path)), HOME=str(DATA))
    asyncio.run(NETWORK.build())
    for host in NETWORK.hosts:
        (DATA / host.name).mkdir()
    names = "".join(f"{host.address} {host.name}\n" for host in NETWORK.hosts)
    sh(STORE, "cat > hosts && mount --bind hosts /etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n{names}")


def main(*scenes):
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.getpid() == 1:
        furnish(*sys.argv[2:])
        {scene.__name__: scene for scene in scenes}[sys.argv[1]]()
    elif why := sandbox.obstacle([]):
        print(why)
        sys.exit(77)
    else:
        sys.exit(sandbox.run([sys.executable, "-B", *sys.argv]))
