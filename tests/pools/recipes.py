"""Runs a recipe with two workers that share its pool. One of them loses its lock at each point in turn.

The workers are in one process, which reads commands and answers each with one line:

  WORKER ORDER AMOUNT POINT    the worker `a` or `b` calls `pay(ORDER, AMOUNT)`, and pauses at POINT
  resume                       the paused worker goes on
  unlocked STATEMENT           runs the statement on the same pool, without a lock. Only in Node.js and Go

The answers are `paused`, `done`, `refused` for the error that the page documents, and `failed: ERROR`.
"""

import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

import in_go
import page
import servers
from kazoo.client import KazooClient
from programs import HERE, IS_LONG, JARS, JAVA, NODE_MODULES, PYTHON_PACKAGES


class Recipe(NamedTuple):
    store: str
    file: str
    # Its row in the page's table of errors.
    client: str
    scheme: str = ""
    variant: str = "plain"


RECIPES = {
    "sqlalchemy-psycopg": Recipe("postgres", "with_sqlalchemy.py", "SQLAlchemy with psycopg", "postgresql+psycopg"),
    "sqlalchemy-psycopg2": Recipe("postgres", "with_sqlalchemy.py", "SQLAlchemy with psycopg2", "postgresql+psycopg2"),
    "sqlalchemy-pymysql": Recipe("mysql", "with_sqlalchemy.py", "SQLAlchemy with MySQL", "mysql+pymysql"),
    "sqlalchemy-mysqlclient": Recipe("mysql", "with_sqlalchemy.py", "SQLAlchemy with MySQL", "mysql+mysqldb"),
    "django-postgres": Recipe("postgres", "with_django.py", "Django with psycopg", "postgresql"),
    "django-pool": Recipe("postgres", "with_django.py", "Django with psycopg", "postgresql", "pool"),
    "django-mysql": Recipe("mysql", "with_django.py", "Django with MySQL", "mysql"),
    "redis-py": Recipe("redis", "with_redis.py", "redis-py"),
    "pg": Recipe("postgres", "with-pg.mjs", "pg", "postgres"),
    "mysql2": Recipe("mysql", "with-mysql2.mjs", "mysql2", "mysql"),
    "ioredis": Recipe("redis", "with-ioredis.mjs", "ioredis"),
    "hikari-postgres": Recipe("postgres", "Orders.java", "JDBC with PostgreSQL", "jdbc:postgresql"),
    "hikari-mariadb": Recipe("mysql", "Orders.java", "JDBC with MariaDB", "jdbc:mariadb"),
    # The driver then sends nothing between two transactions that it can leave out.
    "hikari-no-autocommit": Recipe("mysql", "Orders.java", "JDBC with MariaDB", "jdbc:mariadb", "no-autocommit"),
}
# One for each statement of the page.
WITHOUT_GATE = ["sqlalchemy-psycopg", "sqlalchemy-pymysql", "django-postgres", "django-mysql", "redis-py"]
WITHOUT_GATE += ["pg", "mysql2", "ioredis", "hikari-postgres", "hikari-mariadb"]


def check_needs_gate(site, recipe):
    """At the store's own address, the recipe fails and writes nothing."""
    site.need("redis", recipe.store, *["zookeeper"] * recipe.file.endswith(".java"))
    [order] = site.new_orders(recipe.store, 1)
    if recipe.store == "redis":
        text = (site.folder / recipe.file).read_text()
        recipe = recipe._replace(file=f"direct_{recipe.file}")
        (site.folder / recipe.file).write_text(text.replace(str(site.ports[6380]), str(site.ports[6379])))
    with ExitStack() as stack:
        workers = Workers(stack, site, recipe, servers.STORE_PORTS)
        workers.expect(f"a {order} 1 never", "failed: .*(fencegate|unknown command 'FENCE'|EXECABORT).*")
    assert site.paid(recipe.store, [order]) == [0]


def check(site, recipe):
    is_java = recipe.file.endswith(".java")
    site.need("redis", recipe.store, "gate", *["zookeeper"] * is_java)
    with ExitStack() as stack:
        lose_lock_at_each_point(stack, site, recipe, Workers(stack, site, recipe))
    left = [key for key in site.redis.scan_iter() if b"fencing" in key and key != b"fencing-token"]
    assert not left, f"counters pile up: {left}"


def lose_lock_at_each_point(stack, site, recipe, workers):
    end_lease = in_zookeeper(stack, site) if recipe.file.endswith(".java") else partial(end_lease_in_redis, site)
    workers.use_both_connections()
    opened = workers.connections()
    assert opened, "the pool has no connection to the gate"
    for point in page.points(recipe.file) * (5 if IS_LONG else 1):
        [order] = site.new_orders(recipe.store, 1)
        workers.expect(f"a {order} 1 {point}", "paused")
        end_lease(order)
        workers.expect(f"b {order} 10 never", "done")
        workers.expect("resume", ".*NOTHELD.*" if point == "locked" else "refused")
        assert site.paid(recipe.store, [order]) == [10], f"the worker that paused at `{point}` has written"
        workers.expect(f"a {order} 100 never", "done")
        assert site.paid(recipe.store, [order]) == [110], f"the second try after `{point}` is lost"
        workers.use_both_connections()
        assert workers.connections() == opened, f"the pool has other connections after `{point}`"


