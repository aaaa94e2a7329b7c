"""A new holder comes while the store still has work of the old one that it has not run. None of it may run after that
holder's first answered read.

Both kinds count writes in data of their own, through the gate as the new holder, and directly at the end.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from enum import Enum, auto
from signal import SIGKILL

from faults import wait
from process import Failure
from records import Batch, Work
from setting import SETTLE_AFTER, WRITTEN_OFF
from stores.redis import PlainClient
from stores.sql import SqlClient, SqlStore
from stores.store import (
    NO_TOKEN,
    SERVER_PORT,
    SESSION,
    TRANSACTION,
    Client,
    Refusal,
    StoreError,
)
from tap import Catch, Fate

from episodes.changes import NEW_TOKEN, OLD_TOKEN
from episodes.gate import Config
from episodes.stage import Stage

PAUSES = "Redis pauses its writes"
PAUSE_MAX = 4
PIPELINE_WRITES = 200
# Each statement is far within `settle_after`, and all together take four times as long.
STATEMENT_TIME = 0.1
STATEMENTS = round(4 * SETTLE_AFTER / STATEMENT_TIME)
# The tap cuts the session at the statement with this id. No write of the journal has it.
CUT_ID = 0
# What the store still has is then under way.
AFTERMATH = 5 * STATEMENT_TIME


class PendingWork(Enum):
    POP = auto()
    POP_THEN_PIPELINE = auto()
    PIPELINE_THEN_POP = auto()
    PIPELINE = auto()


class Notice(Enum):
    """How the session ends at the gate. The store is never told."""

    RESET = auto()
    RESPONSE_TIMEOUT = auto()
    CRASH = auto()


async def pause_redis(stage: Stage) -> None:
    """As during FAILOVER. The three gates and their pipelines have the pause too."""
    data = stage.store.data[Work.HANDOVER]
    source, target = f"{data}:{stage.name}:source", f"{data}:{stage.name}:target"
    config = Config(Work.HANDOVER, SESSION, match={"keys": f"{data}*"})
    old = await _serve_old(stage, config)
    assert isinstance(old, PlainClient)
    direct = stage.enter_context(closing(PlainClient(stage.store.host.address, SERVER_PORT, (), NO_TOKEN)))
    await direct.open()
    commands = _pending_commands(stage, source, target)

    async def count_as_new() -> int:
        with closing(stage.store.client_at(stage.gates[-1].first, data, NEW_TOKEN, SESSION)) as new:
            assert isinstance(new, PlainClient)
            await new.open()
            return int(await new.run(f"LLEN {target}"))

    # A pop that blocks before the pause finds its element only after it.
    is_early = stage.choose("sent before the pause", False, False, True)
    await (_send(old, commands) if is_early else direct.run(f"RPUSH {source} element"))
    async with _paused(stage, direct):
        if not is_early:
            await _send(old, commands)
        reading = asyncio.create_task(_insist(count_as_new))
        stage.callback(reading.cancel)
        await asyncio.wait([reading], timeout=stage.choose("pause", SETTLE_AFTER, 0.3, 1))
    await direct.run(f"RPUSH {source} element")
    seen, refused = await reading, await _count_refusals(old, len(commands))
    await asyncio.sleep(AFTERMATH)
    stored = int(await direct.run(f"LLEN {target}"))
    stage.journal.batches.append(Batch(stage.story, len(commands), seen, stored, refused))


async def cut_slow_batch(stage: Stage) -> None:
    """The old session's packets are lost, and the store goes on with all statements that it has."""
    store, table = stage.store, stage.name
    assert isinstance(store, SqlStore)
    notice, config = stage.choose("notice", *Notice), _batch_config(stage, store)
    # This session would not outlive a restart, after which a table without transactions can have any rows.
    direct = stage.enter_context(closing(store.client_kind(store.host.address, SERVER_PORT, (), NO_TOKEN)))
    await direct.open()
    await direct.query(store.batch_table.format(table=table))
    old = await _serve_old(stage, replace(config, response_timeout="1s") if notice is Notice.RESPONSE_TIMEOUT else config)
    assert isinstance(old, SqlClient)
    is_guest = stage.choose("another account", True, True, False)

    async def count_as_new() -> int:
        with closing(store.client_at(stage.gates[-1].first, store.data[config.work], NEW_TOKEN, config.scope)) as new:
            assert isinstance(new, SqlClient)
            new.user = store.guest if is_guest else new.user
            await new.open()
            await new.begin()
            return await _count_rows(new, table)

    await _send_batch(stage, store, old, table)
    if notice is Notice.RESET:
        stage.tap.reset_caught_client()
    if notice is Notice.CRASH:
        await stage.gates[0].restart(SIGKILL)
    seen = await _insist(count_as_new)
    await asyncio.sleep(AFTERMATH)
    stage.journal.batches.append(Batch(stage.story, STATEMENTS, seen, await _count_rows(direct, table), excused=1))


