"""Other programs: short commands, and servers that are started again and again."""

import asyncio
import signal
import time
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from setting import DATA, LOGS, PATIENCE

T = TypeVar("T")


class Failure(Exception):
    """A program or a server has not done what it was asked."""


async def call(command: list[str], text: str = "") -> str:
    """Gives the command this input, and returns its output."""
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE, cwd=DATA)
    out, err = await process.communicate(text.encode())
    if process.returncode != 0:
        raise Failure(f"{' '.join(command)}: {err.decode(errors='replace').strip()}")
    return out.decode()


async def insist(attempt: Callable[[], Awaitable[T]]) -> T:
    """Tries until there is no error."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(Failure, OSError, EOFError):
            return await attempt()
        await asyncio.sleep(0.2)
    return await attempt()


class Daemon:
    """A server. All its runs write to one log."""

    process: Process

    def __init__(self, name: str, command: list[str]) -> None:
        self.name = name
        self.command = command
        self.log = LOGS / f"{name}.log"
        # A fault holds this while it has the process down or frozen.
        self.turn = asyncio.Lock()

    async def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *self.command, stdin=PIPE, stdout=log, stderr=STDOUT, cwd=DATA
            )

    def tell(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            self.process.send_signal(number)

    async def end(self, number: signal.Signals) -> bool:
        """False if the signal was not enough."""
        self.tell(number)
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), PATIENCE)
            return True
        self.tell(signal.SIGKILL)
        await self.process.wait()
        return False
