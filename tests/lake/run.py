"""Real S3 tools do their ordinary work on a real MinIO. `.ci/lake` installs them and runs this script.

Each step of a tool is one job, and runs in six ways:

  direct   on the store
  fenced   under `hold` with a lock in etcd, through a gate with config/data-lake.yaml
  keys     the same, but only the gate has the store's keys
  checked  the same, and the gate checks the job's own keys
  caught   the same, but the job keeps the store's address, under `--catch`
  locked   as `checked`, but the job has a user of its own, and `fencegate lock-down` has closed the store to it

A job finds the address in AWS_ENDPOINT_URL_S3, while AWS_ENDPOINT_URL leads to a closed port.

The step's result and the bucket's content must be the same in all ways. Meanwhile the holder of the table `raw` goes on
writing. Before each write through the gate, a job with a stale token and the holder of another table try the same step.
Both must fail within 10 s, and change nothing. With --short, they try it only in the way `fenced`, and have 60 s.
"""

import argparse
import json
import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import jobs
import report
import s3
import servers
from lake import Lake

TOOLS = ["aws-cli", "boto3", "rclone", "restic", "mc", "s3fs", "pyarrow", "duckdb", "deltalake", "opentofu", "two-locks"]
SHORT_TOOLS = ["aws-cli", "boto3", "rclone", "mc", "two-locks"]
WAYS = ["direct", "fenced", "keys", "checked", "caught", "locked"]


def main():
    options = read_options()
    # The servers must end with this script.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("lake: ended by a signal"))
    outcomes = {}
    with tempfile.TemporaryDirectory(prefix="lake-") as name:
        folder = Path(name)
        jobs.make_files(folder / "files")
        tools = [describe(name, folder / "files", options.short) for name in options.tools]
        for way in options.ways:
            with ExitStack() as stack:
                lake = Lake(stack, folder / way, way, options)
                if way == "fenced":
                    lake.check_general_variable()
                outcomes[way] = {tool.name: run(lake, tool, outcomes.get("direct")) for tool in tools}
    report.print_table(tools, options.ways, outcomes)
    steps = [outcome for way in outcomes.values() for tool in way.values() for outcome in tool]
    failed = sum(1 for outcome in steps if report.faults_of(outcome))
    print(f"\n{len(steps) - failed} steps passed, {failed} failed")
    return 1 if failed else 0


def run(lake, tool, direct):
    print(f"lake: {tool.name}, {lake.way}", file=sys.stderr, flush=True)
    outcomes, reported = [], set()
    for number, (step, outcome) in enumerate(lake.run(tool)):
        if direct:
            report.compare(outcome, direct[tool.name][number], reported)
        report.print_faults(lake.way, tool.name, step, outcome)
        outcomes.append(outcome)
    return outcomes


def describe(name, folder, short):
    # The tool only tells its version, so nothing listens at this address.
    variables = jobs.environment(folder, f"http://{servers.free_address()}", s3.WRONG_KEYS)
    ending = jobs.run(jobs.script("job.py", name, "describe"), folder, variables)
    if ending.code != 0:
        sys.exit(f"lake: {name} can't be used: {ending}")
    tool = SimpleNamespace(name=name, **json.loads(ending.output))
    tool.steps = [step for step in tool.steps if step["short"] or not short]
    return tool


def read_options():
    parser = argparse.ArgumentParser(".ci/lake", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"only these tools or ways: {', '.join(TOOLS + WAYS)}")
    parser.add_argument("--short", action="store_true", help=f"only a few steps of {', '.join(SHORT_TOOLS)}")
    options = parser.parse_args()
    known = SHORT_TOOLS if options.short else TOOLS
    if unknown := [name for name in options.names if name not in known + WAYS]:
        parser.error(f"unknown name {unknown[0]!r}. Use {', '.join(known + WAYS)}")
    if "FENCEGATE_BIN" not in os.environ:
        parser.error("FENCEGATE_BIN must name the program. .ci/lake sets it")
    options.program = os.path.abspath(os.environ["FENCEGATE_BIN"])
    options.tools = [name for name in known if name in options.names] or known
    # The other ways are compared with the direct one, so it always runs.
    chosen = [way for way in WAYS if way in options.names] or WAYS[: 4 if options.short else None]
    options.ways = [way for way in WAYS if way in chosen or way == "direct"]
    # The short part must be quick, and runs beside many other tests.
    options.intruded_ways = ["fenced"] if options.short else ["fenced", "keys", "checked", "locked"]
    options.refusal_seconds = 60 if options.short else 10
    return options


if __name__ == "__main__":
    sys.exit(main())
