"""One database behind a gate, with a user who owns its tables and is no administrator."""

import os
import subprocess
import time
from contextlib import closing

import psycopg2
import pymysql
from programs import INSTALLED, PROGRAMS
from servers import ADMIN, GATE_PORTS, STORE_PORTS, Site

ORACLE = INSTALLED / "mysql-server/bin"
ENVIRONMENT = {**os.environ, "PGPASSWORD": "secret", "MYSQL_PWD": "secret", "LC_ALL": "C.UTF-8"}


def migrator(rights):
    """An account of MySQL or MariaDB that has only the rights which docs/guard.md asks for."""
    return f"CREATE USER migrator IDENTIFIED BY 'secret';\nGRANT {rights} ON shop.* TO migrator;\n"


class Servers(Site):
    def start_mariadb(self):
        self.start_mysql(migrator("TRIGGER, SELECT"))

    def start_oracle(self):
        options = [ORACLE / "mysqld", "--no-defaults", f"--datadir={self.folder}/oracle", f"--tmpdir={self.folder}"]
        options += ["--innodb-redo-log-capacity=8M", "--innodb-flush-method=nosync", "--performance-schema=OFF"]
        options += ["--user=root"] * (os.geteuid() == 0)
        self.run([*options, "--initialize-insecure"], user={})
        users = self.folder / "oracle.sql"
        shop = "CREATE DATABASE shop;\nCREATE USER app IDENTIFIED BY 'secret';\nGRANT ALL ON shop.* TO app;\n"
        users.write_text(shop + migrator("TRIGGER, SELECT, LOCK TABLES"))
        options += ["--bind-address=127.0.0.1", f"--port={self.ports[3306]}", f"--socket={self.folder}/oracle.socket"]
        options += ["--mysqlx=OFF", f"--init-file={users}", "--log-bin-trust-function-creators", "--sync-binlog=0"]
        self.serve("oracle", options, lambda: self.sql("mysql", "SELECT 1"), user={})

    def set_rule(self, protocol, rule):
        """Starts the gate with this rule, or reloads it."""
        admin = f"127.0.0.1:{self.ports[ADMIN]}"
        (self.folder / "fence.yaml").write_text(f"""
admin: {{ bind: "{admin}" }}
listeners:
  - name: shop
    bind: "127.0.0.1:{self.ports[GATE_PORTS[protocol]]}"
    protocol: {protocol}
    upstream: {{ url: "tcp://127.0.0.1:{self.ports[STORE_PORTS[protocol]]}" }}
    rules: [{{ name: orders, scope: transaction, {rule} }}]
""")
        if "gate" in self.started:
            self.fencegate("reload", "-c", "fence.yaml")
            return
        self.run_gate("gate", "fence.yaml", admin)
        self.started.add("gate")

    def attempt(self, *words, text=""):
        command = [str(word) for word in words]
        return subprocess.run(command, input=text, cwd=self.folder, env=ENVIRONMENT, capture_output=True, text=True, check=False)

    def fencegate(self, *words):
        ended = self.attempt(self.program, *words)
        assert ended.returncode == 0, ended
        return ended.stdout


