"""Holders that send a long pipeline, and successors that come in its middle. Each write in it is a request of its own."""

import asyncio
import time
from abc import ABC, abstractmethod
from contextlib import closing, suppress
from random import Random
from typing import ClassVar

from balancer import after
from holders import SHORT_TIMEOUT, TIMEOUT
from journal import Journal, Line, attempt
from network import Host
from process import Failure
from records import Error, Outcome, Pipeline, Request
from stores.mysql import Mysql, MysqlClient
from stores.redis import FILLER, PlainClient, Redis
from stores.store import Refusal, Store
from world import World

# The pause between two pipelines bounds the load, and the history that the checker has to read.
REST_MAX = 5
# A pipeline leaves its client in parts, so that it lasts about as long as a take-over.
PARTS = 10
SENDING_MAX = 0.6
# The replies to so many reads of FILLER are more than the sockets can hold.
LARGE_READS = 400
REFUSALS = (Outcome.STALE, Outcome.REFUSED)


async def work(world: World, journal: Journal, seed: int) -> None:
    """Runs until it is cancelled."""
    async with asyncio.TaskGroup() as tasks:
        for store in world.stores:
            if store.has_pipelines:
                tasks.create_task(Pipelines(world, journal, store, Random(f"{seed} {store.piped}")).work())


class Pipelines:
    def __init__(self, world: World, journal: Journal, store: Store, random: Random) -> None:
        self.world = world
        self.journal = journal
        self.store = store
        self.random = random

    async def work(self) -> None:
        while True:
            await asyncio.sleep(self.random.uniform(0, REST_MAX))
            gates = [gate.host for gate in self.world.gates]
            holder = self.journal.grant(self.store, (self.store.piped,))
            with closing(LINES[self.store.name](self.journal, holder, self.random.choice(gates))) as line:
                if await _get_in(line, gates, reads=False):
                    await self._play(line)

    async def _play(self, line: PipelineLine) -> None:
        random = self.random
        pipeline = line.prepare(random)
        seconds = random.uniform(0, SENDING_MAX)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(line.run(pipeline, seconds))
            if random.random() < 0.75:
                await asyncio.sleep(random.uniform(0, seconds))
                await self._take_over(pipeline, random.choice([line.gate, *self.world.balancer.offered()]))

    async def _take_over(self, pipeline: Pipeline, gate: Host) -> None:
        """In MariaDB, a write would wait for the old transaction's row lock. So only a read can show a late commit."""
        pipeline.successor_came = time.time()
        with closing(Line(self.journal, self.journal.grant(self.store, (self.store.piped,)), gate)) as line:
            if await _get_in(line, self.world.balancer.offered(), reads=self.random.random() < 0.7):
                await line.send(SHORT_TIMEOUT)


