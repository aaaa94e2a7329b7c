"""The parts of one episode: its gates, the tap between them and the store, its writers, and its choices."""

import asyncio
import shutil
import time
from contextlib import AsyncExitStack, closing, suppress
from random import Random
from signal import SIGKILL
from typing import TypeVar

from checker import Finding, Kind
from gates import marks_in
from held_jobs import Jobs
from process import Failure
from records import Request, Work
from setting import DATA, EPISODES_PREFIX, PATIENCE, WRITTEN_OFF
from stores.store import SERVER_PORT, TRANSACTION, Address, Json, Store
from tap import Catch, Fate, Tap
from writers import Midway, Writer

from episodes.gate import Config, Gate

T = TypeVar("T")


class Stage(AsyncExitStack):
    def __init__(self, jobs: Jobs, store: Store, name: str, random: Random | None) -> None:
        """Without random numbers, each choice is the first one."""
        super().__init__()
        self.jobs = jobs
        self.world = jobs.world
        self.journal = jobs.journal
        self.store = store
        self.name = self.story = name
        self.tap = Tap((store.host.address, SERVER_PORT))
        self.gates: list[Gate] = []
        self._random = random

    def note(self, text: str) -> None:
        self.story += f", {text}"

    def choose(self, what: str, *choices: T) -> T:
        choice = self._random.choice(choices) if self._random else choices[0]
        self.note(f"{what}: {getattr(choice, 'name', choice)}")
        return choice

    def config(self, work: Work, *scopes: str) -> Config:
        """With one of these scopes, or of all that the store has."""
        scope = self.choose("scope", *(scopes or reversed(self.store.scopes)))
        has_user = bool(self.store.gate_user) and self.choose("own user", True, False)
        return Config(work, scope, has_user=has_user)

    async def start(self, config: Config, count: int = 1) -> Gate:
        """One gate has its marks in a folder, and several have them in etcd. Returns the first."""
        await self.enter_async_context(self.tap)
        marks = self._folder() if count == 1 else self._prefix()
        for letter in "ab"[:count]:
            self.gates.append(Gate(self.name + letter, self.world.program, marks, self.store, self.tap.port))
            self.push_async_callback(self._remove, self.gates[-1])
            await self.gates[-1].serve(config)
        return self.gates[0]

    def writer(self, gate: Gate, address: Address, token: int) -> Writer:
        writer = Writer(self.journal, self.store, gate.config.work, gate.name, address, token, gate.config.scope)
        return self.enter_context(closing(writer))

    async def get_through(self, writer: Writer) -> Request:
        deadline = time.monotonic() + WRITTEN_OFF
        while not await writer.send(write := writer.prepare(), timeout=WRITTEN_OFF):
            if time.monotonic() > deadline:
                raise Failure(f"{write}: {write.detail}")
            await asyncio.sleep(0.3)
        return write

    async def catch(self, writer: Writer, fate: Fate, midway: Midway | None = None) -> tuple[Catch, asyncio.Task[bool]]:
        """Begins a write, and returns when the tap has it. The task ends with the client's answer."""
        is_transaction = midway is not None or (writer.scope == TRANSACTION and bool(writer.token))
        # The gate may have ended the open session.
        for _ in range(2):
            write = writer.prepare()
            catch = self.tap.catch = Catch(write.id, is_transaction and self.store.scheme != "http", fate)
            sending = asyncio.create_task(writer.send(write, midway, PATIENCE))
            self.callback(sending.cancel)
            caught = asyncio.create_task(catch.caught.wait())
            self.callback(caught.cancel)
            await asyncio.wait([sending, caught], timeout=WRITTEN_OFF, return_when=asyncio.FIRST_COMPLETED)
            if catch.caught.is_set():
                return catch, sending
            if not sending.done():
                break
        raise Failure(f"{write} has not passed the gate: {write.detail}")

    def _folder(self) -> Json:
        self.callback(shutil.rmtree, DATA / self.name, ignore_errors=True)
        return {"path": str(DATA / self.name)}

    def _prefix(self) -> Json:
        etcd, prefix = self.world.etcd, f"{EPISODES_PREFIX}{self.name}/"

        async def delete() -> None:
            with suppress(Failure):
                await etcd.delete(prefix)

        self.push_async_callback(delete)
        return marks_in(etcd, [member.url for member in etcd.members], prefix, "all")

    async def _remove(self, gate: Gate) -> None:
        if hasattr(gate, "process"):
            await gate.end(SIGKILL)
            self.world.findings += [Finding(Kind.CRASH, f"{gate.name}: {line}") for line in gate.panics()]
