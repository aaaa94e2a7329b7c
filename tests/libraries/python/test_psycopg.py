"""`transaction` on psycopg's own connections. Each test runs with and without asyncio and autocommit."""

import inspect
from contextlib import asynccontextmanager, suppress

import psycopg
import pytest
from fencegate import AlreadyCommittedError, CommitUnknownError, Reason, UsageError
from psycopg.rows import dict_row
from world import refused


class Client:
    def __init__(self, fences, connection):
        self.fences, self.connection = fences, connection

    async def run(self, sql):
        await done(self.connection.execute(sql))

    def transaction(self, *names):
        return self.block(self.fences.transaction(*names, using=self.connection))

    @asynccontextmanager
    async def block(self, manager):
        if isinstance(self.connection, psycopg.Connection):
            with manager:
                yield
        else:
            async with manager:
                yield


async def done(result):
    return await result if inspect.isawaitable(result) else result


@pytest.fixture
def store():
    return "postgres"


@pytest.fixture
def way():
    return "pass"


@pytest.fixture(params=[(kind, autocommit) for kind in ("Connection", "AsyncConnection") for autocommit in (False, True)], ids=str)
def db(request, world, loop, fences, way):
    kind, autocommit = request.param
    url = f"postgresql://app:secret@127.0.0.1:{world.port['postgres', way]}/shop"
    connection = loop.run_until_complete(done(getattr(psycopg, kind).connect(url, autocommit=autocommit, row_factory=dict_row)))
    yield Client(fences, connection)
    loop.run_until_complete(done(connection.close()))


async def test_read_can_come_first_and_an_inner_call_is_a_savepoint(db, row, other):
    # psycopg prepares a statement after some runs.
    for _ in range(7):
        await db.run(row.select)
        async with db.transaction(row.name, other.name):
            await db.run(row.add_one)
            async with db.transaction(other.name):
                await db.run(other.add_one)
                raise psycopg.Rollback
    assert (row.paid, other.paid) == (7, 0)


@pytest.mark.parametrize("last_step", ["commit", "statement", "caught statement"])
async def test_old_holder_is_refused_and_can_try_again(db, row, last_step):
    with refused():
        async with db.transaction(row.name):
            await db.run(row.add_one)
            row.take_over()
            if last_step != "commit":
                with suppress(psycopg.Error if last_step == "caught statement" else ()):
                    await db.run(row.add_one)
    async with db.transaction(row.name):
        await db.run(row.add_one)
    assert row.paid == 101


async def test_caught_error_is_no_success(db, row, other):
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        async with db.transaction(row.name):
            with suppress(psycopg.Error):
                await db.run(other.add_one)


async def test_new_lock_inside_a_transaction_is_refused(db, row, other):
    for outer in (db.transaction(row.name), db.block(db.connection.transaction())):
        with pytest.raises(UsageError, match="transaction"):
            async with outer, db.transaction(other.name):
                pass
    await db.run(f"BEGIN; {row.select} FOR UPDATE")
    with pytest.raises(UsageError, match="open transaction"):
        async with db.transaction(row.name):
            pass


async def test_commit_counts_for_the_outer_call(db, fences, row):
    with pytest.raises(AlreadyCommittedError), fences.hold(row.name):
        for _ in range(2):
            async with db.transaction(row.name):
                await db.run(row.add_one)
            row.take_over()
    assert row.paid == 101


@pytest.mark.parametrize("way", ["direct", "observe"])
async def test_work_does_not_start_without_an_enforcing_gate(db, row):
    with refused(Reason.NO_GATE):
        async with db.transaction(row.name):
            pytest.fail("the work has started")


@pytest.mark.parametrize("way", ["relay"])
async def test_commit_with_a_lost_answer_is_unknown(world, db, row):
    with pytest.raises(CommitUnknownError):
        async with db.transaction(row.name):
            await db.run(row.add_one)
            world.relays["postgres"].lose_commit("postgres")
    assert row.paid == 1