class PipelineLine(Line, ABC):
    """It must have been served, so that it has a connection."""

    writes_max: ClassVar[int]

    def prepare(self, random: Random) -> Pipeline:
        count = random.randint(200, random.choice((600, self.writes_max)))
        pipeline = Pipeline(self.holder.store.name, [self.note_request() for _ in range(count)])
        self.journal.pipelines.append(pipeline)
        return pipeline

    async def run(self, pipeline: Pipeline, seconds: float) -> None:
        """Sends for so long. What has no answer at the timeout stays unknown."""
        with suppress(OSError, EOFError, Failure, Refusal):
            async with asyncio.timeout(TIMEOUT):
                await self._converse(pipeline, seconds)
        pipeline.ended = time.time()
        for write in pipeline.writes:
            write.ended = write.ended or pipeline.ended

    async def _converse(self, pipeline: Pipeline, seconds: float) -> None:
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(self._send_all(pipeline, seconds))
            if pipeline.is_unread:
                await sending
                await asyncio.sleep(seconds)
            await self._read_all(pipeline)

    async def _send_all(self, pipeline: Pipeline, seconds: float) -> None:
        assert self._client and self._client.writer
        commands = self._commands(pipeline)
        for part in range(PARTS):
            if not self._client.writer.is_closing():
                self._client.send(b"".join(commands[len(commands) * part // PARTS : len(commands) * (part + 1) // PARTS]))
                await asyncio.sleep(seconds / PARTS)

    async def _read_all(self, pipeline: Pipeline) -> None:
        for place, write in enumerate(pipeline.writes):
            await attempt(write, self._answer(pipeline, place), TIMEOUT)
            pipeline.accepted += write.outcome is Outcome.DONE
            if write.error is Error.RESET:
                return

    @abstractmethod
    def _commands(self, pipeline: Pipeline) -> list[bytes]: ...

    @abstractmethod
    async def _answer(self, pipeline: Pipeline, place: int) -> None:
        """Reads up to the answer to the write at this place."""


class RedisLine(PipelineLine):
    writes_max = 3000
    _client: PlainClient

    def prepare(self, random: Random) -> Pipeline:
        pipeline = super().prepare(random)
        pipeline.is_unread = random.random() < 0.5
        return pipeline

    def _commands(self, pipeline: Pipeline) -> list[bytes]:
        commands = []
        for place, write in enumerate(pipeline.writes):
            commands += [f"GET {FILLER}"] * _reads_before(pipeline, place)
            commands.append(f"XADD {write.resources[0]} * write #{write.id}#")
        return [self._client.encode(command) for command in commands]

    async def _answer(self, pipeline: Pipeline, place: int) -> None:
        for _ in range(_reads_before(pipeline, place)):
            with suppress(Refusal, Failure):
                await self._client.reply()
        await self._client.reply()


class MysqlLine(PipelineLine):
    """The writes and their COMMIT are one transaction."""

    # More than the gate sends ahead.
    writes_max = 1500
    _client: MysqlClient

    async def _converse(self, pipeline: Pipeline, seconds: float) -> None:
        await self._client.begin()
        # It only carries the answer, so the journal doesn't get it.
        commit = Request(0, pipeline.store, self.gate.name, (), self.holder.token, False, time.time())
        try:
            await super()._converse(pipeline, seconds)
            await attempt(commit, self._answer(pipeline, len(pipeline.writes)), TIMEOUT)
        finally:
            settle(pipeline.writes, commit)

    def _commands(self, pipeline: Pipeline) -> list[bytes]:
        inserts = [self._client.insert(f"('{write.resources[0]}', '#{write.id}#')") for write in pipeline.writes]
        return [self._client.encode(statement) for statement in (*inserts, "COMMIT")]

    async def _answer(self, pipeline: Pipeline, place: int) -> None:
        await self._client.result()


LINES: dict[str, type[PipelineLine]] = {Redis.name: RedisLine, Mysql.name: MysqlLine}


def settle(writes: list[Request], commit: Request) -> None:
    """Only the commit acknowledges a write. Without it, a refusal of any statement speaks for the whole transaction."""
    if commit.outcome is Outcome.DONE:
        return
    verdict = next((request for request in (*writes, commit) if request.outcome in REFUSALS), commit)
    for write in writes:
        if write.outcome not in REFUSALS:
            write.outcome, write.detail, write.error = verdict.outcome, verdict.detail, verdict.error
            write.ended = time.time()


def _reads_before(pipeline: Pipeline, place: int) -> int:
    """Spreads the large reads evenly over an unread pipeline."""
    reads, count = LARGE_READS * pipeline.is_unread, len(pipeline.writes)
    return reads * (place + 1) // count - reads * place // count


async def _get_in(line: Line, gates: list[Host], reads: bool) -> bool:
    """Tries these gates in turn. False if none has served the holder in time."""
    deadline = time.monotonic() + TIMEOUT
    while (await line.send(SHORT_TIMEOUT, reads)).outcome is not Outcome.DONE:
        if time.monotonic() > deadline:
            return False
        line.move(after(line.gate, gates))
        await asyncio.sleep(0.2)
    return True
