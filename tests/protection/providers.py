"""Imitations of hosted stores, set up as their providers' documents describe. No cloud is involved.

A store has the name `db`, which moves between the addresses A, B and C of the stores' host. A provider's firewall is
played by the printed call of nft.
"""

import os
import sys
from pathlib import Path

from hosts import AS_SERVER, GATE, STORE, sh, start, until
from init import PASSWORD
from servers import MARIADB, postgres_in, serve, start_mariadb
from setting import DATA

A, B, C = (f"192.0.2.{number}" for number in [21, 22, 23])
CA = DATA / "ca.crt"
NAMES = DATA / "store/hosts"


def prepare():
    """Adds the addresses, and a lock service on a server of its own."""
    sh(STORE, "; ".join(f"ip address add {address}/24 dev eth0" for address in [A, B, C]))
    point(A)
    start(STORE, f"redis-server --port 7000 --requirepass {PASSWORD} --appendonly yes --appendfsync always")
    until(GATE, "redis-cli -h store -p 7000 PING")
    os.environ.update(LOCK_URL="redis://store:7000", REDISCLI_AUTH=PASSWORD)


def point(*addresses, name="db"):
    """One write of a fixed size, so that no lookup sees half a file."""
    lines = [line for line in NAMES.read_text().splitlines() if line and not line.endswith(f" {name}")]
    with NAMES.open("r+") as file:
        file.write("\n".join(lines + [f"{address} {name}" for address in addresses]).ljust(1000, "\n"))


def certify(file, subject, name=None):
    new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    sh(STORE, f"test -e {CA} || {new} -subj /CN=authority -addext keyUsage=keyCertSign -keyout ../ca.key -out {CA}")
    names = f"-addext subjectAltName=DNS:{name}" * bool(name)
    sh(STORE, f"{new} -CA {CA} -CAkey ../ca.key -subj /CN={subject} {names} -addext basicConstraints=CA:FALSE -keyout {file}.key -out {file}.crt")


class Postgres:
    """Only the provider is a superuser. The administrator may create databases and roles, and owns no file."""

    def __init__(self, provider_role, subject="db", name="db", tls=True, address=A):
        server = self.server("pg", address, tls)
        access = f"local all all trust\nlocal replication all trust\nhost{'ssl' * tls} all all all scram-sha-256\n"
        server.create("--no-locale", "-E", "UTF8", access=access)
        certify("pg/server", subject, name)
        serve(server)
        self.as_provider(f"{f'CREATE ROLE {provider_role};' * bool(provider_role)} CREATE USER admin CREATEDB CREATEROLE PASSWORD 'admin'")
        self.as_provider(f"CREATE USER job PASSWORD '{PASSWORD}'; CREATE USER nobody PASSWORD 'nobody'; CREATE DATABASE app OWNER job")
        self.as_provider("SET ROLE job; CREATE TABLE runs (who text)", "app")

    @staticmethod
    def server(folder, address, tls=True):
        return postgres_in(folder, "provider", f"--ssl={tls}", address=address, sockets=DATA / "store" / folder)

    @staticmethod
    def as_provider(sql, database="postgres", folder="pg"):
        return sh(STORE, f"psql -v ON_ERROR_STOP=1 -qAt -h {DATA}/store/{folder} -U provider {database}", sql)

    def fail_over(self):
        """A standby takes the name. The old primary lives on, but only reads."""
        sh(STORE, f"{AS_SERVER} pg_basebackup --no-sync -c fast -h {DATA}/store/pg -U provider -D standby; rm standby/.s.PGSQL*")
        serve(self.server("standby", B))
        self.as_provider("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
        point(B)


def start_mariadb_without_root():
    """Its certificate names no host, and its administrator has neither SUPER nor SET USER."""
    certify("maria", "project:instance")
    start_mariadb(f"--ssl-cert={DATA}/store/maria.crt --ssl-key={DATA}/store/maria.key")
    rights = (
        "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, SHOW DATABASES, CREATE TEMPORARY TABLES, "
        "LOCK TABLES, EXECUTE, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER, DELETE HISTORY"
    )
    sql = f"GRANT {rights} ON *.* TO admin IDENTIFIED BY 'admin' WITH GRANT OPTION; GRANT SELECT, CREATE USER ON *.* TO weak IDENTIFIED BY 'weak';"
    sh(STORE, MARIADB, f"{sql} CREATE DATABASE my_app; GRANT ALL ON `my\\_app`.* TO job IDENTIFIED BY '{PASSWORD}' REQUIRE SSL")
    # The administrator could not have granted this right of newer servers.
    sh(STORE, MARIADB, "/*M!110301 REVOKE SHOW CREATE ROUTINE ON `my\\_app`.* FROM job */")


def start_redis(address, *lines):
    """It has neither ACL nor CONFIG. Only the provider knows how to make a replica."""
    common = [f"bind {address}", f"bind-source-addr {address}", f"requirepass {PASSWORD}", f"masterauth {PASSWORD}", f"dbfilename {address}.rdb"]
    hidden = ['rename-command CONFIG ""', 'rename-command ACL ""', "repl-diskless-sync-delay 0"]
    (DATA / f"store/{address}.conf").write_text("\n".join([*common, *hidden, *lines]))
    start(STORE, f"redis-server {address}.conf")


def start_proxy_by_name():
    """See proxy_by_name.py. Returns the file with its list of allowed addresses."""
    certify("proxy", "db", "db")
    start(STORE, f"{sys.executable} -B {Path(__file__).with_name('proxy_by_name.py')} {A} db 127.0.0.1")
    until(GATE, "bash -c '< /dev/tcp/db/5432'")
    return DATA / "store/allowed"


def start_nginx(servers):
    """Returns a function that loads other `server` blocks."""
    temporary = "".join(f"{kind}_temp_path temp;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    running = []
    sh(STORE, "echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start")

    def load(servers):
        for server in running:
            server.terminate()
            server.wait()
        (DATA / "store/nginx.conf").write_text(f"daemon off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} {servers} }}")
        running[:] = [start(STORE, f"{AS_SERVER} nginx -e stderr -p {DATA}/store -c nginx.conf")]
        until(GATE, "bash -c '< /dev/tcp/store/9443'")

    load(servers)
    return load
