"""Runs the recipes of examples/recipes with their real libraries and servers, and a bank on each store.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/pools/run.py [NAME…]

A name is that of a check or a store. The name `drivers` runs further drivers, which it installs with Go, Maven, npm and pip.
The name `go` runs examples/go, and `restarts` restarts Redis and the gate under the workers of queues.
`stops` sends a busy worker or server its signals through `hold`.
`.ci/setup` installs what the checks need. If something is missing, the exit code
is 77. FENCEGATE_LONG=1 adds the checks of `REPEATS`, and makes all run longer. FENCEGATE_SEED chooses other payments and pauses.
"""

import os
import signal
import sys
import tempfile
import time
import traceback
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import programs

SKIPPED = 77
# Each repeats another check with a further driver, setting or store.
REPEATS = [
    *["sqlalchemy-psycopg2", "sqlalchemy-mysqlclient", "django-pool", "hikari-no-autocommit"],
    *["sqlalchemy-pymysql-needs-gate", "django-postgres-needs-gate", "django-mysql-needs-gate", "pg-needs-gate"],
    *["ioredis-needs-gate", "hikari-postgres-needs-gate", "hikari-mariadb-needs-gate"],
    *["bank-pgbouncer", "bank-mysql", "bank-mysql-without-gate", "bank-redis", "bank-redis-without-gate"],
]


class Overdue(Exception):
    """Not TimeoutError, which the wait for a server would take for a failed connection."""


def main():
    if "FENCEGATE_BIN" not in os.environ:
        sys.exit(__doc__)
    if missing := programs.missing():
        print(f"{', '.join(missing)}: missing. `.ci/setup` installs it")
        return SKIPPED
    sys.path.insert(0, str(programs.PYTHON_PACKAGES))
    sys.path.append(str(programs.HERE.with_name("clusters")))
    # As in the workers, the libraries are compiled only once.
    sys.pycache_prefix = str(programs.PYTHON_PACKAGES / "compiled")
    sys.dont_write_bytecode = False
    import servers

    checks = choose(sys.argv[1:])
    # A check that runs only by its name may first build its program.
    seconds_max = 1800 if programs.IS_LONG or sys.argv[1:] else 180
    # The servers must end with this script.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("pools: ended by a signal"))
    signal.signal(signal.SIGALRM, give_up)
    with tempfile.TemporaryDirectory(prefix="pools-") as folder, ExitStack() as stack:
        site = servers.Site(stack, Path(folder), os.path.abspath(os.environ["FENCEGATE_BIN"]))
        failed = sum(not passes(site, name, check, seconds_max) for name, check in checks.items())
    print(f"{len(checks) - failed} checks passed, {failed} failed")
    return 1 if failed else 0


def choose(names):
    import banks
    import drivers
    import guarded
    import queues
    import recipes
    import restarts
    import stops

    checks = [("numbers", "redis", recipes.check_numbers)]
    checks += [(name, recipe.store, partial(recipes.check, recipe=recipe)) for name, recipe in recipes.RECIPES.items()]
    checks += [(name, recipe.store, partial(guarded.check, recipe=recipe)) for name, recipe in guarded.NODE.items()]
    for name in recipes.WITHOUT_GATE:
        recipe = recipes.RECIPES[name]
        checks.append((f"{name}-needs-gate", recipe.store, partial(recipes.check_needs_gate, recipe=recipe)))
    for name, recipe in banks.BANKS.items():
        store = recipes.RECIPES[recipe].store
        if name == store:
            checks.append((f"bank-{name}-without-gate", store, partial(banks.check_unfenced, name=name)))
        checks.append((f"bank-{name}", store, partial(banks.check_fenced, name=name)))
    checks += [(name, "redis", partial(queues.check, name=name)) for name in queues.QUEUES]
    checks.append(("postgres.js", "postgres", partial(drivers.check, name="postgres.js")))
    if names:
        checks += [(f"{name}-restarts", "restarts", partial(restarts.check, name=name)) for name in restarts.WORKERS]
        checks += [(f"{name}-stop", "stops", partial(stops.check, name=name)) for name in stops.SERVICES]
        checks += [(name, "drivers", partial(drivers.check, name=name)) for name in drivers.DRIVERS]
        for name, recipe in guarded.GO.items():
            checks.append((name, "go", partial(guarded.check, recipe=recipe)))
            checks.append((f"{name}-needs-gate", "go", partial(recipes.check_needs_gate, recipe=recipe)))
    known = sorted({word for name, store, _ in checks for word in (name, store)})
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"pools: unknown name {unknown[0]!r}. Use {', '.join(known)}")
    if names:
        return {name: check for name, store, check in checks if name in names or store in names}
    return {name: check for name, _, check in checks if programs.IS_LONG or name not in REPEATS}


def passes(site, name, check, seconds_max):
    began = time.monotonic()
    logged = len(site.log("gate")) if "gate" in site.started else 0
    signal.alarm(seconds_max)
    try:
        result = check(site)
    except Exception:  # noqa: BLE001
        log = site.log("gate")[logged:].splitlines()[-6:] if "gate" in site.started else []
        print(f"FAILED {name}\n{traceback.format_exc(-1)}The end of the gate's log:", *log, sep="\n", flush=True)
        return False
    finally:
        signal.alarm(0)
    print(f"ok     {name:28}{time.monotonic() - began:5.1f} s  {result or ''}", flush=True)
    return True


def give_up(*_):
    raise Overdue("the check hangs")


sys.exit(main())
