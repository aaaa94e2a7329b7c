"""The load: locks that pass from holder to holder, and holders that go on when they have lost their lock."""

import asyncio
import time
from contextlib import closing
from random import Random

from balancer import Balancer, after
from journal import Holder, Journal, Line
from network import Host
from records import Outcome
from setting import DRAIN_TIMEOUT, PATIENCE, WRITTEN_OFF
from stores.store import SHARED, Resources, Store

# A line that stays at its gate still waits for its answer when a frozen gate wakes up.
TIMEOUT = 2 * WRITTEN_OFF
# After this time, a line that can change its gate does so.
SHORT_TIMEOUT = DRAIN_TIMEOUT + 2


class Holders:
    def __init__(self, journal: Journal, stores: list[Store], balancer: Balancer, seed: int) -> None:
        self.journal = journal
        self.stores = stores
        self.balancer = balancer
        self.gates = balancer.gates
        self.seed = seed
        self._lines = asyncio.TaskGroup()

    async def work(self) -> None:
        """Runs until it is cancelled."""
        for store in self.stores:
            # The time before is no pause.
            self.journal.locks[store.steady].served_at = time.time()
        async with self._lines:
            self._lines.create_task(self._pass_on(SHARED, self.stores))
            for store in self.stores:
                for resource in (*store.busy, store.rare, *store.batched):
                    self._lines.create_task(self._pass_on(resource, [store]))
                # The last holder of the calm period keeps its lock.
                holder = self.journal.locks[store.steady].newest
                assert holder
                for gate in self.gates:
                    self._lines.create_task(self._keep(holder, gate))

    async def _pass_on(self, resource: str, stores: list[Store]) -> None:
        random = Random(f"{self.seed} {resource}")
        while True:
            store = random.choice(stores)
            holder = self.journal.grant(store, _locks_with(resource, store, random))
            gates = [gate for gate in random.sample(self.gates, len(self.gates)) if gate in self.balancer.offered()]
            for index, gate in enumerate(gates[: random.randint(1, len(self.gates))]):
                self._lines.create_task(self._hold(holder, gate, index == 0, Random(random.random())))
            term = random.uniform(4, 20) if resource == store.rare else random.uniform(0, 2)
            if await self._starts(resource, holder.token, random.choice((0.05, 2, PATIENCE, PATIENCE, PATIENCE))):
                await asyncio.sleep(term)

    async def _starts(self, resource: str, token: int, patience: float) -> bool:
        """Waits until this token or a higher one is served. If the patience ends first, several new holders compete."""
        deadline, lock = time.monotonic() + patience, self.journal.locks[resource]
        while lock.served < token:
            await asyncio.sleep(0.05)
            if self.journal.is_deserted(resource) or (time.monotonic() > deadline and len(lock.waiting) < 3):
                break
        return lock.served >= token

    async def _hold(self, holder: Holder, gate: Host, roams: bool, random: Random) -> None:
        """Works through one gate until that gate refuses. A line that roams goes to the next gate after an error."""
        can_read, is_first = len(holder.resources) == 1, True
        # Long enough for the gates to leave a resource, and to join it again.
        longest_rest = 12 if holder.store.rare in holder.resources else 0.4
        with closing(Line(self.journal, holder, gate)) as line:
            while True:
                pause = random.uniform(1, WRITTEN_OFF) if self.journal.is_served(holder) and random.random() < 0.02 else 0
                reads = can_read and random.random() < (0.7 if is_first else 0.1)
                request = await line.send(SHORT_TIMEOUT if roams else TIMEOUT, reads, pause)
                if request.outcome is Outcome.DONE:
                    is_first = False
                    await asyncio.sleep(random.uniform(0, longest_rest))
                elif request.outcome is Outcome.STALE or self.journal.is_replaced(holder):
                    if random.random() < 0.7:
                        return
                    # The holder was paused, and knows nothing of its successors.
                    await asyncio.sleep(random.uniform(0, 2 * WRITTEN_OFF))
                    line.move(random.choice(self.balancer.offered()))
                else:
                    if roams and "draining" not in request.detail:
                        line.move(after(line.gate, self.balancer.offered()))
                    await asyncio.sleep(0.1 if roams else 0.5)

    async def _keep(self, holder: Holder, gate: Host) -> None:
        """A holder that never loses its lock. Its gaps are the pauses of present holders."""
        with closing(Line(self.journal, holder, gate)) as line:
            while True:
                await line.send(SHORT_TIMEOUT)
                await asyncio.sleep(0.4)


def _locks_with(resource: str, store: Store, random: Random) -> Resources:
    """The resources of the next holder of this one."""
    chance = random.random()
    if resource in store.batched and chance < 0.4:
        batch = [resource, *random.sample([other for other in store.batched if other != resource], random.randint(1, 2))]
        return tuple(random.sample(batch, len(batch)))
    return store.busy if chance < 0.2 and resource in store.busy and store.busy in store.claims else (resource,)
