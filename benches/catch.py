"""Compares `hold --catch` with `hold --via`: `python3 benches/catch.py target/release/fencegate`.

One job of each kind does the same work, through one gate on loopback. They take turns, in changing order. Each figure
is the median of the turns, and a ratio has the quartiles beside it. Needs a machine with nothing else to do.
"""

import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from os import environ
from pathlib import Path
from urllib.parse import urlsplit

from harness import free_port

HOST = "127.0.0.1"
TURNS = 61
MIB = 1 << 20
CONFIG = """
store: {{ kind: file, path: marks }}
admin: {{ bind: "{host}:{admin}" }}
listeners:
  - name: store
    protocol: tcp
    bind: "{host}:{gate}"
    upstream: {{ url: "tcp://{host}:{store}" }}
    rules: [{{ name: all, resource: all, token: {{ preface: true }} }}]
"""


def compare(program: str) -> None:
    store, other, gate = serve(), serve(), free_port()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "gate.yaml").write_text(CONFIG.format(host=HOST, admin=free_port(), gate=gate, store=store))
        server = subprocess.Popen([program, "serve", "-c", "gate.yaml"], cwd=folder, stderr=subprocess.DEVNULL)
        stack.enter_context(server)
        stack.callback(server.kill)
        time.sleep(1)
        jobs = []
        for option in ["--via=STORE", f"--catch={HOST}:{store}"]:
            hold = [program, "hold", "--ttl=1h", "--lock=exec:echo 1", f"{option}=tcp://{HOST}:{gate}/all", "--"]
            job = [*hold, sys.executable, __file__, str(store), str(other)]
            pipe = subprocess.PIPE
            jobs.append(stack.enter_context(subprocess.Popen(job, stdin=pipe, stdout=pipe, text=True)))
        print("| µs for | `--via` | `--catch` | ratio |\n| --- | --- | --- | --- |")
        for case in CASES:
            times: list[list[float]] = [[], []]
            for turn in range(TURNS):
                for at in (turn % 2, 1 - turn % 2):
                    times[at].append(ask(jobs[at], case))
            low, ratio, high = statistics.quantiles([caught / via for via, caught in zip(*times, strict=True)])
            via, caught = (statistics.median(own) * 1e6 for own in times)
            print(f"| {case} | {via:.0f} | {caught:.0f} | {ratio:.2f} ({low:.2f} to {high:.2f}) |", flush=True)


def ask(job: subprocess.Popen[str], case: str) -> float:
    assert job.stdin and job.stdout
    print(case, file=job.stdin, flush=True)
    return float(job.stdout.readline())


def serve() -> int:
    """Starts a store that answers each `?`, and drops all other bytes."""
    listener, inbox = socket.create_server((HOST, 0)), bytearray(MIB)

    def answer() -> None:
        while True:
            with listener.accept()[0] as session:
                while count := session.recv_into(inbox):
                    if inbox[count - 1] == ord("?"):
                        session.send(b"!")

    threading.Thread(target=answer, daemon=True).start()
    return int(listener.getsockname()[1])


def work(store: int, other: int) -> None:
    store = urlsplit(environ.get("STORE", "")).port or store
    for case in sys.stdin:
        print(CASES[case.strip()](store, other), flush=True)


def session(port: int, mebibytes: int = 0, questions: int = 1) -> float:
    """The seconds from before `connect` to the last answer."""
    piece = bytes(MIB if mebibytes else 0)
    began = time.perf_counter()
    with socket.socket() as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.connect((HOST, port))
        for _ in range(mebibytes):
            connection.sendall(piece)
        for _ in range(questions):
            connection.send(b"?")
            assert connection.recv(1) == b"!"
        return time.perf_counter() - began


CASES: dict[str, Callable[[int, int], float]] = {
    "a MiB of a stream": lambda store, _: session(store, mebibytes=128) / 128,
    "a small request": lambda store, _: session(store, questions=1000) / 1000,
    "`connect` and the first answer": lambda store, _: statistics.median(session(store) for _ in range(50)),
    "the same at another address": lambda _, other: statistics.median(session(other) for _ in range(50)),
}

if __name__ == "__main__":
    match sys.argv[1:]:
        case [path]:
            compare(str(Path(path).resolve()))
        case [first, second]:
            work(int(first), int(second))
        case _:
            sys.exit(__doc__)
