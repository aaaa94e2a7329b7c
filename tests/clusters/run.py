"""Runs unchanged clients of real clusters under `hold --catch`. `.ci/clusters` starts this.

store says what a store's folder provides, and scenes has the claims. Each store runs in a sandbox of its own. The
modules sandbox, network, process and setting are those of tests/chaos, which must be in PYTHONPATH.
"""

import argparse
import asyncio
import os
import shutil
import signal
import sys
import textwrap
import time
import traceback

import sandbox
from install import INSTALLED
from plan import STORES, Plan, choose
from process import Failure
from setting import LOGS
from stage import Stage
from store import Scene
from trial import Meeting, Trial

SHORT = ["mongodb", "pymongo", "ordinary", "guide", "paused", "unaware", "uncaught"]
# The exit code if this machine can't do a run.
SKIPPED = 77


def main() -> int:
    options = parse()
    plans = choose(options.words + (SHORT if options.short else []))
    if options.inside:
        return run_inside(plans[0])
    if options.list:
        print("\n".join(" ".join(plan.words()) for plan in plans))
        return 0
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if not options.install and (obstacle := sandbox.obstacle(["etcd", "etcdctl", "openssl", "ss"])):
        print(f"clusters: {obstacle}")
        return SKIPPED
    for plan in plans:
        plan.kind.install()
        for client in plan.clients:
            client.command()
    return 0 if options.install else run_all(plans)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/clusters")
    parser.add_argument("words", nargs="*", metavar="WORD", help=f"a store ({', '.join(STORES)}), a client or a scene")
    parser.add_argument("--short", action="store_true", help=f"the same as: {' '.join(SHORT)}")
    parser.add_argument("--list", action="store_true", help="only print the stores with their clients and scenes")
    parser.add_argument("--install", action="store_true", help="only install the servers and clients")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args()


def run_all(plans: list[Plan]) -> int:
    if not (program := shutil.which(os.environ.get("FENCEGATE_BIN", ""))):
        raise SystemExit("clusters: FENCEGATE_BIN names no program. Leave it out, and .ci/clusters builds one")
    os.environ["FENCEGATE_BIN"] = os.path.abspath(program)
    codes = [sandbox.run([sys.executable, "-Bu", __file__, "--inside", *plan.words()]) for plan in plans]
    return 1 if any(codes) else 0


def run_inside(plan: Plan) -> int:
    sandbox.furnish()
    # Jobs must neither import the suite's modules nor look for a proxy.
    for name in [name for name in os.environ if name == "PYTHONPATH" or name.lower().endswith("_proxy")]:
        del os.environ[name]
    logs = INSTALLED / "clusters-logs" / plan.name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    LOGS.rmdir()
    LOGS.symlink_to(logs)
    passed = asyncio.run(play_all(plan))
    print(f"{plan.name}: {passed.count(True)} passed, {passed.count(False)} failed. The logs are in {logs}")
    return 0 if all(passed) else 1


async def play_all(plan: Plan) -> list[bool]:
    stage = Stage(plan.name, plan.kind, plan.clients)
    await stage.start()
    passed = []
    for scene in plan.scenes:
        clients = plan.players(scene)
        meeting = Meeting(clients)
        passed += await asyncio.gather(*(play(scene, Trial(stage, client, scene.name, meeting)) for client in clients))
    return passed


async def play(scene: Scene, trial: Trial) -> bool:
    began = time.monotonic()
    try:
        async with trial:
            passed, note = True, await scene.play(trial) or ""
    except Exception as error:  # noqa: BLE001 (the other clients go on)
        text = str(error) if isinstance(error, Failure) else traceback.format_exc()
        passed, note = False, "\n" + textwrap.indent(text, "    ")
    title = f"{trial.stage.name} {trial.client.name} {scene.name}"
    print(f"{'ok' if passed else 'FAILED':6} {title:44} {time.monotonic() - began:4.0f} s  {note}")
    return passed


if __name__ == "__main__":
    # The sandbox dies with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(main())