class Workers:
    def __init__(self, stack, site, recipe, ports=servers.GATE_PORTS):
        self.site, self.store = site, recipe.store
        self.port = site.ports[ports[recipe.store]]
        variables = environment(site, recipe.scheme, self.port, recipe.client)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = servers.start(stack, [*command(site, recipe), recipe.variant], cwd=site.folder, env=variables, **pipes)
        self.said = []

    def expect(self, line, wanted):
        print(line, file=self.process.stdin, flush=True)
        self.said.append(f"{line}: ")
        try:
            answer = self.process.stdout.readline().strip()
            self.said[-1] += answer
            assert re.fullmatch(wanted, answer), f"expected `{wanted}`"
        except Exception as error:
            error.add_note("\n".join(self.said[-4:]))
            raise

    def use_both_connections(self):
        """The raise of one order must not disturb the open transaction of another."""
        first, second = self.site.new_orders(self.store, 2)
        self.expect(f"a {first} 1 read", "paused")
        self.expect(f"b {second} 2 never", "done")
        self.expect("resume", "done")
        assert self.site.paid(self.store, [first, second]) == [1, 2]

    def connections(self):
        return servers.connections(self.process.pid, self.port)


def environment(site, scheme, port, client):
    if scheme.startswith("jdbc:"):
        url = f"{scheme}://127.0.0.1:{port}/shop?user=app&password=secret"
    else:
        url = f"{scheme}://app:secret@127.0.0.1:{port}/shop"
    return {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{site.folder}:{PYTHON_PACKAGES}",
        # The libraries are compiled only once, and nothing is written beside the tests.
        "PYTHONPYCACHEPREFIX": str(PYTHON_PACKAGES / "compiled"),
        "DATABASE_URL": url,
        "REDIS": f"127.0.0.1:{site.ports[6379]}",
        "ZOOKEEPER": f"127.0.0.1:{site.ports[servers.ZOOKEEPER]}",
        "REFUSAL": page.refusal(client),
    }


def command(site, recipe):
    name, kind = recipe.file.split(".")
    if kind == "py":
        return [sys.executable, HERE / "workers.py", name]
    if kind == "go":
        return [in_go.program()]
    if kind == "mjs":
        if not (site.folder / "node_modules").exists():
            (site.folder / "node_modules").symlink_to(NODE_MODULES)
        return ["node", HERE / "workers.mjs", recipe.file]
    classes = ":".join(map(str, [".", *JARS]))
    if not (site.folder / "Workers.class").exists():
        postgres, mariadb = page.refusal("JDBC with PostgreSQL"), page.refusal("JDBC with MariaDB")
        method = f'boolean is(String url, java.sql.SQLException error) {{ return url.contains("postgresql") ? {postgres} : {mariadb}; }}'
        (site.folder / "Refusal.java").write_text(f"class Refusal {{ static {method} }}")
        quick = [f"-J{option}" for option in JAVA[1:]]
        site.run(["javac", *quick, "-proc:none", "-cp", classes, "-d", ".", HERE / "Workers.java", "Orders.java", "Refusal.java"], {})
    return [*JAVA, "-cp", classes, "Workers"]


def end_lease_in_redis(site, order):
    site.redis.pexpire(f"order/{order}", 1)
    while site.redis.exists(f"order/{order}"):
        time.sleep(0.001)


def in_zookeeper(stack, site):
    """Returns a function that deletes an order's lock node, as ZooKeeper does when its session has expired."""
    client = KazooClient(f"127.0.0.1:{site.ports[servers.ZOOKEEPER]}", timeout=40)
    client.start(120)
    stack.callback(client.stop)

    def end_lease(order):
        [node] = client.get_children(f"/order/{order}")
        client.delete(f"/order/{order}/{node}")

    return end_lease


def check_numbers(site):
    """token.lua counts exactly, also when the counter is lost or ahead of the clock."""
    site.need("redis")
    draw = site.redis.register_script((site.folder / "token.lua").read_text())
    site.redis.mset({"one": "me", "two": "me"})
    tokens = [int(draw([lock, "counter"], ["me"])) for lock in ["one", "two"] * 50]
    site.redis.delete("counter")
    tokens.append(int(draw(["one", "counter"], ["me"])))
    assert tokens == sorted(set(tokens)), f"the numbers don't grow: {tokens}"
    site.redis.set("counter", 2**53 - 3)
    assert [draw(["one", "counter"], ["me"]) for _ in range(2)] == [b"%d" % (2**53 - 2), b"%d" % (2**53 - 1)]
