"""Starts instances of a service, and sends them requests. Each variant has its own database."""

import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from functools import cached_property
from http.client import HTTPConnection
from urllib.parse import urlencode

import servers
import sources
from harness import free_port, wait_until
from install import JVM_OPTIONS
from relay import Relay

# For each server, its name in tests/pools.
STORES = {"postgres": "postgres", "mariadb": "mysql"}
# Seconds after which a healthy step has ended, also on a busy machine.
PATIENCE = 180


class Pair:
    """One service on one database server."""

    def __init__(self, stack, site, service, server, options):
        self.stack, self.site, self.options = stack, site, options
        self.service, self.server, self.store = service, server, STORES[server]
        self.shops = {}

    def shop(self, variant):
        if variant not in self.shops:
            self.shops[variant] = Shop(self, variant)
        return self.shops[variant]


class Shop:
    """One variant of a pair, with its database."""

    def __init__(self, pair, variant):
        self.pair, self.site = pair, pair.site
        self.folder = sources.built(pair.service, variant)
        self.database = f"shop_{pair.service}_{variant}"
        self.ports = servers.STORE_PORTS if variant == "plain" else servers.PASSING_PORTS
        self.site.need("redis", pair.store, "passing_gate")
        self.site.sql(pair.store, f"CREATE DATABASE {self.database}")
        self.relay = Relay(pair.stack)

    @cached_property
    def steady(self):
        """The instance that runs the migrations. It is never paused."""
        return Instance(self, self.site.ports[self.ports[self.pair.store]], self.site.ports[6379], migrates=True)

    @cached_property
    def pausing(self):
        """A second instance, behind the relay."""
        return Instance(self, self.relay.port_for(self.steady.database_port), self.relay.port_for(self.steady.redis_port))

    def new_orders(self, count):
        return [self.steady.expect("/orders")["id"] for _ in range(count)]

    def paid(self, orders):
        """Reads from the database itself."""
        rows = dict(self.sql("SELECT id, paid FROM orders"))
        return {order: rows[order] for order in orders}

    def sql(self, statement):
        return self.site.sql(self.pair.store, statement, self.database)

    def end_leases(self, orders):
        with self.site.redis.pipeline() as commands:
            for order in orders:
                commands.delete(f"order/{order}")
                # Redisson's waiters would sleep for the rest of the lease.
                commands.publish(f"redisson_lock__channel:{{order/{order}}}", 0)
            commands.execute()


class Instance:
    def __init__(self, shop, database_port, redis_port, migrates=False, driver=None):
        self.shop, self.database_port, self.redis_port = shop, database_port, redis_port
        self.port = free_port()
        self.log = shop.site.folder / f"service-{self.port}.log"
        self.own = threading.local()
        process = self.start_spring(migrates, driver) if shop.pair.service == "spring" else self.start_django(migrates)

        def answers():
            assert process.poll() is None, f"the service has not started:\n{self.end_of_log()}"
            with suppress(ConnectionError):
                return self.ask("/", "GET")
            del self.own.connection

        wait_until(lambda: f"the service:\n{self.end_of_log()}", answers, PATIENCE, 0.2)

    def start_spring(self, migrates, driver):
        driver = driver or {"postgres": "postgresql", "mariadb": "mariadb"}[self.shop.pair.server]
        command = ["java", *JVM_OPTIONS, "-Xms256m", "-Xmx256m", "-jar", "unpacked/shop.jar", f"--server.port={self.port}"]
        url = f"jdbc:{driver}://127.0.0.1:{self.database_port}/{self.shop.database}"
        command.append(f"--spring.datasource.url={url}{'?sslMode=disable' if driver == 'mariadb' else ''}")
        command += ["--server.tomcat.keep-alive-timeout=1h", f"--server.tomcat.basedir={self.log.with_suffix('')}"]
        if not migrates:
            command.append("--spring.flyway.enabled=false")
        if driver == "mysql":
            # Connector/J takes MariaDB for MySQL 5.5.
            command.append("--spring.jpa.database-platform=org.hibernate.dialect.MariaDBDialect")
        return self.start(command, signal.SIGKILL)

    def start_django(self, migrates):
        variables = {
            "PYTHONPATH": str(self.shop.folder / "packages"),
            "DATABASE_ENGINE": {"postgres": "postgresql", "mariadb": "mysql"}[self.shop.pair.server],
            "DATABASE_PORT": str(self.database_port),
            "DATABASE_NAME": self.shop.database,
        }
        if migrates:
            migration = self.start([sys.executable, "manage.py", "migrate"], signal.SIGKILL, **variables)
            assert migration.wait(PATIENCE) == 0, self.end_of_log()
        options = [f"--bind=127.0.0.1:{self.port}", "--threads=8", "--keep-alive=3600", "--graceful-timeout=1"]
        # After KILL, its worker would stay.
        return self.start([sys.executable, "-m", "gunicorn", *options, "shop.wsgi"], signal.SIGQUIT, **variables)

    def start(self, command, stop, **variables):
        variables |= {"PATH": os.environ["PATH"], "HOME": str(self.log.parent), "REDIS_URL": f"redis://127.0.0.1:{self.redis_port}"}
        with self.log.open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            return servers.start(self.shop.pair.stack, command, stop, cwd=self.shop.folder, env=variables, **streams)

    def expect(self, path, method="POST", **form):
        status, text = self.ask(path, method, **form)
        assert status == 200, f"{path}: {status} {text}\n{self.end_of_log()}"
        return json.loads(text)

    def ask(self, path, method="POST", **form):
        """Each thread keeps its connection."""
        if not hasattr(self.own, "connection"):
            self.own.connection = HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        self.own.connection.request(method, path, urlencode(form), {"Content-Type": "application/x-www-form-urlencoded"})
        answer = self.own.connection.getresponse()
        return answer.status, answer.read().decode()

    def end_of_log(self):
        """Leaves out the frames of stack traces."""
        lines = [line[:500] for line in self.log.read_text().splitlines() if line[:1].strip()]
        return "\n".join(lines[-12:])
