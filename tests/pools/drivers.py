"""Shows that a driver's own queries need no token, and that its parameters work in the statements of examples/recipes.

A program of with_drivers/ gets: VARIANT URL FENCE UPDATE RESOURCE. It connects and checks its connection. For the tokens
34, 33 and 35, it runs FENCE and UPDATE in a transaction, and prints one line: `done` or the error.
"""

import re
import subprocess
from urllib.request import ProxyHandler, build_opener

import install
import page
import servers
from programs import HERE, NODE_MODULES

FOLDER = HERE / "with_drivers"
PROGRAMS = {
    "installed": lambda: ["env", f"NODE_PATH={NODE_MODULES}", "node", FOLDER / "job.mjs"],
    "node": lambda: install.node_job("drivers-node", FOLDER / "job.mjs"),
    "python": lambda: install.python_job("drivers-python", FOLDER / "requirements.txt", FOLDER / "job.py"),
    "go": lambda: install.go_job("drivers-go", FOLDER),
    "java": lambda: install.java_job("drivers-java", FOLDER / "pom.xml", FOLDER / "Job.java"),
}
# The store, the program and its variant.
DRIVERS = {
    "postgres.js": ("postgres", "installed", "postgres"),
    **{f"{name}-{store}": (store, "node", name) for name in ("knex", "sequelize", "typeorm") for store in ("postgres", "mysql")},
    "mariadb-node": ("mysql", "node", "mariadb"),
    "asyncpg": ("postgres", "python", "asyncpg"),
    "pg8000": ("postgres", "python", "pg8000"),
    "connector-python": ("mysql", "python", "connector"),
    "pgx": ("postgres", "go", "pgx"),
    "pgxpool": ("postgres", "go", "pgxpool"),
    "lib-pq": ("postgres", "go", "postgres"),
    "go-sql-driver": ("mysql", "go", "mysql"),
    "connector-j": ("mysql", "java", ""),
    "connector-j-prepared": ("mysql", "java", "useServerPrepStmts=true&cachePrepStmts=true"),
    "pgjdbc": ("postgres", "java", ""),
}
FENCES = {"postgres": r'const FENCE = "(.*)"', "mysql": r'db.execute\("(SET .*)"'}


def check(site, name):
    store, program, variant = DRIVERS[name]
    site.need(store, "gate")
    [order] = site.new_orders(store, 1)
    url = f"{store}://app:secret@127.0.0.1:{site.ports[servers.GATE_PORTS[store]]}/shop"
    statements = [re.search(FENCES[store], page.FILES["with-pg.mjs"] + page.FILES["with-mysql2.mjs"])[1], f"UPDATE orders SET paid = paid + 1 WHERE id = {order}"]
    before = missing(site)
    ended = subprocess.run([*PROGRAMS[program](), variant, url, *statements, f"order/{order}"], capture_output=True, text=True, check=False)
    assert re.fullmatch("done\n.*stale-token.*\ndone\n", ended.stdout), ended.stdout + ended.stderr
    assert site.paid(store, [order]) == [2]
    assert missing(site) == before, "the gate has refused a statement, and the driver has hidden that"


def missing(site):
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{site.ports[servers.ADMIN]}/metrics") as metrics:
        return sum(map(int, re.findall(r'decision="missing".* (\d+)', metrics.read().decode())))
