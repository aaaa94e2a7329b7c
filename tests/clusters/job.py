"""A running job, alone or under `hold`: its input, its output, and the signals that pause it."""

import asyncio
import os
import signal
import time
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from process import Failure
from setting import DATA, LOGS, PATIENCE

# Notes the job's process id, and makes HOST:PORT of the URL that --via has set.
_WRAPPER = 'echo $$ >"$0"; ADDRESS=${ADDRESS#tcp://}; ADDRESS=${ADDRESS%%/*}; exec "$@"'


class Job:
    process: asyncio.subprocess.Process

    def __init__(self, label: str) -> None:
        self.label = label
        self.fed: list[str] = []
        self._out = LOGS / f"{label}.out"
        self._log = LOGS / f"{label}.log"
        self._pid = DATA / f"{label}.pid"

    async def start(self, hold: list[str], command: list[str], variables: dict[str, str]) -> None:
        words = [*hold, "sh", "-c", _WRAPPER, str(self._pid), *command]
        with self._out.open("wb") as out, self._log.open("wb") as log:
            self.process = await asyncio.create_subprocess_exec(
                *words, stdin=PIPE, stdout=out, stderr=log, cwd=DATA, env=os.environ | variables
            )

    def printed(self) -> list[str]:
        return self._out.read_text().splitlines()

    def log(self) -> str:
        """The stderr of the job and of hold."""
        return self._log.read_text(errors="replace")

    def feed(self, count: int) -> None:
        """Gives the job more records to write."""
        records = [f"record-{len(self.fed) + number:05}" for number in range(count)]
        self.fed += records
        if not self.process.stdin.is_closing():
            self.process.stdin.write("".join(f"{record}\n" for record in records).encode())

    async def write(self, count: int) -> None:
        """As `feed`, and waits until the store has acknowledged all records."""
        self.feed(count)
        await self.until(lambda: len(self.printed()) >= len(self.fed), "written its records")

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Keeps the job busy, but lets no backlog grow."""

        async def trickle() -> None:
            while True:
                self.feed(len(self.printed()) + 2 - len(self.fed))
                await asyncio.sleep(0.3)

        task = asyncio.create_task(trickle())
        try:
            yield
        finally:
            task.cancel()

    async def until(self, condition: Callable[[], bool], done: str) -> None:
        deadline = time.monotonic() + PATIENCE
        while not condition():
            if self.process.returncode is not None or time.monotonic() > deadline:
                raise self.failure(f"has not {done}")
            await asyncio.sleep(0.1)

    async def end(self) -> int:
        """Ends the input, and waits for the exit code."""
        self.process.stdin.close()
        await self.until(lambda: self.process.returncode is not None, "ended")
        return self.process.returncode

    async def result(self) -> list[str]:
        """The output of a job that must succeed."""
        if await self.end() != 0:
            raise self.failure("has failed")
        return self.printed()

    def has_ended(self) -> bool:
        """True also while hold still tries to release the lock."""
        try:
            return ") Z " in Path(f"/proc/{int(self._pid.read_text())}/stat").read_text()
        except OSError:
            return True

    def failure(self, what: str) -> Failure:
        return Failure(f"{self.label} {what} (exit code: {self.process.returncode})\n{self.log()[-1500:]}")

    def signal_job(self, number: signal.Signals) -> None:
        _signal(self._job_processes(), number)

    def signal_hold(self, number: signal.Signals) -> None:
        _signal(_family(self.process.pid) - self._job_processes(), number)

    def kill(self) -> None:
        if self.process.returncode is None:
            _signal(_family(self.process.pid), signal.SIGKILL)

    def _job_processes(self) -> set[int]:
        return _family(int(self._pid.read_text()))


def _family(ancestor: int) -> set[int]:
    parents = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            parents[int(pid)] = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    family = {ancestor}
    while children := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= children
    return family


def _signal(pids: set[int], number: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
