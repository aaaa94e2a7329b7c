"""The gates: their configuration, and their processes."""

import asyncio
import itertools
import json
import platform
import signal
import time
from bisect import bisect_right
from pathlib import Path

from etcd import Etcd
from network import Host
from process import Daemon, Failure, insist
from setting import DATA, OWNER_TTL, PREFIX, SETTLE_AFTER
from stores.store import Store

ADMIN_PORT = 9901

# The system calls in which a thread waits: futex, the forms of epoll_wait, poll and sleep, and restart_syscall.
_WAITS = {
    "x86_64": {202, 232, 281, 441, 7, 271, 35, 230, 219},
    "aarch64": {98, 22, 441, 73, 101, 115, 128},
}.get(platform.machine(), set())


class Gate(Daemon):
    def __init__(self, host: Host, programs: list[str]) -> None:
        """Each start takes the next of the programs."""
        self.host = host
        self.file = DATA / f"{host.name}.yaml"
        self.changes_version = len(programs) > 1
        self._programs = itertools.cycle(programs)
        self._starts: list[tuple[float, str]] = []
        super().__init__(host.name, [])

    def program_at(self, moment: float) -> str:
        return self._starts[bisect_right(self._starts, moment, key=lambda start: start[0]) - 1][1]

    def configure(self, etcd: Etcd, stores: list[Store], active: str) -> None:
        marks = {
            "kind": "etcd",
            "endpoints": [member.url for member in etcd.members],
            "prefix": PREFIX,
            "owner_ttl": f"{OWNER_TTL}s",
        }
        config = {
            "version": 1,
            # Older versions don't know the key.
            "store": marks | ({} if active == "one" else {"active": active}),
            "listeners": [listener for store in stores for listener in store.listeners(self.host)],
            "admin": {"bind": f"127.0.0.1:{ADMIN_PORT}"},
            "drain_delay": "0s",
            "shutdown_timeout": f"{2 * SETTLE_AFTER}s",
        }
        self.file.write_text(json.dumps(config, indent=1))

    async def start(self) -> None:
        """Returns when the gate handles signals, or has ended."""
        program = next(self._programs)
        self._starts.append((time.time(), program))
        self.command = self.host.command(program, "serve", "-c", str(self.file))
        await super().start()
        await insist(self._handles_signals)

    async def freeze(self) -> None:
        """Stops the process at a moment at which all its threads wait.

        A gate that is frozen between its last comparison and its last byte sends a late write, and no gate can
        avoid that. No thread waits there, so each late write after this freeze is a fault of the gate.
        """
        for _ in range(200):
            self.tell(signal.SIGSTOP)
            if await self._all_threads_wait():
                return
            self.tell(signal.SIGCONT)
            await asyncio.sleep(0.01)
        raise Failure("the gate is never idle")

    def panics(self) -> list[str]:
        with self.log.open(errors="replace") as log:
            return [line.strip() for line in log if "panicked" in line]

    async def _handles_signals(self) -> None:
        if self.process.returncode is None:
            status = Path(f"/proc/{self.process.pid}/status").read_text()
            caught = int(status.partition("SigCgt:")[2].split()[0], 16)
            if not all(caught >> (number - 1) & 1 for number in (signal.SIGHUP, signal.SIGTERM)):
                raise Failure(f"{self.name} doesn't start")

    async def _all_threads_wait(self) -> bool:
        threads = Path(f"/proc/{self.process.pid}/task")
        try:
            while any((thread / "stat").read_text().rpartition(") ")[2][0] not in "TZ" for thread in threads.iterdir()):
                await asyncio.sleep(0.002)
            return all(int((thread / "syscall").read_text().split()[0]) in _WAITS for thread in threads.iterdir())
        except (OSError, ValueError):
            return False
