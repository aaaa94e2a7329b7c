"""Episodes aim one fault or one change of the configuration at one write, which chance would seldom hit.

They use the stores and the etcd of the three gates. Each has gates of its own, always of the present build.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random

from faults import log
from held_jobs import Jobs
from journal import Journal
from process import Failure, insist
from records import Work
from schedule import shuffled
from stores.store import Store
from world import World

from episodes import batches, changes, outages, resets
from episodes.stage import Stage


@dataclass(frozen=True)
class Episode:
    name: str
    play: Callable[[Stage], Awaitable[None]]
    # Where each run plays it, if the run has that store.
    first_store: str
    needs_proof: bool = False
    # If it can't be played at all stores, the others at which it can.
    only_also_at: tuple[str, ...] | None = None

    def stores_among(self, stores: list[Store]) -> list[Store]:
        able = [store for store in stores if store.gives_proof or not self.needs_proof]
        if self.only_also_at is not None:
            able = [store for store in able if store.name in (self.first_store, *self.only_also_at)]
        return sorted(able, key=lambda store: store.name != self.first_store)


RESET_TWICE = Episode("reset given up, and another ordered", resets.reset_twice, "http", only_also_at=("redis",))
KINDS = [
    Episode("lost answer without a lock", partial(outages.lose_answer, Work.UNLOCKED), "postgres"),
    Episode("lost answer under mode: observe", partial(outages.lose_answer, Work.OBSERVED), "mysql"),
    Episode("outage under --strict", partial(outages.disturb_job, is_exact=False), "http"),
    Episode("outage under --strict --exact", partial(outages.disturb_job, is_exact=True), "postgres"),
    Episode("settle_after raised", changes.raise_settle_after, "tcp"),
    Episode("proof turned off", changes.turn_proof_off, "mysql", needs_proof=True),
    Episode("address spelt differently", changes.respell_address, "redis"),
    Episode("resource renamed", changes.rename, "tcp"),
    Episode("resources merged", changes.merge, "redis"),
    Episode("listener removed and brought back", changes.bring_listener_back, "http"),
    Episode("Redis paused under an old holder's work", batches.pause_redis, "redis", only_also_at=()),
    Episode("slow batch cut off", batches.cut_slow_batch, "mysql", only_also_at=("postgres",)),
    RESET_TWICE,
]


class Episodes:
    def __init__(self, world: World, journal: Journal, jobs: Jobs) -> None:
        self.world = world
        self.journal = journal
        self.jobs = jobs
        self._numbers = itertools.count(1)
        self._randoms = {store: Random(f"{world.options.seed} {store.name} episodes") for store in world.stores}
        self._kinds = {
            store: shuffled([kind for kind in KINDS if kind.stores_among([store])], random)
            for store, random in self._randoms.items()
        }

    async def play_missing(self, at_each_store: bool) -> None:
        """Plays the first form of each kind that has not run to its end. No fault may be under way."""
        missing = self._missing(at_each_store)

        async def play_at(store: Store) -> None:
            for kind in (kind for kind, own in missing if own is store):
                await insist(partial(self._play, kind, store, None))

        async with asyncio.TaskGroup() as tasks:
            for store in self.world.stores:
                tasks.create_task(play_at(store))

    async def work(self) -> None:
        """Plays all kinds at all stores, in random forms. Runs until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for store in self.world.stores:
                tasks.create_task(self._work_at(store))

    def _missing(self, at_each_store: bool) -> list[tuple[Episode, Store]]:
        count = None if at_each_store else 1
        needed = [(kind, store) for kind in KINDS for store in kind.stores_among(self.world.stores)[:count]]
        return [(kind, store) for kind, store in needed if not self.journal.episodes[kind.name, store.name]]

    async def _work_at(self, store: Store) -> None:
        random, task = self._randoms[store], asyncio.current_task()
        # An error in an episode's clean-up can swallow a cancellation.
        while task and not task.cancelling():
            await asyncio.sleep(0 if self.world.options.only_episodes else random.uniform(0, 4))
            # Other faults can spoil an episode.
            with suppress(Failure, OSError, EOFError):
                await self._play(next(self._kinds[store]), store, Random(random.random()))

    async def _play(self, kind: Episode, store: Store, random: Random | None) -> None:
        async with Stage(self.jobs, store, f"episode{next(self._numbers)}", random) as stage:
            stage.note(f"{kind.name} at {store.name}")
            try:
                await kind.play(stage)
            except (Failure, OSError, EOFError) as failure:
                log(f"left out {stage.story}: {failure!r}")
                raise
            self.journal.episodes[kind.name, store.name] += 1
            log(stage.story)
