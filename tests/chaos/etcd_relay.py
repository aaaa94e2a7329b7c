"""Stands before a member of etcd on its host, and plays a slow network and slow logins: `etcd_relay.py PORT ETCD_PORT`.

Each line of its input is `ADDRESS SECONDS`: the delay for this gate, in each direction. It prints a line for each login.
"""

import asyncio
import sys
import time
from asyncio import StreamReader, StreamWriter
from collections.abc import Iterator
from contextlib import suppress

from backlog import Backlog, keep_alive, reset
from setting import ETCD_PASSWORD, LOGIN_QUEUE_MAX, LOGIN_TIME

# Of HTTP/2: the lengths of a client's preface and of a frame's head, and the type of a frame with a message.
PREFACE = 24
HEAD = 9
DATA = 0


class Relay:
    def __init__(self, etcd_port: int) -> None:
        self.etcd_port = etcd_port
        self.delays: dict[str, float] = {}
        self._busy_until = 0.0

    async def run(self, port: int) -> None:
        commands = StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        async with await asyncio.start_server(self.serve, "0.0.0.0", port):
            async for line in commands:
                address, seconds = line.decode().split()
                self.delays[address] = float(seconds)

    async def serve(self, from_gate: StreamReader, to_gate: StreamWriter) -> None:
        try:
            keep_alive(to_gate)
            address = to_gate.get_extra_info("socket").getpeername()[0]
            from_etcd, to_etcd = await asyncio.open_connection("127.0.0.1", self.etcd_port)
        except OSError:
            reset(to_gate)
        else:
            await asyncio.gather(self.ask(address, from_gate, to_etcd), self.answer(address, from_etcd, to_gate))

    async def ask(self, address: str, from_gate: StreamReader, to_etcd: StreamWriter) -> None:
        backlog, unread = Backlog(to_etcd), bytearray()
        # The streams of logins. Each has its own backlog, so that other requests can pass it.
        logins: dict[bytes, Backlog] = {}
        with suppress(OSError, EOFError):
            preface = await from_gate.readexactly(PREFACE)
            backlog.write(preface, 0)
            # The gates also ask for etcd's version and metrics, by HTTP/1.1.
            has_frames = preface.startswith(b"PRI ")
            while data := await from_gate.read(1 << 16):
                delay = self.delays.get(address, 0)
                if has_frames:
                    unread += data
                    data = b"".join(frame for frame in _frames(unread) if not self._holds(frame, logins, to_etcd, address))
                backlog.write(data, delay)
        backlog.close(self.delays.get(address, 0))

    async def answer(self, address: str, from_etcd: StreamReader, to_gate: StreamWriter) -> None:
        backlog = Backlog(to_gate)
        with suppress(OSError):
            while data := await from_etcd.read(1 << 16):
                backlog.write(data, self.delays.get(address, 0))
        backlog.close(self.delays.get(address, 0))

    def _holds(self, frame: bytes, logins: dict[bytes, Backlog], to_etcd: StreamWriter, address: str) -> bool:
        """Takes the frame if it belongs to the message of a login."""
        kind, stream = frame[3], frame[5:HEAD]
        if kind == DATA and ETCD_PASSWORD.encode() in frame:
            logins[stream] = Backlog(to_etcd)
            logins[stream].write(frame, self.delays.get(address, 0) + self._queue_login(address))
        elif kind == DATA and stream in logins:
            logins[stream].write(frame, 0)
        else:
            return False
        return True

    def _queue_login(self, address: str) -> float:
        """How long it takes. Like an etcd with little CPU, this works on one at a time, even if its gate has given up."""
        now = time.monotonic()
        self._busy_until = min(max(now, self._busy_until) + LOGIN_TIME, now + LOGIN_QUEUE_MAX)
        print(f"{time.time():.3f} login of {address} takes {self._busy_until - now:.1f} s", flush=True)
        return self._busy_until - now


def _frames(unread: bytearray) -> Iterator[bytes]:
    """Takes the whole frames out."""
    while len(unread) >= (end := HEAD + int.from_bytes(unread[:3])):
        yield bytes(unread[:end])
        del unread[:end]


if __name__ == "__main__":
    asyncio.run(Relay(int(sys.argv[2])).run(int(sys.argv[1])))
