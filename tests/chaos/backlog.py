"""One direction of a relayed connection that can have a delay."""

import asyncio
import socket
import struct
from asyncio import StreamWriter
from collections import deque
from collections.abc import Callable
from functools import partial


class Backlog:
    """Passes bytes and the connection's end on in their order, each not before its delay is over."""

    def __init__(self, writer: StreamWriter) -> None:
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._steps: deque[tuple[float, Callable[[], None]]] = deque()

    def write(self, data: bytes, delay: float) -> None:
        self._add(partial(self._writer.write, data), delay)

    def close(self, delay: float) -> None:
        self._add(self._writer.close, delay)

    def reset(self, delay: float) -> None:
        self._add(partial(reset, self._writer), delay)

    def _add(self, step: Callable[[], None], delay: float) -> None:
        self._steps.append((self._loop.time() + delay, step))
        if len(self._steps) == 1:
            self._advance()

    def _advance(self) -> None:
        while self._steps and self._steps[0][0] <= self._loop.time():
            _, step = self._steps.popleft()
            if not self._writer.is_closing():
                step()
        if self._steps:
            self._loop.call_at(self._steps[0][0], self._advance)


def reset(writer: StreamWriter) -> None:
    if not writer.is_closing():
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()


def keep_alive(writer: StreamWriter) -> None:
    """The end of a connection can get lost in a cut."""
    connection = writer.get_extra_info("socket")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 30)
