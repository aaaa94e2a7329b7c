"""Writers that take no lock from the journal, and their load: work without a lock, and work under `mode: observe`."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass, field
from random import Random

from holders import TIMEOUT
from journal import Journal, attempt
from records import Outcome, Request, Work
from stores.store import NO_TOKEN, SESSION, Address, Client, Store
from world import World

# What happens in the middle of a write: before its commit, or before the end of its body.
Midway = Callable[[], Awaitable[None]]


@dataclass
class Writer:
    """One connection. It connects again after each error."""

    journal: Journal
    store: Store
    work: Work
    gate: str
    address: Address
    token: int = NO_TOKEN
    scope: str = SESSION
    _client: Client | None = field(default=None, init=False)

    def prepare(self) -> Request:
        number, data = len(self.journal.requests) + 1, self.store.data[self.work]
        write = Request(number, self.store.name, self.gate, (data,), self.token, True, time.time(), work=self.work)
        self.journal.requests[number] = write
        return write

    async def send(self, write: Request, midway: Midway | None = None, timeout: float = TIMEOUT) -> bool:
        """True if the write is acknowledged."""
        await attempt(write, self._exchange(write, midway), timeout)
        if write.outcome is not Outcome.DONE:
            self.close()
        return write.outcome is Outcome.DONE

    async def connect(self) -> Client:
        if not self._client:
            self._client = self.store.client_at(self.address, self.store.data[self.work], self.token, self.scope)
            await self._client.open()
        return self._client

    def close(self) -> None:
        if self._client:
            self._client.close()
        self._client = None

    async def _exchange(self, write: Request, midway: Midway | None) -> None:
        client = await self.connect()
        client.rest = lambda pause: midway() if midway and pause else asyncio.sleep(0)
        await client.write(write.id, pause=1 if midway else 0)


async def hesitate() -> None:
    await asyncio.sleep(0.2)


async def work(world: World, journal: Journal, seed: int) -> None:
    """Runs until it is cancelled."""
    async with asyncio.TaskGroup() as tasks:
        for store in world.stores:
            for kind in (Work.UNLOCKED, Work.OBSERVED):
                tasks.create_task(_write(world, journal, store, kind, Random(f"{seed} {store.data[kind]}")))


async def _write(world: World, journal: Journal, store: Store, kind: Work, random: Random) -> None:
    while True:
        gate = random.choice(world.balancer.offered())
        # Observed tokens are missing, stale or new.
        token = random.choice((NO_TOKEN, 1, len(journal.requests))) if kind is Work.OBSERVED else NO_TOKEN
        writer = Writer(journal, store, kind, gate.name, store.address_for(kind, gate), token, store.scope_for(kind))
        with closing(writer):
            for _ in range(random.randint(1, 20)):
                await writer.send(writer.prepare(), random.choice((None, None, hesitate)))
                await asyncio.sleep(random.uniform(0, 0.6))
