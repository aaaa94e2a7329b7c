"""Real stores that can be frozen and killed, and the configuration of their gates."""

import os
import shlex
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

from harness import Postgres, wait_until
from job import CLIENTS
from sandbox import NOT_AS_ROOT
from setting import DATA, PATIENCE

# The sandbox has its own network.
STORE_PORT = 7000
GATE_PORT = 7001
# For a gate that the row's jobs can't reach.
HIDDEN_PORT = 7002
NGINX = f"""daemon off; master_process off; pid pid; events {{}}
http {{ access_log off; {" ".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))}
    server {{ listen {STORE_PORT}; root .; dav_methods PUT DELETE MKCOL; create_full_put_path on;
        location = /a/early {{ return 200; }} }} }}"""
MARIADB = "--no-defaults --datadir=$PWD/db --tmpdir=$PWD --innodb-log-file-size=4M --innodb-buffer-pool-size=8M"
USERS = "--user job on '>secret' '~*' +@all --user reader on '>secret' '~*' +@all"
REDIS = f"redis-server --port {STORE_PORT} --appendonly yes --appendfsync always {USERS}"
POSTGRES = Postgres(DATA / "db", "job", STORE_PORT, ["-F", "-B", "128", "--dynamic_shared_memory_type=mmap"], "localhost", prefix=[])
INSTALL = {
    "http": f"echo '{NGINX}' > nginx.conf",
    "mysql": f"mkdir db && echo 'CREATE DATABASE app;\nCREATE TABLE app.t (name text);' | mariadbd {MARIADB} --bootstrap",
}
START = {
    "http": "nginx -p $PWD -e stderr -c nginx.conf",
    "redis": REDIS,
    "tcp": REDIS,
    "postgres": shlex.join(POSTGRES.command()),
    "mysql": f"mariadbd {MARIADB} --port={STORE_PORT} --socket=$PWD/socket --skip-grant-tables --skip-name-resolve",
}
RULES = {
    "http": [{"match": {"path": f"/{name}/{{file}}"}, "resource": name, "token": {"header": "Fencing-Token"}} for name in "ab"],
    "redis": [{"match": {"keys": f"{name}:*"}, "resource": name, "token": {"connection": True}} for name in "ab"],
    "tcp": [{"resource": "a", "token": {"preface": True}}],
    "postgres": [{"match": {"user": "job"}, "resource": "a", "token": {"startup_option": "fencegate.token"}}],
    "mysql": [{"match": {"user": "job"}, "resource": "a", "token": {"connection_attribute": "fencing_token"}}],
}
URLS = {
    "http": "http://{}",
    "redis": "redis://{}",
    "tcp": "tcp://{}/a",
    "postgres": "postgres://job@{}/postgres",
    "mysql": "mysql://job@{}/app",
}


class Server:
    def __init__(self, command, probe):
        with Path("log").open("a") as log:
            self.process = subprocess.Popen([*NOT_AS_ROOT, "sh", "-c", f"exec {command}"], stdout=log, stderr=log)
        until(lambda: probe() or True, command)

    def is_running(self):
        return self.process.poll() is None

    def signal(self, number):
        """Each process of PostgreSQL has its own group. Returns these children."""
        self.process.send_signal(signal.SIGSTOP)
        # On a busy machine, other threads run on for a while.
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        children = subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, check=False).stdout.split()
        for pid in [*children, self.process.pid]:
            os.kill(int(pid), number)
        return children

    def kill(self):
        if self.is_running():
            children = self.signal(signal.SIGKILL)
            self.process.wait()
            # The sandbox's first process inherits them.
            for pid in children:
                os.waitpid(int(pid), 0)


def until(is_so, what):
    wait_until(lambda: f"{what}\n{Path('log').read_text()[-2000:]}", is_so, PATIENCE, 0.03, (Exception,))


def install(protocol):
    Path("secret").write_text("secret")
    if protocol == "postgres":
        replace(POSTGRES, prefix=NOT_AS_ROOT).create("--no-locale", sql="CREATE TABLE t (name text)\n")
    subprocess.run([*NOT_AS_ROOT, "sh", "-c", INSTALL.get(protocol, "true")], stdout=subprocess.DEVNULL, check=True)


def start_store(protocol):
    return Server(START[protocol], lambda: CLIENTS[protocol](STORE_PORT).read("a/0"))


def listener(protocol):
    """After a crash, this gate waits longer than any test."""
    upstream = {"url": f"{'http' if protocol == 'http' else 'tcp'}://127.0.0.1:{STORE_PORT}", "settle_after": "10m"}
    if protocol not in ("http", "tcp"):
        upstream["proof"] = False
    rules = [rule | {"name": rule["resource"]} for rule in RULES[protocol]]
    return {"name": "gate", "protocol": protocol, "upstream": upstream, "rules": rules}


def client(protocol, name):
    login = {"username": name, "password_file": "secret"}
    return {"name": name, "read_only": name == "reader"} | ({"basic": login} if protocol == "http" else login)
