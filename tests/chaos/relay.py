"""Stands before a store on its host, and plays a slow store: `relay.py PORT STORE_PORT ARRIVALS`.

It holds some writes back, and delivers them even if their gate has gone. It never delivers bytes that it has had for
longer than DELAY_MAX. Each line of its input is a command: `delay ADDRESS`, `lose ADDRESS` or `calm ADDRESS`.
`SECONDS ADDRESS` sets the network's delay for all bytes of this gate, in each direction.
"""

import asyncio
import random
import re
import sys
import time
from asyncio import StreamReader, StreamWriter
from contextlib import suppress
from dataclasses import dataclass
from typing import TextIO

from backlog import Backlog, keep_alive, reset
from setting import DELAY_MAX

WRITE_ID = re.compile(rb"#(\d+)#")
TAKES_EFFECT = re.compile(rb"#\d+#|EXEC|COMMIT")
TICK = 0.05


@dataclass(frozen=True)
class Piece:
    data: bytes
    arrived: float
    due: float


class Relay:
    def __init__(self, store_port: int, arrivals: TextIO) -> None:
        self.store_port = store_port
        self.arrivals = arrivals
        self.modes: dict[str, str] = {}
        self.delays: dict[str, float] = {}
        # Bytes that are read now came after this moment, even if this process has not run for a while.
        self.looked = time.time()

    async def run(self, port: int) -> None:
        commands = StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        async with await asyncio.start_server(self.serve, "0.0.0.0", port, backlog=1024):
            await asyncio.gather(self.obey(commands), self.tick())

    async def obey(self, commands: StreamReader) -> None:
        async for line in commands:
            mode, address = line.decode().split()
            if mode.isalpha():
                self.modes[address] = mode
            else:
                self.delays[address] = float(mode)

    async def tick(self) -> None:
        while True:
            before = time.time()
            await asyncio.sleep(TICK)
            self.looked = before
            self.arrivals.flush()

    async def serve(self, from_gate: StreamReader, to_gate: StreamWriter) -> None:
        pieces: asyncio.Queue[Piece | None] = asyncio.Queue()
        taking = asyncio.create_task(self.take(from_gate, to_gate, pieces))
        try:
            from_store, to_store = await asyncio.open_connection("127.0.0.1", self.store_port)
        except OSError:
            reset(to_gate)
        else:
            await asyncio.gather(deliver(pieces, to_store, to_gate), self.answer(from_store, to_gate))
            to_store.close()
        await taking

    async def take(self, from_gate: StreamReader, to_gate: StreamWriter, pieces: asyncio.Queue[Piece | None]) -> None:
        writes: list[bytes] = []
        with suppress(OSError):
            keep_alive(to_gate)
            address = _address(to_gate)
            while data := await from_gate.read(1 << 16):
                writes = WRITE_ID.findall(data) or writes[-1:]
                for write in writes:
                    print(int(write), f"{self.looked:.3f}", file=self.arrivals)
                mode = self.modes.get(address, "calm") if TAKES_EFFECT.search(data) else None
                pieces.put_nowait(Piece(data, self.looked, time.time() + max(delay(mode), self.delays.get(address, 0))))
                if mode == "lose" and random.random() < 0.5:
                    reset(to_gate)
        pieces.put_nowait(None)

    async def answer(self, from_store: StreamReader, to_gate: StreamWriter) -> None:
        backlog, address = Backlog(to_gate), _address(to_gate)
        try:
            while data := await from_store.read(1 << 16):
                backlog.write(data, self.delays.get(address, 0))
            backlog.close(self.delays.get(address, 0))
        except OSError:
            backlog.reset(self.delays.get(address, 0))


def delay(mode: str | None) -> float:
    if mode in ("delay", "lose"):
        return random.uniform(0.3, 0.9) * DELAY_MAX
    return random.uniform(0, 0.3) if mode and random.random() < 0.03 else 0


async def deliver(pieces: asyncio.Queue[Piece | None], to_store: StreamWriter, to_gate: StreamWriter) -> None:
    while piece := await pieces.get():
        if piece.due > time.time():
            await asyncio.sleep(piece.due - time.time())
        if time.time() > piece.arrived + DELAY_MAX or to_store.is_closing():
            reset(to_gate)
            break
        to_store.write(piece.data)
    with suppress(OSError):
        to_store.write_eof()


def _address(writer: StreamWriter) -> str:
    """Empty if the connection was reset before it was accepted."""
    return (writer.get_extra_info("peername") or [""])[0]


if __name__ == "__main__":
    with open(sys.argv[3], "a") as file:
        asyncio.run(Relay(int(sys.argv[2]), file).run(int(sys.argv[1])))
