"""Tries to break three gates on three members of etcd, in front of real stores. `.ci/chaos` starts this.

sandbox, network, etcd, gates, stores/ and relay are the servers, and world is all of them. holders is the load, and
faults is what goes wrong. checker judges the stores' order of writes, and trial has the course of one run.
"""

import json
import os
import shutil
import signal
import sys
from dataclasses import asdict, replace
from pathlib import Path

import etcd
import program
import sandbox
from options import Options, parse
from stores import KINDS

# The exit code if this machine can't do a run.
SKIPPED = 77


def main() -> int:
    options = parse()
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    os.environ["PATH"] = os.pathsep.join([os.environ["PATH"], "/usr/sbin", "/sbin", *map(str, servers)])
    if obstacle := sandbox.obstacle([*etcd.PROGRAMS, *(name for store in options.stores for name in KINDS[store].programs)]):
        print(f"chaos: {obstacle}")
        return SKIPPED
    options = replace(options, program=find_program(options))
    print(f"seed {options.seed}, {options.seconds} s, active: {options.active}, {options.program}\n", flush=True)
    if not options.mistakes:
        return run_inside(options)
    missed = []
    for mistake in options.mistakes:
        print(f"{mistake}: ", end="", flush=True)
        if run_inside(replace(options, mistakes=[mistake])) != 0:
            missed.append(mistake)
    print(f"{len(options.mistakes) - len(missed)} passed, {len(missed)} failed")
    return 1 if missed else 0


def find_program(options: Options) -> str:
    if not options.program:
        return str(program.with_mistakes() if options.mistakes else program.released())
    if not (path := shutil.which(options.program)):
        raise SystemExit(f"chaos: FENCEGATE names {options.program}, which is no program")
    if options.mistakes and b"FENCEGATE_MISTAKE" not in Path(path).read_bytes():
        raise SystemExit(f"chaos: {path} was built without the mistakes. Leave FENCEGATE out, and they are built")
    return os.path.abspath(path)


def run_inside(options: Options) -> int:
    return sandbox.run(
        [sys.executable, "-B", str(Path(__file__).resolve().with_name("trial.py")), json.dumps(asdict(options))]
    )


if __name__ == "__main__":
    # The sandbox dies with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(main())