class Database:
    def __init__(self, site, product):
        self.site, self.product = site, product
        self.is_postgres = product == "postgres"
        self.protocol = "postgres" if self.is_postgres else "mysql"
        self.gate = site.ports[GATE_PORTS[self.protocol]]
        self.store = site.ports[STORE_PORTS[self.protocol]]
        self.user = "owner" if self.is_postgres else "app"
        site.need("oracle" if product == "mysql" else product)
        if self.is_postgres:
            # The many logins of `verify` would spend most of their time in SCRAM.
            (site.folder / "postgres/pg_hba.conf").write_text("host all all 127.0.0.1/32 md5\n")
            site.sql("postgres", "SET password_encryption = md5; SELECT pg_reload_conf()")
            while not site.sql("postgres", "SELECT pg_conf_load_time() > backend_start FROM pg_stat_get_activity(pg_backend_pid())")[0][0]:
                time.sleep(0.05)
            site.sql("postgres", "CREATE USER owner PASSWORD 'secret'; ALTER DATABASE shop OWNER TO owner")
        self.set_rule("missing: pass")
        self.session = self.connect(self.store)

    def source(self, word):
        return f"{{ startup_option: fencegate.{word} }}" if self.is_postgres else f"{{ connection_attribute: fencing_{word} }}"

    def set_rule(self, more, resource=None, token="token"):
        fence = f"resource: {resource or self.source('resource')}, token: {self.source(token)}"
        self.site.set_rule(self.protocol, f"match: {{ user: {self.user} }}, {fence}, {more}")

    def connect(self, port):
        login = {"host": "127.0.0.1", "port": port, "user": self.user, "password": "secret", "database": "shop"}
        if not self.is_postgres:
            return pymysql.connect(autocommit=True, **login)
        connection = psycopg2.connect(**login)
        connection.autocommit = True
        return connection

    def sql(self, *statements):
        """Runs them at the server itself."""
        with self.session.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else []

    def table(self, key="integer PRIMARY KEY", *values):
        """Makes the table `t` anew."""
        self.sql("DROP TABLE IF EXISTS t CASCADE", f"CREATE TABLE t (id {key}, paid integer)")
        self.sql(*(f"INSERT INTO t VALUES ({value}, 0)" for value in values or (7, 70)))

    def quoted(self, name):
        quote = '"' if self.is_postgres else "`"
        return quote + name.replace(quote, quote * 2) + quote

    def script(self, text):
        """Runs it with the server's own client, through the gate."""
        return self.script_as(self.user, self.gate, text)

    def script_as(self, user, port, text):
        if self.is_postgres:
            client = [PROGRAMS["postgres"].with_name("psql"), "-X", "-v", "ON_ERROR_STOP=1", "-p", port, "-U", user]
        else:
            client = [ORACLE / "mysql" if self.product == "mysql" else "mariadb", "--no-defaults", "-P", port, "-u", user]
        return self.site.attempt(*client, "-h", "127.0.0.1", "shop", text=text)

    def printed(self, *words):
        return self.site.fencegate("guard", self.product, *words)

    def guard(self, *words, before=""):
        ended = self.script(before + self.printed(*words))
        assert ended.returncode == 0, (words, ended.stderr)

    def refusal(self, statement, *locks, session=None, **values):
        """Runs it, or a list of them, in a transaction with these locks, and rolls that back. Returns the guard's message, or `passes`."""
        if locks:
            values["fences"] = ",".join(name.replace("%", "%25").replace(",", "%2C").replace("=", "%3D") + "=34" for name in locks)
        with (session or self.session).cursor() as cursor:
            cursor.execute("START TRANSACTION")
            try:
                for word, value in values.items():
                    name = "fencing.guard" if word == "guard" else f"fencegate.{word}"
                    cursor.execute(f"SET LOCAL {name} = %s" if self.is_postgres else f"SET @fencing_{word} = %s", [value])
                for step in [statement] if isinstance(statement, str) else statement:
                    cursor.execute(step)
                return "passes"
            except psycopg2.Error as error:
                assert error.pgcode == "ZF001", error
                return error.diag.message_primary
            except pymysql.Error as error:
                assert error.args[0] == 1644, error
                return error.args[1]
            finally:
                cursor.execute("ROLLBACK")
                if values and not self.is_postgres and not session:
                    cursor.execute("SET " + ", ".join(f"@fencing_{word} = NULL" for word in values))

    def expect(self, result, statement, *locks, **values):
        found = self.refusal(statement, *locks, **values)
        assert found == result or found.startswith(f"fencegate: {result}: "), (statement, locks, values, found)

    def needs(self, statement, *locks):
        """The statement needs each of these locks, and no other."""
        self.expect("missing-token", statement)
        for lock in locks:
            self.expect("wrong-lock", statement, "other", *(other for other in locks if other != lock))
        self.expect("passes", statement, *locks)

    def through_gate(self, result, statement, *locks, **values):
        with closing(self.connect(self.gate)) as session:
            self.expect(result, statement, *locks, session=session, **values)
