"""The faults. Several tracks run side by side, each with one fault at a time.

The seed decides each track's faults, their targets and their lengths. It can't decide how the processes interleave.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext, suppress
from random import Random
from signal import SIGCONT, SIGHUP, SIGKILL, SIGSTOP, SIGTERM, Signals

from checker import Finding, Kind
from etcd import Member
from journal import Journal
from long_statements import blocked, take_over
from network import Host, Way
from process import Failure, insist
from setting import DELAY_MAX, LOGS, PATIENCE, SETTLE_AFTER, WRITTEN_OFF
from stores.sql import SqlStore
from world import World


class Fault:
    """One fault. It has random numbers of its own, so its course doesn't change the faults after it."""

    def __init__(self, world: World, over: asyncio.Event, seed: float) -> None:
        self.world = world
        self.over = over
        self.random = Random(seed)
        self.gate = self.random.choice(world.gates)
        # Too short for a lease to end, about as long as one, or long enough for the others to go on.
        self.length = self.random.uniform(*self.random.choice([(0.2, 2), (2, 7), (WRITTEN_OFF, WRITTEN_OFF + 4)]))

    async def kill_gate(self) -> None:
        async with self.gate.turn:
            # With writes under way, which then outlive their gate.
            self._treat("delay")
            await self._wait(DELAY_MAX / 2)
            await self._end_gate("gate killed", SIGKILL)

    async def stop_gate(self) -> None:
        async with self.gate.turn:
            self._treat(self.random.choice(("calm", "delay", "lose")))
            await self._wait(DELAY_MAX / 2)
            await self._end_gate("gate stopped", SIGTERM)

    async def freeze_gate(self) -> None:
        async with self.gate.turn:
            await self.world.revive(self.gate)
            await self.gate.freeze()
            with self._shunned():
                await self._last("gate frozen", self.gate.name)
            self.gate.tell(SIGCONT)

    async def reload_gate(self) -> None:
        async with self.gate.turn:
            self.gate.tell(SIGHUP)
            self._note("gate reloaded", self.gate.name)

    async def cut_gate_from_etcd(self) -> None:
        with self._shunned():
            await self._cut("gate cut off from etcd", self.gate.host, [member.host for member in self.world.etcd.members])

    async def cut_gate_from_stores(self) -> None:
        await self._cut("gate cut off from the stores", self.gate.host, [store.host for store in self.world.stores])

    async def write_off_gate(self) -> None:
        """The others take the gate for dead at once, and it can't hear of that."""
        self.length = self.random.uniform(WRITTEN_OFF - 3, WRITTEN_OFF)
        leases = await self.world.etcd.leases(self.gate.process.pid)
        with self._shunned():
            async with self.world.network.cut([(member.host, self.gate.host) for member in self.world.etcd.members]):
                await self.world.etcd.revoke(leases)
                self._treat(self.random.choice(("calm", "delay")))
                await self._last("gate cut off from etcd, and its lease revoked", self.gate.name)
                self._treat("calm")

    async def delay_writes(self) -> None:
        await self._relay("writes delayed", "delay")

    async def lose_answers(self) -> None:
        await self._relay("writes delayed, and their answers lost", "lose")

    async def kill_member(self) -> None:
        await self._end_members("member of etcd killed", SIGKILL, [await self._member()])

    async def stop_member(self) -> None:
        await self._end_members("member of etcd stopped", SIGTERM, [await self._member()])

    async def kill_quorum(self) -> None:
        self.length = min(self.length, 6)
        members = self.random.sample(self.world.etcd.members, self.random.choice((2, 3)))
        await self._end_members("most members of etcd killed", SIGKILL, members)

    async def freeze_member(self) -> None:
        member = await self._member()
        member.tell(SIGSTOP)
        await self._last("member of etcd frozen", member.name)
        member.tell(SIGCONT)

    async def cut_member(self) -> None:
        member = await self._member()
        others = [other.host for other in self.world.etcd.members if other is not member]
        await self._cut("member of etcd cut off from the others", member.host, others)

    async def split_etcd(self) -> None:
        """No lease ends without a leader, so the gates can stay members through this."""
        hosts = [member.host for member in self.world.etcd.members]
        # No other fault ends this gate until the new holders have come: they would learn of its sessions by that.
        async with self.gate.turn:
            async with self.world.network.cut([(one, other) for one in hosts for other in hosts if one != other]):
                await self._last("all members of etcd cut off from each other", "all members")
            await self._wait(4 * SETTLE_AFTER)

    async def under_long_statements(self, journal: Journal, step: "Step") -> None:
        """Another fault, while a statement of this gate waits in each database. New holders come during it or later."""
        # The old version can forget such a statement, also among gates of its own version.
        self.gate = self.random.choice([gate for gate in self.world.gates if not gate.changes_version])
        self.length = self.random.uniform(WRITTEN_OFF - 3, WRITTEN_OFF)
        delay = self.random.choice((self.random.uniform(0, self.length), *[self.length + 3 * SETTLE_AFTER] * 2))
        others = [gate.host for gate in self.random.sample(self.world.gates, 3) if gate is not self.gate]
        async with AsyncExitStack() as locks:
            stores = [
                store
                for store in self.world.stores
                if isinstance(store, SqlStore)
                and await locks.enter_async_context(blocked(journal, store, self.gate.host, self.over))
            ]
            if not stores:
                raise Failure("no statement has reached a database")
            self._note("statements that outlast settle_after", f"{self.gate.name}, with {step.__name__}")
            fault = asyncio.ensure_future(step(self))
            await self._wait(delay)
            await asyncio.gather(*(take_over(journal, store, others, self.over) for store in stores))
            await fault

    async def fill_etcd(self) -> None:
        self.length = min(self.length, 6)
        try:
            await insist(self.world.etcd.fill)
            await self._last("etcd filled and cured", "all members")
        finally:
            await insist(self.world.etcd.cure)

    async def compact_etcd(self) -> None:
        await self.world.etcd.compact()
        self._note("etcd compacted", "all members")

    async def revoke_leases(self) -> None:
        await self.world.etcd.revoke(await self.world.etcd.leases())
        self._note("all leases revoked", "all gates")

    def _shunned(self) -> AbstractContextManager[None]:
        return self.world.balancer.shun(self.gate.host) if self.random.random() < 0.8 else nullcontext()

    async def _member(self) -> Member:
        member = self.random.choice(self.world.etcd.members)
        return await self.world.etcd.leader() if self.random.random() < 0.5 else member

    async def _end_gate(self, kind: str, signal: Signals) -> None:
        gate = self.gate
        await self.world.revive(gate)
        self.length /= 2
        self._note(kind, f"{gate.name} for {self.length:.1f} s")
        if not await gate.end(signal):
            self.world.findings.append(Finding(Kind.STUCK, f"{gate.name} has not stopped within {PATIENCE} s"))
        self._treat("calm")
        await self._wait(self.length)
        await gate.start()

    async def _end_members(self, kind: str, signal: Signals, members: list[Member]) -> None:
        self._note(kind, f"{', '.join(member.name for member in members)} for {self.length:.1f} s")
        await asyncio.gather(*(member.end(signal) for member in members))
        await self._wait(self.length)
        for member in members:
            await member.start()

    async def _cut(self, kind: str, host: Host, others: list[Host]) -> None:
        out: list[Way] = [(host, other) for other in others]
        back: list[Way] = [(other, host) for other in others]
        ways, how = self.random.choice([(out + back, "both ways"), (out, "outwards"), (back, "inwards")])
        async with self.world.network.cut(ways):
            await self._last(kind if how == "both ways" else f"{kind}, in one direction", f"{host.name} {how}")

    async def _relay(self, kind: str, mode: str) -> None:
        self.length = self.random.uniform(0.5, 3)
        self._treat(mode)
        await self._last(kind, self.gate.name)
        self._treat("calm")

    def _treat(self, mode: str) -> None:
        for store in self.world.stores:
            store.treat(self.gate.host, mode)

    async def _last(self, kind: str, target: str) -> None:
        self._note(kind, f"{target} for {self.length:.1f} s")
        await self._wait(self.length)

    async def _wait(self, seconds: float) -> None:
        await wait(self.over, seconds)

    def _note(self, kind: str, target: str) -> None:
        self.world.faults[kind] += 1
        log(f"{kind}: {target}")


