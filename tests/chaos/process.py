"""Other programs: short commands, and servers that are started again and again."""

import asyncio
import platform
import signal
import time
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from setting import DATA, LOGS, PATIENCE

T = TypeVar("T")

# The system calls in which a thread waits: futex, the forms of epoll_wait, poll and sleep, and restart_syscall.
_WAITS = {
    "x86_64": {202, 232, 281, 441, 7, 271, 35, 230, 219},
    "aarch64": {98, 22, 441, 73, 101, 115, 128},
}.get(platform.machine(), set())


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

    def say(self, line: str) -> None:
        """Gives the process a line of input, unless it has ended."""
        if self.process.stdin and not self.process.stdin.is_closing():
            self.process.stdin.write(f"{line}\n".encode())

    def panics(self) -> list[str]:
        with self.log.open(errors="replace") as log:
            return [line.strip() for line in log if "panicked" in line]

    async def freeze(self) -> None:
        """Stops the process at a moment at which all its threads wait."""
        for _ in range(200):
            await self.suspend()
            if self._all_threads_wait():
                return
            self.tell(signal.SIGCONT)
            await asyncio.sleep(0.01)
        raise Failure(f"{self.name} is never idle")

    async def suspend(self) -> None:
        """Stops the process at any moment, and returns when all its threads have stopped."""
        self.tell(signal.SIGSTOP)
        while self._has_running_thread():
            await asyncio.sleep(0.002)

    async def end(self, number: signal.Signals) -> bool:
        """False if the signal was not enough."""
        self.tell(number)
        if await self.ends_within(PATIENCE):
            return True
        self.tell(signal.SIGKILL)
        await self.process.wait()
        return False

    async def ends_within(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), seconds)
        return self.process.returncode is not None

    def _has_running_thread(self) -> bool:
        try:
            return any(stat.rpartition(") ")[2][0] not in "TZ" for stat in self._of_threads("stat"))
        except OSError:
            # A thread has just ended. The others may still run.
            return self.process.returncode is None

    def _all_threads_wait(self) -> bool:
        try:
            return all(int(call.split()[0]) in _WAITS for call in self._of_threads("syscall"))
        except (OSError, ValueError):
            return False

    def _of_threads(self, file: str) -> list[str]:
        return [(thread / file).read_text() for thread in Path(f"/proc/{self.process.pid}/task").iterdir()]
