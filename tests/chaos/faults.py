"""The faults, one method for each. `schedule` says when they come."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from random import Random
from signal import SIGCONT, SIGHUP, SIGKILL, SIGSTOP, SIGTERM, Signals

import admin
from etcd import Member
from journal import Journal
from long_statements import blocked, take_over
from network import Host, Way
from process import Daemon, Failure, insist
from setting import (
    DELAY_MAX,
    ETCD_ANSWER_MAX,
    KILL_GRACE,
    LOGS,
    OWNER_TTL,
    RESPONSE_TIMEOUT_MAX,
    SETTLE_AFTER,
    WRITTEN_OFF,
)
from stores.postgres import Postgres
from stores.sql import SqlStore
from stores.store import Store
from world import World

CHANGED = "gate reloaded with other keys, names and addresses"


class Fault:
    """One fault. It has random numbers of its own, so its course doesn't change the faults after it."""

    def __init__(self, world: World, journal: Journal, over: asyncio.Event, seed: float) -> None:
        self.world = world
        self.journal = journal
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
        """It is frozen at any moment, and may die of it."""
        gate = self.gate
        async with gate.turn:
            await self.world.revive(gate)
            await gate.suspend()
            with self._shunned():
                await self._last("gate frozen", gate.name)
            gate.tell(SIGCONT)
            if await gate.ends_within(KILL_GRACE) and gate.may_have_died_by_timer:
                self._note("frozen gate killed by its timer", gate.name)
                await gate.start()

    async def reload_gate(self) -> None:
        async with self.gate.turn:
            self.gate.tell(SIGHUP)
            self._note("gate reloaded", self.gate.name)

    async def change_gate(self) -> None:
        async with self.gate.turn:
            self.gate.change_file()
            await admin.reload(self.gate.host)
            self._note(CHANGED, self.gate.name)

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

    async def cut_gates_from_etcd(self) -> None:
        """They lose it together, for longer than their leases last, and get it back one after the other."""
        self.length = self.random.uniform(OWNER_TTL + 1, WRITTEN_OFF)
        gates = self.random.sample(self.world.gates, self.random.choice((2, 2, 3)))
        lengths = [self.length + index * self.random.uniform(0.5, 2) for index in range(len(gates))]
        targets = ", ".join(f"{gate.name} for {length:.1f} s" for gate, length in zip(gates, lengths))
        self._note("several gates cut off from etcd", targets)

        async def cut(gate: Host, length: float) -> None:
            members = [member.host for member in self.world.etcd.members]
            async with self.world.network.cut([way for own in members for way in ((gate, own), (own, gate))]):
                await self._wait(length)

        await asyncio.gather(*(cut(gate.host, length) for gate, length in zip(gates, lengths)))

    async def delay_etcd(self) -> None:
        seconds = self.random.uniform(0.02, 0.4) * ETCD_ANSWER_MAX
        await self._delay("network to etcd delayed", self.world.etcd.members, self._some_gates(), seconds)

    async def delay_stores(self) -> None:
        seconds = self.random.uniform(0.01, 0.1) * DELAY_MAX
        await self._delay("network to the stores delayed", self.world.stores, self._some_gates(), seconds)

    async def slow_member(self) -> None:
        """Slower than a gate may expect, but the other two are quick."""
        seconds = self.random.uniform(0.6, 2) * ETCD_ANSWER_MAX
        await self._delay("member of etcd slow", [await self._member()], self.world.balancer.gates, seconds)

    async def stop_store(self, store: Store) -> None:
        await self._restart(store, "stopped", store.stop)

    async def kill_store(self, store: Store) -> None:
        await self._restart(store, "killed", store.kill)

    async def restart_stores(self) -> None:
        ends = [self.random.choice((self.stop_store, self.kill_store))(store) for store in self.world.stores]
        # No restart may still be under way when this fails.
        for error in filter(None, await asyncio.gather(*ends, return_exceptions=True)):
            raise error

    async def restart_under_old_session(self) -> None:
        """A new holder sees an old session alive, and leaves. Then the session ends with its server, unseen."""
        store = next((store for store in self.world.stores if isinstance(store, Postgres)), None)
        if not store or self.world.active != "all":
            raise Failure("it needs PostgreSQL, and active: all")
        other = self.random.choice([gate for gate in self.world.gates if gate is not self.gate])
        # The statement must not be refused because of the faults before.
        await take_over(self.journal, store, [self.gate.host], self.over, 2 * WRITTEN_OFF)
        async with blocked(self.journal, store, self.gate.host, self.over) as has_arrived:
            if not has_arrived:
                raise Failure("no statement has reached the database")
            self._note("old session that can't be ended", f"of {self.gate.name}, with a new holder at {other.name}")
            try:
                await store.freeze_blocked()
                await take_over(self.journal, store, [other.host], self.over, RESPONSE_TIMEOUT_MAX + 4 * SETTLE_AFTER)
                await self._wait(SETTLE_AFTER)
            finally:
                # A frozen session would make new holders wait with good reason.
                await self.kill_store(store)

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
        await self._freeze_members("member of etcd frozen", [await self._member()])

    async def freeze_etcd(self) -> None:
        self.length = self.random.uniform(OWNER_TTL, WRITTEN_OFF)
        await self._freeze_members("all members of etcd frozen", self.world.etcd.members)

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

    async def under_long_statements(self, step: Step) -> None:
        """Another fault, while a statement of this gate waits in each database. New holders come during it or later."""
        self.length = self.random.uniform(WRITTEN_OFF - 3, WRITTEN_OFF)
        delay = self.random.choice((self.random.uniform(0, self.length), *[self.length + 3 * SETTLE_AFTER] * 2))
        others = [gate.host for gate in self.random.sample(self.world.gates, 3) if gate is not self.gate]
        async with AsyncExitStack() as locks:
            stores = [
                store
                for store in self.world.stores
                if isinstance(store, SqlStore)
                and await locks.enter_async_context(blocked(self.journal, store, self.gate.host, self.over))
            ]
            if not stores:
                raise Failure("no statement has reached a database")
            self._note("statements that outlast settle_after", f"{self.gate.name}, with {step.__name__}")
            fault = asyncio.ensure_future(step(self))
            await self._wait(delay)
            await asyncio.gather(*(take_over(self.journal, store, others, self.over, 4 * WRITTEN_OFF) for store in stores))
            await fault

    async def fill_etcd(self) -> None:
        self.length = min(self.length, 6)
        try:
            if await insist(lambda: self.world.etcd.fill(self.over)):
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
        await self.world.stop(gate, signal)
        self._treat("calm")
        await self._wait(self.length)
        await gate.start()

    async def _end_members(self, kind: str, signal: Signals, members: list[Member]) -> None:
        async with _turns(members):
            self._note(kind, f"{_names(members)} for {self.length:.1f} s")
            await asyncio.gather(*(member.end(signal) for member in members))
            await self._wait(self.length)
            for member in members:
                await member.start()

    async def _freeze_members(self, kind: str, members: list[Member]) -> None:
        async with _turns(members):
            for member in members:
                member.tell(SIGSTOP)
            await self._last(kind, _names(members))
            for member in members:
                member.tell(SIGCONT)

    async def _restart(self, store: Store, how: str, end: Callable[[], Awaitable[None]]) -> None:
        await end()
        self._note(f"{store.name} {how}", f"for {self.length / 3:.1f} s")
        await self._wait(self.length / 3)
        await store.server.start()
        # A server that is still starting may ignore the next signal.
        await insist(store.ping)

    async def _delay(self, kind: str, servers: list[Member] | list[Store], gates: list[Host], seconds: float) -> None:
        self.length = self.random.uniform(WRITTEN_OFF / 2, 2 * WRITTEN_OFF)
        ways = [(server, gate) for server in servers for gate in gates]
        for server, gate in ways:
            server.delay(gate, seconds)
        await self._last(kind, f"{seconds:.2f} s each way, between {_names(gates)} and {_names(servers)}")
        for server, gate in ways:
            server.delay(gate, 0)

    def _some_gates(self) -> list[Host]:
        return self.random.choice(([self.gate.host], self.world.balancer.gates))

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


@asynccontextmanager
async def _turns(daemons: Iterable[Daemon]) -> AsyncIterator[None]:
    """Always in the same order, so that two faults can't wait for each other."""
    async with AsyncExitStack() as turns:
        for daemon in sorted(daemons, key=lambda daemon: daemon.name):
            await turns.enter_async_context(daemon.turn)
        yield


def _names(parts: Iterable[Host | Daemon | Store]) -> str:
    return ", ".join(part.name for part in parts)


async def wait(over: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(over.wait(), seconds)


def log(text: str) -> None:
    now = time.time()
    with (LOGS / "faults.log").open("a") as file:
        print(f"{now:.3f}", time.strftime("%H:%M:%S", time.gmtime(now)), text, file=file)
