"""The gates: their configuration, and their processes."""

import asyncio
import json
import signal
import time
from bisect import bisect_right
from pathlib import Path
from typing import NamedTuple

from etcd import Etcd
from network import Host
from process import Daemon, Failure, insist
from records import Exit
from setting import DATA, ETCD_PASSWORD, ETCD_USER, OWNER_TTL, PREFIX, SETTLE_AFTER
from stores.store import Json
from variants import Variants

ADMIN_PORT = 9901
PASSWORD_FILE = DATA / "etcd-password"


class Start(NamedTuple):
    at: float
    program: str


class Gate(Daemon):
    # The end of the present process.
    exit: asyncio.Task[Exit]
    _variants: Variants

    def __init__(self, host: Host, program: str, old: str | None) -> None:
        """With an old program, the gate is upgraded and rolled back in turns, at each start."""
        self.host = host
        self.file = DATA / f"{host.name}.yaml"
        self._program = program
        self._old = old
        self._config: dict[str, object] = {}
        self._starts: list[Start] = []
        super().__init__(host.name, [])

    @property
    def is_old(self) -> bool:
        return bool(self._starts) and self._starts[-1].program == self._old

    @property
    def may_have_died_by_timer(self) -> bool:
        return self.process.returncode == -signal.SIGKILL

    def start_before(self, moment: float) -> Start:
        return self._starts[bisect_right(self._starts, moment, key=lambda start: start.at) - 1]

    def configure(self, etcd: Etcd, variants: Variants, active: str) -> None:
        self._variants = variants
        self._config = {
            "store": marks_in(etcd, [member.relay_url for member in etcd.members], PREFIX, active),
            "admin": {"bind": f"127.0.0.1:{ADMIN_PORT}"},
            "drain_delay": "0s",
            "shutdown_timeout": f"{2 * SETTLE_AFTER}s",
        }
        self._write(variants.plain())

    async def start(self) -> None:
        """Returns when the gate handles signals, or has ended."""
        program = self._old if self._old and not self.is_old else self._program
        self._starts.append(Start(time.time(), program))
        self._write(self._variants.for_start())
        self.command = self.host.command(program, "serve", "-c", str(self.file))
        await super().start()
        self.exit = asyncio.create_task(self._wait_for_exit())
        await insist(self._handles_signals)

    def change_file(self) -> None:
        """For a reload."""
        self._write(self._variants.for_reload())

    def _write(self, listeners: list[Json]) -> None:
        # The last release refuses a file without this key.
        version = {"version": 2} if self.is_old else {}
        # An earlier reload may still read the file.
        draft = self.file.with_suffix(".new")
        draft.write_text(json.dumps({**version, **self._config, "listeners": listeners}, indent=1))
        draft.replace(self.file)

    async def _wait_for_exit(self) -> Exit:
        code = await self.process.wait()
        return Exit(self.name, time.time(), code, self.may_have_died_by_timer)

    async def _handles_signals(self) -> None:
        if self.process.returncode is None:
            status = Path(f"/proc/{self.process.pid}/status").read_text()
            caught = int(status.partition("SigCgt:")[2].split()[0], 16)
            if not all(caught >> (number - 1) & 1 for number in (signal.SIGHUP, signal.SIGTERM)):
                raise Failure(f"{self.name} doesn't start")


def marks_in(etcd: Etcd, endpoints: list[str], prefix: str, active: str) -> Json:
    marks = {"kind": "etcd", "endpoints": endpoints, "active": active, "prefix": prefix, "owner_ttl": f"{OWNER_TTL}s"}
    if not etcd.has_logins:
        return marks
    if not PASSWORD_FILE.exists():
        PASSWORD_FILE.write_text(ETCD_PASSWORD)
        PASSWORD_FILE.chmod(0o600)
    return marks | {"username": ETCD_USER, "password_file": str(PASSWORD_FILE)}
