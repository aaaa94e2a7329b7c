"""The calm period after the last fault: each gate must serve a new holder of each resource.

No other holder is at work, and each gate gets a token of its own. Otherwise one gate could end another one's wait.
"""

import asyncio
import math
import time
from collections import deque
from contextlib import closing
from random import Random

import health
from balancer import after
from checker import longest_quiet
from faults import log
from holders import TIMEOUT
from journal import Holder, Journal, Line
from network import Host
from records import Calm, Hiccup, Outcome, Recovery, Request, family_of
from setting import PATIENCE, RECOVERY_BOUND, WRITTEN_OFF
from stores.store import SHARED, Store
from world import World

# How many short-lived resources are tried at one time, and how many while the machine is too busy for that.
AT_ONCE = 16
AT_ONCE_IF_BUSY = 4


class Probes:
    def __init__(self, world: World, journal: Journal, seed: int) -> None:
        self.world = world
        self.journal = journal
        self.random = Random(f"{seed} probes")
        self._hiccups: list[Hiccup] = []
        self._probed: set[str] = set()

    async def start(self) -> list[Recovery]:
        """Before the first fault, and without a bound."""
        self._hiccups = [Hiccup(0, math.inf)]
        return await asyncio.gather(*(self._probe(store.steady, [store]) for store in self.world.stores))

    async def calm(self, last_fault: str) -> Calm:
        """The gates must be running, and the servers must have answered."""
        stores = self.world.stores
        lasting = [(name, [store]) for store in stores for name in (*store.resources, *store.slow) if name != SHARED]
        async with health.watch(self.world) as self._hiccups, asyncio.TaskGroup() as tasks:
            probes = [tasks.create_task(self._probe(*resource)) for resource in (*lasting, (SHARED, stores))]
            untried = deque(self._short_lived())
            turns = [tasks.create_task(self._probe_in_turn(untried, number)) for number in range(AT_ONCE)]
        recoveries = [probe.result() for probe in probes] + [own for turn in turns for own in turn.result()]
        calm = Calm(last_fault, recoveries, self._hiccups)
        log(f"calm: {len(recoveries)} resources, and the longest wait is that of {calm.longest()}")
        return calm

    def _short_lived(self) -> list[tuple[str, Store]]:
        """Those since the last calm period. Those with an unserved holder come first, and then the latest."""
        new = [(name, store) for store in self.world.stores for name in store.short_lived if name not in self._probed]
        self._probed.update(name for name, _ in new)
        locks = self.journal.locks
        return sorted(new, key=lambda own: (not locks[own[0]].waiting, -locks[own[0]].served_at))

    async def _probe_in_turn(self, untried: deque[tuple[str, Store]], number: int) -> list[Recovery]:
        """All turns end when a holder gives up, because hundreds of such waits would take hours."""
        recoveries = []
        while untried:
            if number >= AT_ONCE_IF_BUSY and self._is_busy():
                await asyncio.sleep(1)
                continue
            resource, store = untried.popleft()
            recoveries.append(await self._probe(resource, [store]))
            if not recoveries[-1].is_served:
                untried.clear()
        return recoveries

    def _is_busy(self) -> bool:
        return bool(self._hiccups) and time.time() < self._hiccups[-1].ended + WRITTEN_OFF

    async def _probe(self, resource: str, stores: list[Store]) -> Recovery:
        """One holder after the other, until one isn't served."""
        gates = self.world.balancer.gates
        groups = [[gate] for gate in gates] if self.world.active == "all" else [gates]
        ways = [(store, group) for store in stores for group in groups]
        self.random.shuffle(ways)
        # The latest holder's gate may know what the others wait for, so it comes last.
        ways.sort(key=lambda way: self.journal.locks[resource].gate in way[1])
        # The holder that has kept its lock through the faults comes before the new ones.
        newest = self.journal.locks[resource].newest
        present = [newest] if newest and resource == stores[0].steady else []
        began, requests = time.time(), []
        for holder in (*present, None):
            for store, group in ways:
                requests += await self._get_through(holder or self.journal.grant(store, (resource,)), group, began)
                if requests[-1].outcome is not Outcome.DONE:
                    return Recovery(resource, began, requests)
        return Recovery(resource, began, requests)

    async def _get_through(self, holder: Holder, gates: list[Host], began: float) -> list[Request]:
        with closing(Line(self.journal, holder, gates[0])) as line:
            requests = [await line.send(TIMEOUT)]
            while requests[-1].outcome is not Outcome.DONE and not self._gives_up(began):
                if requests[-1].outcome is Outcome.STALE and family_of(holder.resources[0]):
                    # The floor has passed its token while it waited.
                    line.holder = self.journal.grant(holder.store, holder.resources)
                line.move(after(line.gate, gates))
                await asyncio.sleep(0.2)
                requests.append(await line.send(TIMEOUT))
        return requests

    def _gives_up(self, began: float) -> bool:
        """It goes on beyond the bound, so that a long wait can be told from one that doesn't end."""
        now = time.time()
        return now > began + PATIENCE or longest_quiet(began, now, self._hiccups) > 2 * RECOVERY_BOUND
