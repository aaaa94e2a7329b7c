"""Runs the services of examples/ as black boxes, each on PostgreSQL and MariaDB. Start it with .ci/services.

  sources     the guard's migration is what `fencegate guard` prints. Counts the lines that the fence has changed
  pages       the migrations and the pages without a lock work through the gate
  mistakes    a write without its lock, or to another order, fails with a clear error
  steps       a worker loses its lock before each message of each route, also after its commit
  bank        payments with random pauses and the guide's retries: none is lost or doubled
  unfenced    up to 1,000 such payments with plain locks: some are lost
  deny        a service works under `missing: deny`. In Spring, a transaction's timeout works with each driver
  bench       the rate with library and guard, against a recipe by hand. It runs only if you name it
  unlocked    the processor time of work without a lock, with and without the library. It runs only if you name it
"""

import argparse
import itertools
import os
import signal
import sys
import tempfile
import time
import traceback
from contextlib import ExitStack
from pathlib import Path

import bench
import ordinary
import pauses
import programs
import servers
import sources
import unlocked
from instances import STORES, Pair

SERVICES = ["spring", "django"]
CHECKS = {
    "sources": sources.check,
    "pages": ordinary.check_pages,
    "mistakes": ordinary.check_mistakes,
    "steps": pauses.check_steps,
    "bank": pauses.check_bank,
    "unfenced": pauses.check_unfenced,
    "deny": ordinary.check_deny,
    "bench": bench.measure,
    "unlocked": unlocked.measure,
}
BENCHMARKS = ["bench", "unlocked"]


def main():
    options = read_options()
    if missing := programs.missing():
        sys.exit(f"services: {', '.join(missing)}: missing. `.ci/setup` installs it")

    def chosen(names):
        return [name for name in names if name in options.words] or [name for name in names if name not in BENCHMARKS]

    # The servers must end with this script.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("services: ended by a signal"))
    results = []
    with tempfile.TemporaryDirectory(prefix="services-") as folder, ExitStack() as stack:
        site = servers.Site(stack, Path(folder), os.path.abspath(os.environ["FENCEGATE_BIN"]))
        for service, server in itertools.product(chosen(SERVICES), chosen(STORES)):
            with ExitStack() as processes:
                pair = Pair(processes, site, service, server, options)
                results += [passes(pair, name) for name in chosen(CHECKS)]
    print(f"{results.count(True)} checks passed, {results.count(False)} failed")
    return 0 if all(results) else 1


def read_options():
    known = [*SERVICES, *STORES, *CHECKS]
    parser = argparse.ArgumentParser(".ci/services", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD", help=", ".join(known))
    parser.add_argument("--payments", type=int, default=5000, help="in each bank (%(default)s)")
    parser.add_argument("--rounds", type=int, default=16, help="of a benchmark (%(default)s)")
    parser.add_argument("--seed", type=int, default=os.environ.get("FENCEGATE_SEED", "1"), help="of the payments (%(default)s)")
    options = parser.parse_intermixed_args()
    if unknown := [word for word in options.words if word not in known]:
        parser.error(f"unknown word {unknown[0]!r}. Use {', '.join(known)}")
    if options.payments < 1 or options.rounds < 2:
        parser.error("use at least 1 payment and 2 rounds")
    return options


def passes(pair, check):
    name = f"{pair.service} {pair.server} {check}"
    began = time.monotonic()
    try:
        result = CHECKS[check](pair)
    except Exception:  # noqa: BLE001
        print(f"FAILED {name}\n{traceback.format_exc(-2)}", flush=True)
        return False
    print(f"ok     {name:26}{time.monotonic() - began:6.1f} s  {result or ''}", flush=True)
    return True


sys.exit(main())
