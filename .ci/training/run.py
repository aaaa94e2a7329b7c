"""Gives a program the load from which `.ci/dist` takes its profile.

    /usr/bin/python3 -B .ci/training/run.py PROGRAM

The compiler optimises code that never runs here for size. So the load has all protocols, and the marks are first in a
file and then in etcd. Its clients, rules, keys and sizes are other than those of benches/peers, which measures the result.
"""

import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import keys
import servers
import sql
import web
from client import Client

CLIENTS = 6

# The load, its listener, and the steps of each client.
LOADS: list[tuple[Callable[[Client], None], str, int]] = [
    (web.plain, "HTTP", 600),
    (web.tls, "HTTPS", 300),
    (web.http2_plain, "HTTP", 800),
    (web.http2_tls, "HTTPS", 800),
    (web.s3, "S3", 100),
    (web.raises, "HTTP", 200),
    (web.ids_in_bodies, "HTTP", 400),
    (keys.single, "REDIS", 2000),
    (keys.pipelines, "REDIS", 250),
    (keys.loads, "REDIS", 3),
    (keys.transactions, "REDIS_TRANSACTIONS", 600),
    (keys.streams, "TCP", 150),
    (sql.postgres_sessions, "POSTGRES", 350),
    (sql.postgres_transactions, "POSTGRES", 200),
    (sql.mysql_sessions, "MYSQL", 200),
    (sql.mysql_transactions, "MYSQL", 150),
]


def main(program: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="training-") as name, servers.stores(Path(name)) as stores:
        folder = Path(name)
        etcd = f"kind: etcd, endpoints: ['http://127.0.0.1:{stores['ETCD']}']"
        for gate, marks, share in [
            ("file", "kind: file", 1.0),
            ("one", f"{etcd}, prefix: /one/", 0.1),
            ("all", f"{etcd}, prefix: /all/, active: all", 0.25),
        ]:
            with servers.gate(folder / gate, program, f"{{ {marks} }}", stores) as ports:
                for load, listener, steps in LOADS:
                    clients = [Client(number, ports[listener], int(steps * share), folder) for number in range(CLIENTS)]
                    print(f"training: {gate}, {load.__name__}: {send(load, clients):.1f} s", file=sys.stderr)


def send(load: Callable[[Client], None], clients: list[Client]) -> float:
    """Returns the seconds that the load has taken."""
    started = time.monotonic()
    with ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(load, clients))
    return time.monotonic() - started


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
