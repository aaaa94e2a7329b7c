"""Starts a server, and ends it with an `ExitStack`."""

import os
import socket
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from http.client import HTTPException
from pathlib import Path
from signal import SIGKILL, Signals
from typing import Any
from urllib.request import ProxyHandler, build_opener

from .waiting import wait_until


def start_server(
    stack: ExitStack,
    command: Sequence[object],
    log: Path,
    is_ready: Callable[[], object],
    patience: float,
    stop: Signals = SIGKILL,
    tolerate: tuple[type[Exception], ...] = (OSError, HTTPException),
    **options: Any,
) -> subprocess.Popen[bytes]:
    """The server runs in the folder of its log. If it has a session of its own, its children get `stop` too."""
    words = [str(word) for word in command]
    with log.open("ab") as out:
        server = subprocess.Popen(words, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=out, stderr=out, **options)

    @stack.callback
    def end() -> None:
        if server.poll() is None:
            (os.killpg if options.get("start_new_session") else os.kill)(server.pid, stop)
        try:
            server.wait(patience)
        except subprocess.TimeoutExpired:
            server.kill()
            server.wait()

    def describe() -> str:
        return f"{' '.join(words)}\n{log.read_text(errors='replace')[-3000:]}"

    wait_until(describe, lambda: server.poll() is not None or is_ready(), patience, 0.1, tolerate)
    assert server.poll() is None, f"this server has ended: {describe()}"
    return server


def listens(port: int, address: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def is_healthy(url: str) -> bool:
    with build_opener(ProxyHandler({})).open(url, timeout=5) as answer:
        return bool(answer.status == 200)
