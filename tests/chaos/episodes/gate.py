"""The gate of an episode, and what its file says."""

import asyncio
import json
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from signal import Signals

import admin
from process import Daemon, Failure, call
from records import Work
from setting import DATA, PATIENCE, RECOVERY_BOUND
from stores.store import Json, Store
from tap import PORTS

# In the log.
RELOADED = "the configuration was read again: new requests use it"


@dataclass(frozen=True)
class Config:
    work: Work
    scope: str
    # Two listeners lead to the same data. These are their resources. With None, the listener is left out.
    first: str | Json | None = "first"
    second: str | None = None
    # No machine is so slow that a delayed write outlasts this.
    settle_after: str = "1h"
    response_timeout: str = "1h"
    proof: bool = True
    has_user: bool = True
    host: str = "127.0.0.1"
    # In place of the one that finds only the data of this work.
    match: Json | None = None


class Gate(Daemon):
    config: Config
    reloading: asyncio.Task[str] | None = None

    def __init__(self, name: str, program: str, marks: Json, store: Store, store_port: int) -> None:
        self._file = DATA / f"{name}.yaml"
        super().__init__(name, [program, "serve", "-c", str(self._file)])
        self.first, self.second, self._admin = (("127.0.0.1", next(PORTS)) for _ in range(3))
        self._marks = marks
        self._store = store
        self._store_port = store_port

    async def serve(self, config: Config) -> None:
        self._write(config)
        await self.start()
        deadline = time.monotonic() + RECOVERY_BOUND
        while not await self._is_ready():
            if self.process.returncode is not None or time.monotonic() > deadline:
                raise Failure(f"{self.name} doesn't get ready: see its log")
            await asyncio.sleep(0.1)

    async def restart(self, signal: Signals, config: Config | None = None) -> None:
        await self.end(signal)
        await self.serve(config or self.config)

    async def reload(self, config: Config) -> None:
        """Returns when the new file is in use. The answer can wait for old writes, and `reloading` ends with it."""
        self._write(config)
        url = "http://{}:{}/{}".format(*self._admin, admin.RELOAD)
        before = self._count_reloads()
        self.reloading = asyncio.create_task(call(["curl", "-qfsS", "-m", str(PATIENCE), *admin.POST, "{}", url]))
        # Nobody asks for the answer if the episode ends first.
        self.reloading.add_done_callback(lambda task: task.cancelled() or task.exception())
        while not self.reloading.done() and self._count_reloads() == before:
            await asyncio.wait([self.reloading], timeout=0.1)
        if self.reloading.done():
            self.reloading.result()

    async def reset(self, token: int, timeout: float) -> None:
        """Returns only if `fences reset` has reported success for the first listener's resource."""
        await self._fences("reset", str(token), "--reason", "chaos", "--yes", "--timeout", f"{timeout}s")

    async def mark(self) -> int:
        """Of the first listener's resource."""
        return int(json.loads(await self._fences("show", "--json"))["fences"][0]["mark"])

    async def _fences(self, command: str, *words: str) -> str:
        address = "http://{}:{}".format(*self._admin)
        return await call([self.command[0], "fences", command, "--admin", address, str(self.config.first), *words])

    def _count_reloads(self) -> int:
        return self.log.read_text(errors="replace").count(RELOADED)

    async def _is_ready(self) -> bool:
        with suppress(OSError):
            reader, writer = await asyncio.open_connection(*self._admin)
            with closing(writer):
                writer.write(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                async with asyncio.timeout(RECOVERY_BOUND):
                    return b" 200 " in await reader.readline()
        return False

    def _write(self, config: Config) -> None:
        self.config = config
        listeners = [("first", self.first, config.first), ("second", self.second, config.second)]
        keys = {
            "store": self._marks,
            "listeners": [self._listener(name, port, resource) for name, (_, port), resource in listeners if resource],
            "admin": {"bind": "{}:{}".format(*self._admin)},
            "drain_delay": "0s",
            "shutdown_timeout": "1s",
        }
        self._file.write_text(json.dumps(keys))

    def _listener(self, name: str, port: int, resource: str | Json) -> Json:
        store, config = self._store, self.config
        upstream = {"url": f"{store.scheme}://{config.host}:{self._store_port}", "settle_after": config.settle_after}
        upstream |= store.response_timeout(config.response_timeout) | (store.gate_user if config.has_user else {})
        rule = store.rule_for(config.work, config.scope) | {"resource": resource}
        return {
            "name": name,
            "protocol": store.name,
            "bind": f"127.0.0.1:{port}",
            "upstream": upstream | ({"proof": config.proof} if store.gives_proof else {}),
            "rules": [rule | ({"match": config.match} if config.match else {})],
        }
