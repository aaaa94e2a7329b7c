"""Plays each scene behind HAProxy and behind the gate, and prints what its event has cost. `.ci/outages` starts this.

scenes/ has the events and their claims, and clients/ the programs that meet them. Each side of a scene is a stage in a
sandbox of its own. daemons, databases and fronts are its servers, load drives its clients, and table prints the figures.
The modules sandbox and setting are those of tests/chaos. programs and servers are those of tests/pools.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import programs
import sandbox
import table

SKIPPED = 77
LOGS = Path(os.environ.get("OUTAGES_LOGS", programs.INSTALLED / "outages-logs")).resolve()
SIDES = ["haproxy", "gate"]
# A scene waits most of its time.
SCENES_AT_ONCE = 2


def main():
    if obstacle := find_obstacle():
        print(f"outages: {obstacle}")
        return SKIPPED
    # The scenes import the libraries that may be missing.
    from scenes import SCENES

    names = parse(list(SCENES))
    prepare_environment()
    with ThreadPoolExecutor(SCENES_AT_ONCE) as threads:
        results = list(threads.map(play, names))
    table.show({SCENES[name].event: sides for name, sides in zip(names, results)})
    failed = sum(any(side["failures"] for side in sides) for sides in results)
    print(f"\nThe logs are in {LOGS}\n{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


def find_obstacle():
    if missing := programs.missing():
        return f"these parts are missing: {', '.join(missing)}. Run .ci/setup"
    return sandbox.obstacle(["etcd", "haproxy", "nginx"])


def parse(names):
    parser = argparse.ArgumentParser(prog=".ci/outages", epilog=f"The scenes: {', '.join(names)}")
    parser.add_argument("words", nargs="*", metavar="WORD", help="a part of a scene's name")
    options = parser.parse_args()
    for word in options.words:
        if not any(word in name for name in names):
            parser.error(f"no scene has {word!r} in its name. Use {', '.join(names)}")
    return [name for name in names if any(word in name for word in options.words or [""])]


def prepare_environment():
    """The clients get none of the user's proxies, keys or settings."""
    if not (program := shutil.which(os.environ["FENCEGATE_BIN"])):
        sys.exit(f"outages: FENCEGATE_BIN names {os.environ['FENCEGATE_BIN']}, which is no program")
    kept = {name: os.environ[name] for name in ("PATH", "POOLS_PROGRAMS", "PYTHONPATH", "PYTHONPYCACHEPREFIX")}
    os.environ.clear()
    os.environ.update(kept, FENCEGATE_BIN=os.path.abspath(program), HOME=str(sandbox.DATA), USER="outages", LANG="C.UTF-8")
    os.environ.update(NODE_PATH=str(programs.NODE_MODULES), AWS_EC2_METADATA_DISABLED="true")


def play(name):
    began = time.monotonic()
    with ThreadPoolExecutor() as threads:
        sides = list(threads.map(partial(play_side, name), SIDES))
    failures = "".join(f"       {side}: {text}\n" for side, result in zip(SIDES, sides) for text in result["failures"])
    print(f"{'FAILED' if failures else 'ok':7}{name:26}{time.monotonic() - began:4.0f} s\n{failures}", end="", flush=True)
    return sides


def play_side(name, side):
    logs = LOGS / name / side
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    code = sandbox.run([sys.executable, str(Path(__file__).resolve().with_name("inside.py")), name, side, str(logs)])
    if code != 0:
        return {"failures": [f"the scene has broken off with the exit code {code}"]}
    return json.loads((logs / "result.json").read_text())


if __name__ == "__main__":
    # The sandboxes die with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(main())
