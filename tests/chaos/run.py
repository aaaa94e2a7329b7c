"""Tries to break three gates on three members of etcd, in front of real stores. `.ci/chaos` starts this.

sandbox, network, etcd, gates, stores/ and the relays are the servers, and world is all of them. holders, short_locks,
pipelines, writers and held_jobs are the load. faults is what goes wrong, and schedule says when. episodes/ aims faults
and changes at single writes. recovery and health are the calm periods in between. checker and answers judge the stores'
order of writes, the waits and the exit codes, and trial is one run.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import asdict, replace
from pathlib import Path

import admin
import etcd
import held_jobs
import program
import sandbox
from options import OLD_VERSION, Options, parse
from schedule import LAST_FAULTS
from setting import LONG_RUN
from stores import KINDS

# The exit code if this machine can't do a run.
SKIPPED = 77


def main() -> int:
    options = parse(list(LAST_FAULTS))
    os.environ["PATH"] = os.pathsep.join([*chosen_servers(), os.environ["PATH"], "/usr/sbin", "/sbin"])
    of_stores = [name for store in options.stores for name in KINDS[store].programs]
    if obstacle := sandbox.obstacle([*etcd.PROGRAMS, *admin.PROGRAMS, *held_jobs.PROGRAMS, *of_stores]):
        print(f"chaos: {obstacle}")
        return SKIPPED
    options = replace(options, old=find_old(options), program=find_program(options))
    beside = f"beside {options.old}" if options.old else f"without a gate of {OLD_VERSION}"
    version = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    print(f"seed {options.seed}, {options.seconds} s, active: {options.active}, {options.program}, {beside}")
    print(f"etcd {version}, {'with' if options.logins else 'without'} logins\n", flush=True)
    if not options.mistakes:
        return run_inside(options)
    missed = []
    for mistake in options.mistakes:
        print(f"{mistake}: ", end="", flush=True)
        if run_inside(replace(options, mistakes=[mistake])) != 0:
            missed.append(mistake)
    print(f"{len(options.mistakes) - len(missed)} passed, {len(missed)} failed")
    return 1 if missed else 0


def chosen_servers() -> list[str]:
    """The folder with the servers that take the place of the installed ones."""
    if not (named := os.environ.get("FENCEGATE_SERVERS")):
        return []
    if not (folder := Path(named, "bin")).is_dir():
        raise SystemExit(f"chaos: FENCEGATE_SERVERS names {named}, which has no folder bin")
    return [str(folder.absolute())]


def find_program(options: Options) -> str:
    if not options.program:
        return str(program.with_mistakes() if options.mistakes else program.released())
    if not (path := shutil.which(options.program)):
        raise SystemExit(f"chaos: FENCEGATE names {options.program}, which is no program")
    if options.mistakes and b"FENCEGATE_MISTAKE" not in Path(path).read_bytes():
        raise SystemExit(f"chaos: {path} was built without the mistakes. Leave FENCEGATE out, and they are built")
    return os.path.abspath(path)


def find_old(options: Options) -> str | None:
    if options.old is None:
        return None
    if options.old:
        if not (path := shutil.which(options.old)):
            raise SystemExit(f"chaos: FENCEGATE_OLD names {options.old}, which is no program")
        version = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
        if OLD_VERSION not in version.split():
            raise SystemExit(f"chaos: FENCEGATE_OLD names {path}, which is not fencegate {OLD_VERSION}")
        return os.path.abspath(path)
    if not (built := program.old()):
        text = f"chaos: {OLD_VERSION} can't be built. Name its program in FENCEGATE_OLD, or add --no-old"
        if options.seconds >= LONG_RUN:
            raise SystemExit(text)
        print(text)
    return built


def run_inside(options: Options) -> int:
    return sandbox.run(
        [sys.executable, "-B", str(Path(__file__).resolve().with_name("trial.py")), json.dumps(asdict(options))]
    )


if __name__ == "__main__":
    # The sandbox dies with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(main())
