"""Runs the scenes of the guard, and those of `verify` under `scope: transaction`, on one store.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/guard/run.py postgres|mariadb|mysql|redis

If a program is missing, the exit code is 77.
"""

import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path


def main(store):
    sys.path.append(str(Path(__file__).resolve().parents[1] / "pools"))
    import programs

    missing = programs.missing()
    if store == "mysql" and not (programs.INSTALLED / "mysql-server/bin/mysqld").exists():
        missing.append("Oracle's MySQL")
    if missing:
        print(f"{', '.join(missing)}: missing. `.ci/setup` installs it")
        sys.exit(77)
    sys.path.insert(1, str(programs.PYTHON_PACKAGES))
    # The servers must end with this script.
    for number in (signal.SIGTERM, signal.SIGALRM):
        signal.signal(number, lambda *_: sys.exit("guard: ended by a signal, or a scene hangs"))
    signal.alarm(900)
    with tempfile.TemporaryDirectory(prefix="guard-") as folder, ExitStack() as stack:
        play(store, stack, Path(folder))


def play(store, stack, folder):
    import formats
    import new_rows
    import rows
    import upgrades
    import verifying
    from database import Database, Servers

    site = Servers(stack, folder, os.path.abspath(os.environ["FENCEGATE_BIN"]))
    if store == "redis":
        verifying.redis_is_tried_beside_the_users_orders(site)
        return
    scenes = [*rows.SCENES, *new_rows.SCENES, *formats.SCENES, *verifying.SCENES, *upgrades.SCENES]
    if store == "postgres":
        scenes += [*rows.OF_POSTGRES, *new_rows.OF_POSTGRES, *formats.OF_POSTGRES, *verifying.OF_POSTGRES]
    scenes.append(verifying.other_rules_are_verified)
    db = Database(site, store)
    for scene in scenes:
        print(scene.__name__, flush=True)
        scene(db)


main(sys.argv[1])
