"""When the faults come. Several tracks run side by side, each with one fault at a time.

The seed decides each track's faults, their targets and their lengths. It can't decide how the processes interleave.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial, update_wrapper
from random import Random

from faults import Fault, Step, log, wait
from journal import Journal
from process import Failure
from world import World

_GATES: list[Step] = [
    Fault.kill_gate,
    Fault.stop_gate,
    Fault.freeze_gate,
    Fault.cut_gate_from_etcd,
    Fault.cut_gate_from_stores,
    Fault.write_off_gate,
]
_ETCD: list[Step] = [
    Fault.kill_member,
    Fault.stop_member,
    Fault.kill_quorum,
    Fault.freeze_member,
    Fault.cut_member,
    Fault.fill_etcd,
    Fault.compact_etcd,
    Fault.compact_etcd,
    Fault.revoke_leases,
]
# Each with its longest rest between two faults. The second track makes faults of gates overlap now and then.
_TRACKS: list[tuple[list[Step], float]] = [
    (_GATES, 8),
    (_GATES, 40),
    (_ETCD, 12),
    ([Fault.delay_writes, Fault.lose_answers, Fault.lose_answers, Fault.reload_gate], 8),
]
_UNDER_LONG_STATEMENTS: list[Step] = [*_GATES, Fault.freeze_gate, Fault.split_etcd, Fault.split_etcd]
_SLOWNESS: list[Step] = [
    Fault.delay_etcd,
    Fault.delay_stores,
    Fault.slow_member,
    Fault.freeze_etcd,
    Fault.cut_gates_from_etcd,
]
# One of these comes alone before a calm period, because a further fault often ends a wait that would go on.
# With `None`, the tracks' faults are the last ones.
LAST_FAULTS: dict[str, Step | None] = {
    step.__name__: step
    for step in (
        Fault.kill_gate,
        Fault.kill_quorum,
        Fault.freeze_etcd,
        Fault.cut_gates_from_etcd,
        Fault.restart_stores,
        Fault.restart_under_old_session,
    )
} | {"overlapping_faults": None}


@dataclass(frozen=True)
class Track:
    steps: Iterator[Step]
    rest: float
    random: Random


class Schedule:
    def __init__(self, world: World, journal: Journal, seed: int, is_full: bool) -> None:
        """Only a full one has a slow network, restarts of stores, reloads of changed files, and last faults of its own."""
        self.world = world
        self.journal = journal
        # With one active gate, the record of sessions is incomplete, so `settle_after` must cover each statement.
        has_long = world.active == "all" and any(store.slow for store in world.stores)
        long = [_with(Fault.under_long_statements, step=step) for step in _UNDER_LONG_STATEMENTS if has_long]
        restarts = [_with(end, store=store) for store in world.stores for end in (Fault.stop_store, Fault.kill_store)]
        tracks = [*_TRACKS, (long, 15), *([(_SLOWNESS, 30), (restarts, 30), ([Fault.change_gate], 20)] if is_full else [])]
        randoms = [Random(f"{seed} {number}") for number in range(len(tracks))]
        self._tracks = [Track(shuffled(steps, own), rest, own) for (steps, rest), own in zip(tracks, randoms) if steps]
        self._random = Random(f"{seed} last")
        self.last_faults = shuffled(list(LAST_FAULTS) if is_full else ["overlapping_faults"], self._random)

    async def inflict(self, seconds: float, last_fault: str) -> None:
        """Returns when all faults are lifted."""
        over = asyncio.Event()
        asyncio.get_running_loop().call_later(seconds, over.set)
        async with asyncio.TaskGroup() as tasks:
            for track in self._tracks:
                # A short run has shorter rests.
                tasks.create_task(self._follow(track, over, min(1, seconds / 60)))
        if step := LAST_FAULTS[last_fault]:
            await self._take(step, asyncio.Event(), self._random)

    async def _follow(self, track: Track, over: asyncio.Event, pace: float) -> None:
        while True:
            await wait(over, track.random.uniform(0, track.rest * pace))
            if over.is_set():
                return
            await self._take(next(track.steps), over, track.random)

    async def _take(self, step: Step, over: asyncio.Event, random: Random) -> None:
        try:
            await step(Fault(self.world, self.journal, over, random.random()))
        except (Failure, OSError, EOFError) as failure:
            log(f"left out {step.__name__}: {failure!r}")


def _with(method: Callable[..., Awaitable[None]], **arguments: object) -> Step:
    return update_wrapper(partial(method, **arguments), method)


def shuffled[T](kinds: list[T], random: Random) -> Iterator[T]:
    """Each kind comes once before any comes again."""
    while True:
        yield from random.sample(kinds, len(kinds))