Step = Callable[[Fault], Awaitable[None]]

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
TRACKS: list[tuple[list[Step], float]] = [
    (_GATES, 8),
    (_GATES, 40),
    (_ETCD, 12),
    ([Fault.delay_writes, Fault.lose_answers, Fault.lose_answers, Fault.reload_gate], 8),
]
_UNDER_LONG_STATEMENTS: list[Step] = [*_GATES, Fault.freeze_gate, Fault.split_etcd, Fault.split_etcd]


async def inflict(world: World, journal: Journal, seed: int, seconds: float, over: asyncio.Event) -> None:
    """Returns when `over` is set and all faults are mended."""
    # A short run has shorter rests.
    pace = min(1, seconds / 60)
    # With one active gate, the record of sessions is incomplete, so `settle_after` must cover each statement.
    has_long = world.active == "all" and any(store.slow for store in world.stores)
    long = [([_under_long_statements(journal, step) for step in _UNDER_LONG_STATEMENTS], 15)] if has_long else []
    async with asyncio.TaskGroup() as tracks:
        for number, (steps, rest) in enumerate([*TRACKS, *long]):
            tracks.create_task(_track(world, over, Random(f"{seed} {number}"), steps, rest * pace))
    for gate in world.gates:
        await world.revive(gate)
    if await insist(world.etcd.is_full):
        await insist(world.etcd.cure)
    log("all faults are mended")


def _under_long_statements(journal: Journal, step: Step) -> Step:
    async def long_statements(fault: Fault) -> None:
        try:
            await fault.under_long_statements(journal, step)
        except (ConnectionError, EOFError) as error:
            raise Failure(f"a database has closed a direct connection: {error!r}") from error

    return long_statements


async def _track(world: World, over: asyncio.Event, random: Random, steps: list[Step], rest: float) -> None:
    while True:
        # Each kind comes once before any comes again.
        for step in random.sample(steps, len(steps)):
            await wait(over, random.uniform(0, rest))
            if over.is_set():
                return
            try:
                await step(Fault(world, over, random.random()))
            except Failure as failure:
                log(f"left out {step.__name__}: {failure}")


async def wait(over: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(over.wait(), seconds)


def log(text: str) -> None:
    now = time.time()
    with (LOGS / "faults.log").open("a") as file:
        print(f"{now:.3f}", time.strftime("%H:%M:%S", time.gmtime(now)), text, file=file)
