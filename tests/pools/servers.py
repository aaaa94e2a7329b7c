"""Starts the stores, ZooKeeper, pgbouncer and the gate on loopback addresses. Each ends when its `ExitStack` is closed."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import page
import psycopg2
import pymysql
import redis
from harness import Postgres, free_port, is_healthy, listens, start_server
from programs import JAVA, PROGRAMS

# The ports that docs/pools.md names. Each stands for a free one.
STORE_PORTS = {"postgres": 5432, "mysql": 3306, "redis": 6379}
GATE_PORTS = {"postgres": 5433, "mysql": 3307, "redis": 6380}
# Those of a second gate, which has `missing: pass`.
PASSING_PORTS = {"postgres": 5434, "mysql": 3308}
PGBOUNCER, ZOOKEEPER, ADMIN = 6432, 2181, 9090
START_SECONDS_MAX = 180
# pgbouncer refuses to run as root.
NOBODY = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}


class Site:
    """The servers of one run. A server starts when it is first needed."""

    def __init__(self, stack, folder, program):
        self.stack, self.folder, self.program = stack, folder, program
        usual_ports = [*STORE_PORTS.values(), *GATE_PORTS.values(), PGBOUNCER, ZOOKEEPER, ADMIN]
        self.ports = {usual: free_port() for usual in usual_ports}
        self.started, self.sessions = set(), {}
        self.redis = redis.Redis("127.0.0.1", self.ports[6379], retry=None)
        self.next_order = 1
        folder.chmod(0o777)
        page.write_files(folder, self.ports)

    def need(self, *names):
        for name in names:
            if name not in self.started:
                getattr(self, f"start_{name}")()
                self.started.add(name)

    def new_orders(self, store, count):
        """No order is used twice, because its mark stays in the gate."""
        orders = range(self.next_order, self.next_order + count)
        self.next_order = orders.stop
        if store == "redis":
            self.redis.mset({f"orders:{order}": 0 for order in orders})
        else:
            self.sql(store, "INSERT INTO orders VALUES " + ", ".join(f"({order}, 0)" for order in orders))
        return orders

    def paid(self, store, orders):
        """Reads from the store itself."""
        if store == "redis":
            return [int(paid) for paid in self.redis.mget(f"orders:{order}" for order in orders)]
        rows = dict(self.sql(store, "SELECT id, paid FROM orders"))
        return [rows[order] for order in orders]

    def sql(self, store, statement, database="shop"):
        if (store, database) not in self.sessions:
            self.sessions[store, database] = self.connect(store, database)
        with self.sessions[store, database].cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def connect(self, store, database):
        login = {"host": "127.0.0.1", "port": self.ports[STORE_PORTS[store]], "user": "app", "password": "secret"}
        if store == "mysql":
            return pymysql.connect(database=database, autocommit=True, **login)
        connection = psycopg2.connect(dbname=database, **login)
        connection.autocommit = True
        return connection

    def start_postgres(self):
        server = Postgres(self.folder / "postgres", "app", self.ports[5432], ["-F"])
        server.create("-E", "UTF8", password="secret")
        server.start(self.stack, self.folder / "postgres.log", START_SECONDS_MAX)
        self.sql("postgres", "CREATE DATABASE shop", "postgres")
        self.sql("postgres", TABLE)
        self.sql("postgres", page.gate_user("PostgreSQL"))

    def start_mysql(self, accounts=""):
        # At its start, MariaDB deletes all temporary tables in its `tmpdir`, also those of other servers.
        options = ["--no-defaults", f"--datadir={self.folder}/mysql", f"--tmpdir={self.folder}", "--innodb-log-file-size=4M"]
        self.run([PROGRAMS["mariadb-install-db"], *options, "--skip-test-db"])
        users = self.folder / "users.sql"
        shop = "CREATE DATABASE shop;\nCREATE USER app IDENTIFIED BY 'secret';\nGRANT ALL ON `shop%`.* TO app;\n"
        users.write_text(shop + accounts + page.gate_user("MariaDB").replace("; ", ";\n"))
        options += ["--bind-address=127.0.0.1", f"--port={self.ports[3306]}", f"--socket={self.folder}/mysql.socket"]
        options += ["--skip-name-resolve", f"--init-file={users}", "--innodb-flush-log-at-trx-commit=0"]
        # With this setting, newer versions would refuse some of the stale writes themselves.
        options += ["--loose-innodb-snapshot-isolation=OFF"]
        self.serve("mysql", [PROGRAMS["mariadbd"], *options], lambda: self.sql("mysql", TABLE))

    def start_redis(self):
        command = [PROGRAMS["redis-server"], "--bind", "127.0.0.1", "--port", self.ports[6379], "--save", ""]
        self.serve("redis", command, self.redis.ping)

    def start_zookeeper(self):
        settings = f"dataDir={self.folder}/zookeeper\nclientPortAddress=127.0.0.1\nclientPort={self.ports[ZOOKEEPER]}\n"
        (self.folder / "zoo.cfg").write_text(settings + "admin.enableServer=false\npreAllocSize=256\nforceSync=no\n")
        command = [*JAVA, "-cp", PROGRAMS["zookeeper"], "org.apache.zookeeper.server.ZooKeeperServerMain", "./zoo.cfg"]
        self.serve("zookeeper", command, lambda: self.knock(ZOOKEEPER))

    def start_pgbouncer(self):
        (self.folder / "users.txt").write_text('"app" "secret"\n')
        with (self.folder / "pgbouncer.ini").open("a") as settings:
            settings.write("unix_socket_dir =\n")
        self.serve("pgbouncer", [PROGRAMS["pgbouncer"], "pgbouncer.ini"], lambda: self.knock(PGBOUNCER))

    def start_gate(self):
        self.serve_gate("gate", "fence.yaml", page.configuration(self.ports) + QUEUES, self.ports[ADMIN])

    def start_passing_gate(self):
        self.ports |= {usual: free_port() for usual in PASSING_PORTS.values()}
        ports = self.ports | {GATE_PORTS[store]: self.ports[usual] for store, usual in PASSING_PORTS.items()}
        configuration = page.with_ports(page.PASSING, ports) + "store: { path: passing-marks }\n"
        self.serve_gate("passing_gate", "passing.yaml", configuration, free_port())

    def serve_gate(self, name, file, configuration, admin_port):
        admin = f"127.0.0.1:{admin_port}"
        (self.folder / file).write_text(configuration + f'admin: {{ bind: "{admin}" }}\n')
        (self.folder / "gate.password").write_text("SECRET")
        self.run_gate(name, file, admin)

    def run_gate(self, name, file, admin):
        self.serve(name, [self.program, "serve", "-c", file], lambda: is_healthy(f"http://{admin}/readyz"), user={})

    def serve(self, name, command, greet, user=NOBODY):
        """Returns when `greet` has neither failed nor returned False."""
        log = self.folder / f"{name}.log"
        log.write_text("")
        refusals = (OSError, psycopg2.OperationalError, pymysql.OperationalError, redis.ConnectionError)
        start_server(self.stack, command, log, lambda: greet() is not False, START_SECONDS_MAX, tolerate=refusals, **user)

    def run(self, command, user=NOBODY):
        ended = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False, **user)
        assert ended.returncode == 0, f"{command[0]} has failed:\n{ended.stdout}{ended.stderr}"

    def knock(self, port):
        return listens(self.ports[port])

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()


# A further rule of the last listener.
QUEUES = '      - { name: queues, match: { keys: "*" }, resource: queues, token: { connection: true }, missing: pass }\n'
TABLE = "CREATE TABLE orders (id integer PRIMARY KEY, paid integer NOT NULL)"


def start(stack, command, stop=signal.SIGKILL, **options):
    process = stack.enter_context(subprocess.Popen([str(word) for word in command], text=True, **options))
    stack.callback(process.send_signal, stop)
    return process


def connections(pid, port):
    """The sockets with which this process is connected to this port. A new connection has another name."""
    own = set()
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            own.add(os.readlink(file))
    # The system's table can leave out rows while other processes open and close sockets, so it is read several times.
    tables = [table for table in Path("/proc/net").glob("tcp*") if table.name in ("tcp", "tcp6")] * 3
    rows = [line.split() for table in tables for line in table.read_text().splitlines()]
    return own & {f"socket:[{row[9]}]" for row in rows if row[2].endswith(f":{port:04X}")}
