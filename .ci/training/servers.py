"""Starts the stores and the gates of the training, on loopback."""

import os
import socket
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness import Postgres, free_port, wait_until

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
            running.enter_context(start(home, ports))
        yield ports


@contextmanager
def nginx(home: Path, ports: Ports) -> Iterator[None]:
    (home / "nginx.conf").write_text(NGINX.replace("PORT", str(ports["NGINX"])))
    # On a disk, nginx would spend most of the training on its files.
    with tempfile.TemporaryDirectory(prefix="training-", dir="/dev/shm") as files:
        hand_over(Path(files))
        with server(home, f"/usr/sbin/nginx -e stderr -p {files} -c {home}/nginx.conf", ports["NGINX"]):
            yield


@contextmanager
def redis(home: Path, ports: Ports) -> Iterator[None]:
    port = ports["REDIS_SERVER"]
    (home / "redis.conf").write_text(f'bind 127.0.0.1\nport {port}\nsave ""\n')
    with server(home, "redis-server redis.conf", port):
        yield


@contextmanager
def postgres(home: Path, ports: Ports) -> Iterator[None]:
    database = Postgres(home / "data", "job", ports["POSTGRES_SERVER"], ["-F"], sockets=home)
    database.create(sql=f"{TABLE}\nCREATE ROLE pool LOGIN SUPERUSER\n")
    with ExitStack() as stack:
        database.start(home / "log", PATIENCE, stack)
        yield


@contextmanager
def mariadb(home: Path, ports: Ports) -> Iterator[None]:
    port = ports["MYSQL_SERVER"]
    users = [f"GRANT ALL ON *.* TO {user} IDENTIFIED BY '{SECRET}'" for user in ["job", "pool"]]
    (home / "start.sql").write_text(";\n".join(["CREATE DATABASE shop", "USE shop", TABLE, *users, ""]))
    options = f"--no-defaults --datadir={home}/data --tmpdir={home} --innodb-log-file-size=8M --skip-name-resolve"
    run(home, f"mariadb-install-db {options} --skip-test-db", **NOT_ROOT)
    options += f" --bind-address=127.0.0.1 --port={port} --socket={home}/socket --init-file={home}/start.sql"
    with server(home, f"/usr/sbin/mariadbd {options} --innodb-flush-log-at-trx-commit=0", port):
        yield


@contextmanager
def etcd(home: Path, ports: Ports) -> Iterator[None]:
    client, peer = (f"http://127.0.0.1:{ports[name]}" for name in ["ETCD", "ETCD_PEER"])
    command = (
        f"env ETCD_UNSUPPORTED_ARCH=arm64 etcd --listen-client-urls {client} --advertise-client-urls {client} "
        f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    )
    with server(home, command, ports["ETCD"]):
        yield


@contextmanager
def gate(home: Path, program: Path, marks: str, servers: Ports) -> Iterator[Ports]:
    """`marks` is the value of the key `store`. The gate must end by itself, because only then it writes its profile."""
    ports = {name: free_port() for name in LISTENERS}
    home.mkdir()
    (home / "gate.yaml").write_text((Path(__file__).parent / "gate.yaml").read_text() + f"store: {marks}\n")
    variables = os.environ | {name: str(port) for name, port in (servers | ports).items()}
    with process(home, [str(program), "serve", "-c", "gate.yaml"], env=variables) as child:
        wait_until("the gate", lambda: is_alive(child, home) and is_ready(ports["ADMIN"]), PATIENCE)
        yield ports
    if child.returncode != 0:
        raise RuntimeError(f"the gate has ended with {child.returncode}: {end_of_log(home)}")


@contextmanager
def server(home: Path, command: str, port: int) -> Iterator[None]:
    with process(home, command.split(), **NOT_ROOT) as child:
        wait_until(command, lambda: is_alive(child, home) and listens(port), PATIENCE)
        yield


@contextmanager
def process(home: Path, command: list[str], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    with (home / "log").open("wb") as log:
        child = subprocess.Popen(command, cwd=home, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
    try:
        yield child
    finally:
        child.terminate()
        try:
            child.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


def hand_over(folder: Path) -> None:
    if NOT_ROOT:
        os.chown(folder, NOT_ROOT["user"], NOT_ROOT["group"])


def run(folder: Path, command: str, **options: Any) -> None:
    done = subprocess.run(command.split(), cwd=folder, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command} has failed: {done.stderr}")


def is_alive(child: subprocess.Popen[bytes], home: Path) -> bool:
    if child.poll() is not None:
        raise RuntimeError(f"{child.args!r} has ended: {end_of_log(home)}")
    return True


def end_of_log(home: Path) -> str:
    return (home / "log").read_text(errors="replace")[-2000:]


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_ready(admin: int) -> bool:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"http://127.0.0.1:{admin}/readyz", timeout=5):
            return True
    except OSError:
        return False
