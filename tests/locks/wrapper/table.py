"""Runs the scripts of rows.py bare, under flock and under `hold`, with and without a terminal.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/locks/wrapper/table.py [TEXT]

TEXT chooses the rows with that text in their names. FENCEGATE_LONG=1 sends each signal, and not only one of each kind.
"""

import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import wait_until
from rows import BARE, COMMAND, FLOCK, FLOCK_F, HOLD, ROWS
from runs import PATIENCE, Run

DOCS = Path(__file__).resolve().parents[3] / "docs"
MANUAL = (DOCS / "hold.md").read_text() + (DOCS / "hold-reference.md").read_text()
# The shell splits `$W` at each space, and knows no quotes in it.
HOLD_LINE = f"{os.path.abspath(os.environ['FENCEGATE_BIN'])} hold --no-via --ttl 10m --lock exec:echo${{IFS}}7"
WRAPPERS = {
    BARE: "",
    FLOCK: "flock lock",
    FLOCK_F: "flock -F lock",
    HOLD: f"{HOLD_LINE} --",
    COMMAND: f"{HOLD_LINE} --signals command --",
}
# What the user would take in place of each way of `hold`.
PEERS = {HOLD: [BARE, FLOCK], COMMAND: [BARE, FLOCK_F]}
# A signal that comes twice, or a process that ends wrongly, shows within this time.
AFTERMATH = 0.3


def main(text=""):
    rows = [row for row in ROWS if text in row.name]
    runs = [(row, way, has_terminal) for row in rows for way in row.ways for has_terminal in row.terminals]
    with ThreadPoolExecutor(8) as threads:
        failures = [failure for failure in threads.map(lambda run: failure_of(*run), runs) if failure]
    failures += [failure for row in rows for failure in unexplained(row)]
    print(*failures, f"{len(runs)} runs of {len(rows)} rows, {len(failures)} failed", sep="\n")
    return 1 if failures or not runs else 0


def failure_of(row, way, has_terminal):
    wanted = row.result(way, has_terminal)
    with tempfile.TemporaryDirectory(prefix="wrapper-") as folder:
        run = Run(os.path.realpath(folder), WRAPPERS[way], has_terminal)
        run.start(row.caller, row.job)
        try:
            row.act(run)
            wait_until(lambda: f"{wanted}, and not {run.result()}", lambda: run.result() == wanted, PATIENCE)
            time.sleep(AFTERMATH)
            assert run.result() == wanted, f"{wanted} has become {run.result()}"
        except (AssertionError, OSError) as error:
            return f"FAILED {row.name}; {way}, {'with' if has_terminal else 'without'} a terminal: {error}\n{run.text('printed')}"
        finally:
            run.end()
    return None


def unexplained(row):
    """A result that only `hold` has needs its words in the manual."""
    for way in PEERS.keys() & set(row.ways):
        for has_terminal in row.terminals:
            is_own = all(row.result(way, has_terminal) != row.result(peer, has_terminal) for peer in PEERS[way])
            if is_own and not (row.manual and all(words in MANUAL for words in row.manual)):
                yield f"FAILED {row.name}; {way}: the manual doesn't explain the difference with {row.manual}"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
