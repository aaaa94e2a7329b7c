"""Starts the stores and the gates of the training, on loopback."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from signal import SIGTERM
from typing import Any

from harness import Postgres, free_port, is_healthy, listens, start_server

# The ports by their names in gate.yaml.
Ports = dict[str, int]

SECRET = "secret-of-the-training"
LISTENERS = ["ADMIN", "HTTP", "HTTPS", "S3", "REDIS", "REDIS_TRANSACTIONS", "POSTGRES", "MYSQL", "TCP"]
SERVERS = ["NGINX", "REDIS_SERVER", "POSTGRES_SERVER", "MYSQL_SERVER", "ETCD", "ETCD_PEER"]
# The databases refuse to run as root.
NOT_ROOT: dict[str, Any] = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}
PATIENCE = 120
KEY = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1"
TABLE = "CREATE TABLE items (id bigint PRIMARY KEY, name text, amount bigint)"

NGINX = """daemon off;
master_process off;
pid nginx.pid;
events { worker_connections 1000; }
http {
  access_log off;
  keepalive_requests 100000;
  client_max_body_size 0;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  server { listen 127.0.0.1:PORT backlog=1024; root files; dav_methods PUT DELETE; create_full_put_path on; }
}
"""


@contextmanager
def stores(folder: Path) -> Iterator[Ports]:
    ports = {name: free_port() for name in SERVERS}
    folder.chmod(0o755)
    (folder / "secret").write_text(SECRET)
    run(folder, f"openssl req -x509 {KEY} -nodes -subj /CN=training -keyout key.pem -out cert.pem")
    with ExitStack() as running:
        for start in [nginx, redis, postgres, mariadb, etcd]:
            home = folder / start.__name__
            home.mkdir()
            hand_over(home)
            start(running, home, ports)
        yield ports


def nginx(stack: ExitStack, home: Path, ports: Ports) -> None:
    (home / "nginx.conf").write_text(NGINX.replace("PORT", str(ports["NGINX"])))
    # On a disk, nginx would spend most of the training on its files.
    files = stack.enter_context(tempfile.TemporaryDirectory(prefix="training-", dir="/dev/shm"))
    hand_over(Path(files))
    serve(stack, home, f"/usr/sbin/nginx -e stderr -p {files} -c {home}/nginx.conf", ports["NGINX"])


def redis(stack: ExitStack, home: Path, ports: Ports) -> None:
    port = ports["REDIS_SERVER"]
    (home / "redis.conf").write_text(f'bind 127.0.0.1\nport {port}\nsave ""\n')
    serve(stack, home, "redis-server redis.conf", port)


def postgres(stack: ExitStack, home: Path, ports: Ports) -> None:
    database = Postgres(home / "data", "job", ports["POSTGRES_SERVER"], ["-F"], sockets=home)
    database.create(sql=f"{TABLE}\nCREATE ROLE pool LOGIN SUPERUSER\n")
    database.start(stack, home / "log", PATIENCE)


def mariadb(stack: ExitStack, home: Path, ports: Ports) -> None:
    port = ports["MYSQL_SERVER"]
    users = [f"GRANT ALL ON *.* TO {user} IDENTIFIED BY '{SECRET}'" for user in ["job", "pool"]]
    (home / "start.sql").write_text(";\n".join(["CREATE DATABASE shop", "USE shop", TABLE, *users, ""]))
    options = f"--no-defaults --datadir={home}/data --tmpdir={home} --innodb-log-file-size=8M --skip-name-resolve"
    run(home, f"mariadb-install-db {options} --skip-test-db", **NOT_ROOT)
    options += f" --bind-address=127.0.0.1 --port={port} --socket={home}/socket --init-file={home}/start.sql"
    serve(stack, home, f"/usr/sbin/mariadbd {options} --innodb-flush-log-at-trx-commit=0", port)


def etcd(stack: ExitStack, home: Path, ports: Ports) -> None:
    client, peer = (f"http://127.0.0.1:{ports[name]}" for name in ["ETCD", "ETCD_PEER"])
    command = (
        f"env ETCD_UNSUPPORTED_ARCH=arm64 etcd --listen-client-urls {client} --advertise-client-urls {client} "
        f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    )
    serve(stack, home, command, ports["ETCD"])


@contextmanager
def gate(home: Path, program: Path, marks: str, servers: Ports) -> Iterator[Ports]:
    """`marks` is the value of the key `store`. The gate must end by itself, because only then it writes its profile."""
    ports = {name: free_port() for name in LISTENERS}
    home.mkdir()
    (home / "gate.yaml").write_text((Path(__file__).parent / "gate.yaml").read_text() + f"store: {marks}\n")
    variables = os.environ | {name: str(port) for name, port in (servers | ports).items()}
    command = [program, "serve", "-c", "gate.yaml"]
    url = f"http://127.0.0.1:{ports['ADMIN']}/readyz"
    with ExitStack() as stack:
        child = start_server(stack, command, home / "log", lambda: is_healthy(url), PATIENCE, SIGTERM, env=variables)
        yield ports
    if child.returncode != 0:
        raise RuntimeError(f"the gate has ended with {child.returncode}: {(home / 'log').read_text(errors='replace')[-2000:]}")


def serve(stack: ExitStack, home: Path, command: str, port: int) -> None:
    start_server(stack, command.split(), home / "log", lambda: listens(port), PATIENCE, SIGTERM, **NOT_ROOT)


def hand_over(folder: Path) -> None:
    if NOT_ROOT:
        os.chown(folder, NOT_ROOT["user"], NOT_ROOT["group"])


def run(folder: Path, command: str, **options: Any) -> None:
    done = subprocess.run(command.split(), cwd=folder, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command} has failed: {done.stderr}")
