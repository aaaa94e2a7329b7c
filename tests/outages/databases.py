"""PostgreSQL or MariaDB of tests/pools, with a table for the writes of a scene."""

from contextlib import ExitStack

from daemons import FENCEGATE, Daemon
from harness import listens, wait_until
from pymysql import OperationalError
from servers import STORE_PORTS, Site
from setting import DATA, PATIENCE


class Database(Site):
    def __init__(self, protocol):
        super().__init__(ExitStack(), DATA, FENCEGATE)
        self.protocol, self.port = protocol, self.ports[STORE_PORTS[protocol]]
        self.need(protocol)
        self.execute("CREATE TABLE writes (id varchar(20))")
        self.user = "app"
        if protocol == "postgres":
            # There, `app` is a superuser, whose sessions the gate can't end.
            self.user = "service"
            self.add_user(self.user)

    def serve(self, name, command, greet):
        """Keeps MariaDB's process, so that a scene can stop it."""
        self.server = Daemon(name, command, lambda: listens(self.port)).start()
        wait_until(name, lambda: greet() is not False, PATIENCE, tolerate=(OperationalError,))

    def add_user(self, name):
        self.execute(f"CREATE USER {name} PASSWORD 'secret' IN ROLE pg_read_all_data, pg_write_all_data")

    def execute(self, statement):
        return self.sql(self.protocol, statement)

    def written(self):
        # The server may have restarted.
        self.sessions.clear()
        return [row[0] for row in self.execute("SELECT id FROM writes")]

    def listener(self, *rules, settle_after="30s"):
        password = DATA / "gate.password"
        password.touch(0o600)
        password.write_text("SECRET")
        upstream = {"url": f"tcp://127.0.0.1:{self.port}", "settle_after": settle_after}
        upstream |= {"username": "gate", "password_file": str(password)}
        return {"name": "sql", "protocol": self.protocol, "upstream": upstream, "rules": rules}


def insert(write_id):
    return f"INSERT INTO writes VALUES ('{write_id}')"