def _pending_commands(stage: Stage, source: str, target: str) -> list[str]:
    """Each adds one element to the target."""
    pop = stage.choose("pop", f"BLMOVE {source} {target} LEFT RIGHT 0", f"BRPOPLPUSH {source} {target} 30")
    pipeline = [f"RPUSH {target} element"] * PIPELINE_WRITES
    return {
        PendingWork.POP: [pop],
        PendingWork.POP_THEN_PIPELINE: [pop, *pipeline],
        PendingWork.PIPELINE_THEN_POP: [*pipeline, pop],
        PendingWork.PIPELINE: pipeline,
    }[stage.choose("work", *PendingWork)]


async def _send(old: PlainClient, commands: list[str]) -> None:
    old.send(b"".join(map(old.encode, commands)))
    await asyncio.sleep(0.3)


@asynccontextmanager
async def _paused(stage: Stage, direct: PlainClient) -> AsyncIterator[None]:
    await direct.run(f"CLIENT PAUSE {PAUSE_MAX * 1000} WRITE")
    stage.world.faults[PAUSES] += 1
    try:
        yield
    finally:
        await direct.run("CLIENT UNPAUSE")


async def _count_refusals(old: PlainClient, replies: int) -> int:
    refused = 0
    with suppress(Failure, OSError, EOFError):
        async with asyncio.timeout(SETTLE_AFTER):
            for _ in range(replies):
                try:
                    await old.reply()
                except Refusal:
                    refused += 1
                except StoreError:
                    pass
    return refused


def _batch_config(stage: Stage, store: SqlStore) -> Config:
    return Config(
        Work.HANDOVER,
        stage.choose("scope", *store.scopes),
        has_user=stage.choose("own user", False, True),
        settle_after=f"{SETTLE_AFTER}s",
        match={"user": f"{store.data[Work.HANDOVER]}*"},
    )


async def _send_batch(stage: Stage, store: SqlStore, old: SqlClient, table: str) -> None:
    """Returns when the session is cut off."""
    if store.writes_before_commit or old.scope == TRANSACTION:
        await old.begin()
    catch = stage.tap.catch = Catch(CUT_ID, False, Fate.CUT_OFF)
    values = [f"#{CUT_ID}#" if place == 2 else "row" for place in range(STATEMENTS)]
    statements = (store.slow_insert.format(table=table, value=value, seconds=STATEMENT_TIME) for value in values)
    old.send(b"".join(map(old.encode, statements)))
    await wait(catch.caught, WRITTEN_OFF)
    if not catch.caught.is_set():
        raise Failure("the batch has not passed the gate")
    # The gate may be sending more.
    await asyncio.sleep(2 * STATEMENT_TIME)


async def _count_rows(client: SqlClient, table: str) -> int:
    return int((await client.query(f"SELECT count(*) FROM {table}"))[0][0])


async def _serve_old(stage: Stage, config: Config) -> Client:
    """The old holder's connection, after its first write."""
    gate = await stage.start(config, stage.choose("gates", 1, 1, 2))
    old = stage.writer(gate, gate.first, OLD_TOKEN)
    await stage.get_through(old)
    return await old.connect()


async def _insist(count: Callable[[], Awaitable[int]]) -> int:
    deadline = time.monotonic() + 2 * WRITTEN_OFF
    while True:
        try:
            return await asyncio.wait_for(count(), WRITTEN_OFF)
        except (Refusal, Failure, OSError, EOFError) as error:
            if time.monotonic() > deadline:
                raise Failure(f"the new holder is not served: {error!r}") from error
        await asyncio.sleep(0.1)
