"""The load of a lock for each order: many short-lived resources with `scope: transaction` and `forget_after`.

A resource gets a few holders, each at any gate: at once, after a second, or after its mark may be forgotten.
Some holders are paused, inside their transaction or before the next one, and go on with their old tokens.
"""

import asyncio
import itertools
from collections import defaultdict
from contextlib import closing, nullcontext
from functools import partial
from random import Random

import admin
from balancer import after
from holders import SHORT_TIMEOUT
from journal import Holder, Journal, Line
from network import Host
from process import insist
from records import Outcome, Request
from setting import FORGOTTEN
from stores.store import Client, Store
from world import World

# For each family: the new resources in a second, and how many may have holders at one time.
RATE = 2
ALIVE_MAX = 40
# For each store and gate, without paused holders. On a slow machine, more requests would only time out.
IN_FLIGHT_MAX = 4

Pool = dict[Host, list[Client]]


class PooledLine(Line):
    """Takes an idle connection for each request, so one session serves many resources and tokens."""

    def __init__(self, journal: Journal, holder: Holder, gate: Host, pool: Pool) -> None:
        super().__init__(journal, holder, gate)
        self._pool = pool

    async def _exchange(self, request: Request, pause: float) -> None:
        idle = self._pool[self.gate]
        if idle:
            self._client = idle.pop()
            self._client.resources, self._client.token = self.holder.resources, self.holder.token
        await super()._exchange(request, pause)
        assert self._client
        idle.append(self._client)
        self._client = None


class ShortLocks:
    def __init__(self, world: World, journal: Journal, seed: int) -> None:
        self.world = world
        self.journal = journal
        self.seed = seed
        self._pools: dict[Store, Pool] = {store: defaultdict(list) for store in world.stores if store.has_pool}
        ways = itertools.product(world.stores, world.balancer.gates)
        self._in_flight = {way: asyncio.Semaphore(IN_FLIGHT_MAX) for way in ways}
        self._tasks = asyncio.TaskGroup()

    async def work(self) -> None:
        """Runs until it is cancelled."""
        try:
            async with self._tasks:
                self._begin()
        finally:
            for pool in self._pools.values():
                for client in itertools.chain(*pool.values()):
                    client.close()

    def _begin(self) -> None:
        for gate in self.world.gates:
            self._tasks.create_task(admin.count_forgotten(self.journal, gate))
        for store in self.world.stores:
            for family in store.families:
                self._tasks.create_task(self._create(store, family))
            if store.lowered:
                self._tasks.create_task(self._reset_floor(store.lowered))

    async def _create(self, store: Store, family: str) -> None:
        random, room = Random(f"{self.seed} {family}"), asyncio.Semaphore(ALIVE_MAX)
        for number in itertools.count(len(store.short_lived)):
            await room.acquire()
            resource = f"{family}order{number}"
            await insist(partial(store.add, resource))
            # The checker knows either kind of reset for a resource, not both.
            resets = family != store.lowered and random.random() < 0.15
            life = self._live(store, resource, resets, Random(random.random()))
            self._tasks.create_task(life).add_done_callback(lambda _: room.release())
            await asyncio.sleep(random.expovariate(RATE))

    async def _live(self, store: Store, resource: str, resets: bool, random: Random) -> None:
        holders: list[Holder] = []
        async with asyncio.TaskGroup() as tasks:
            for _ in range(random.randint(2, 5)):
                holders.append(self.journal.grant(store, (resource,)))
                pause = random.choice((0.1, 2, FORGOTTEN)) if random.random() < 0.15 else 0
                turn = tasks.create_task(self._hold(holders[-1], Random(random.random()), pause))
                # A lease can end while the holder's transaction is open, or its commit is on the way.
                await asyncio.wait([turn], timeout=0.05 if pause or random.random() < 0.3 else None)
                if random.random() < 0.4:
                    tasks.create_task(self._wake(holders[-1], Random(random.random())))
                if resets and len(holders) > 1 and random.random() < 0.6:
                    resets = False
                    await self._reset_mark(holders, random)
                await asyncio.sleep(_rest(random))

    async def _hold(self, holder: Holder, random: Random, pause: float = 0) -> None:
        """One write, sometimes after a read. After an error, the holder tries the next gate."""
        with closing(self._line(holder, self._gate(random))) as line:
            if random.random() < 0.3:
                await self._send(line, reads=True)
            for _ in self.world.gates:
                if (await self._send(line, pause=pause)).outcome in (Outcome.DONE, Outcome.STALE):
                    return
                line.move(after(line.gate, self.world.balancer.offered()))
                await asyncio.sleep(0.1)

    async def _wake(self, holder: Holder, random: Random) -> None:
        """The holder knows nothing of its successors. It also comes to gates that the balancer avoids."""
        for _ in range(2):
            await asyncio.sleep(_rest(random) + _rest(random))
            with closing(self._line(holder, random.choice(self.world.gates).host)) as line:
                await self._send(line)

    async def _reset_mark(self, holders: list[Holder], random: Random) -> None:
        """Sets the mark to an earlier holder's token, or above all. Then each holder tries again, and the first twice."""
        first = holders[0]
        token = random.choice([*(holder.token for holder in holders[:-1]), holders[-1].token + 1])
        await admin.reset_mark(self.journal, self._gate(random), first.resources[0], token)
        for holder in (*holders, first):
            await self._hold(holder, random)

    async def _reset_floor(self, family: str) -> None:
        random = Random(f"{self.seed} floor")
        while True:
            await asyncio.sleep(random.uniform(0, 2 * FORGOTTEN))
            await admin.reset_floor(self.journal, self._gate(random), family, 0)

    async def _send(self, line: Line, reads: bool = False, pause: float = 0) -> Request:
        async with nullcontext() if pause else self._in_flight[line.holder.store, line.gate]:
            return await line.send(SHORT_TIMEOUT, reads, pause)

    def _gate(self, random: Random) -> Host:
        return random.choice(self.world.balancer.offered())

    def _line(self, holder: Holder, gate: Host) -> Line:
        if holder.store.has_pool:
            return PooledLine(self.journal, holder, gate, self._pools[holder.store])
        return Line(self.journal, holder, gate)


def _rest(random: Random) -> float:
    """Some rests end just when a gate leaves the resource, or forgets its mark."""
    return random.choice((0, 0, 0, random.uniform(0, 0.2), 1, 1, random.uniform(0, FORGOTTEN), FORGOTTEN))
