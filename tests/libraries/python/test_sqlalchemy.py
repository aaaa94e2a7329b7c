"""SQLAlchemy with each driver. `missing: deny` shows that every statement has the token, also a read."""

import asyncio
import contextvars
from contextlib import suppress

import pytest
import sqlalchemy as sa
from comparison import only_first
from fencegate import CommitUnknownError, FencedError, Reason, UsageError
from fencegate.sqlalchemy import attach
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy_engines import ASYNC, SYNC, Base, Order
from world import refused

only_async = pytest.mark.parametrize("driver", ASYNC)
only_postgres = pytest.mark.parametrize("driver", [name for name in SYNC + ASYNC if "postgres" in name])
only_mysql = pytest.mark.parametrize("driver", [name for name in SYNC + ASYNC if "postgres" not in name])


@pytest.fixture
def store(engines):
    return engines.store


@pytest.fixture(params=["READ COMMITTED", "AUTOCOMMIT"])
def level(request):
    return {"isolation_level": request.param}


def test_each_transaction_carries_all_locks(engines, fences, row, other, level):
    add = text("UPDATE orders SET paid = paid + 1 WHERE id = :id")
    with fences.hold(row.name, "é,=%s'\\ :x"), fences.hold(other.name), engines["deny"].execution_options(**level).connect() as db:
        for paid in range(1, 8):
            db.execute(add, [{"id": row.id}, {"id": other.id}])
            assert db.exec_driver_sql(row.select, execution_options={"no_parameters": True}).scalar() == paid
            db.commit()
    assert (row.paid, other.paid) == (7, 7)


@pytest.mark.parametrize("pause", range(3))
def test_old_holder_is_refused_at_each_step(engines, fences, row, pause):
    with Session(engines["deny"]) as session:
        steps = [lambda: setattr(session.get(Order, row.id), "paid", 1), session.flush, session.commit]
        steps.insert(pause, row.take_over)
        with refused(), fences.hold(row.name):
            for step in steps:
                with suppress(FencedError), fences.hold(row.name):
                    step()
        with fences.hold(row.name), session.begin():
            session.get(Order, row.id).paid += 1
    assert row.paid == 101


def test_connection_is_usable_after_errors(engines, fences, row, other, level):
    with engines["pass"].execution_options(**level).connect() as db:
        with refused(), fences.hold(row.name):
            row.take_over()
            db.execute(text(row.add_one))
        with refused(Reason.WRONG_LOCK), fences.hold(other.name):
            db.execute(text(row.add_one))
        with pytest.raises(sa.exc.IntegrityError), fences.hold(row.name):
            db.execute(sa.insert(Order).values(id=row.id, paid=0))
        with pytest.raises(UsageError, match="not with SQL"), fences.hold(row.name):
            db.execute(text("/* mine */ begin"))
        with fences.hold(row.name):
            db.execute(text(row.add_one))
            db.commit()
        with refused(Reason.MISSING_TOKEN):
            db.execute(text(row.add_one))
    assert row.paid == 101


def test_swallowed_refusal_of_the_guard_commits_nothing(engines, fences, row, other):
    with refused(Reason.WRONG_LOCK), fences.hold(row.name), engines["pass"].begin() as db:
        db.execute(text(row.add_one))
        with suppress(FencedError), db.begin_nested():
            db.execute(text(other.add_one))
    assert row.paid == 0


@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_token_comes_before_a_savepoint_and_the_snapshot(engines, fences, row, isolation):
    with fences.hold(row.name), engines["deny"].execution_options(isolation_level=isolation).begin() as db:
        savepoint = db.begin_nested()
        db.execute(text(row.add_one))
        savepoint.rollback()
        db.execute(text(row.add_one))
    assert row.paid == 1


@pytest.mark.parametrize("way", ["direct", "observe"])
def test_call_fails_without_an_enforcing_gate(engines, fences, row, way):
    with refused(Reason.NO_GATE), fences.hold(row.name), engines[way].begin() as db:
        db.execute(text(row.add_one))
    assert row.paid == 0


def test_commit_with_a_lost_answer_is_unknown(world, engines, fences, row, store, level):
    engine = engines["relay"].execution_options(**level)
    with pytest.raises(CommitUnknownError), fences.hold(row.name), suppress(CommitUnknownError), engine.begin() as db:
        world.relays[store].lose_commit(store)
        db.execute(text(row.add_one))
    with fences.hold(row.name), engines["relay"].connect() as db:
        world.relays[store].sent = b""
        assert [db.scalar(text(row.select)) for _ in range(2)] == [1, 1]
    assert world.relays[store].sent.count(row.name.encode()) == 1


@only_postgres
def test_rejected_commit_keeps_its_error(engines, fences, row, level):
    with pytest.raises(sa.exc.IntegrityError), fences.hold(row.name), engines["deny"].execution_options(**level).begin() as db:
        db.execute(text("INSERT INTO receipts VALUES (0), (0)"))


@only_postgres
def test_sequence_before_autobegin_has_the_token(engines, fences, row):
    with fences.hold(row.name), engines["deny"].connect() as db:
        assert db.scalar(sa.Sequence("numbers")) > 0
        assert db.scalar(text(row.select)) == 0


@only_postgres
def test_refusal_in_streamed_rows_comes_out(engines, fences, row):
    with refused(), fences.hold(row.name), engines["deny"].connect() as db, suppress(FencedError):
        rows = db.execute(text("SELECT generate_series(1, 500)").execution_options(yield_per=2))
        row.take_over()
        rows.all()


@only_mysql
def test_token_is_sent_again_after_an_implicit_commit(engines, fences, row):
    with fences.hold(row.name), engines["deny"].begin() as db:
        db.execute(text("DROP TABLE IF EXISTS nothing"))
        db.execute(text(row.add_one))
    assert row.paid == 1


@only_first
def test_identity_map_from_before_the_lock_is_not_served(engines, fences, row, level):
    with Session(binds={Order: engines["pass"].execution_options(**level)}, expire_on_commit=False) as session:
        order = session.get(Order, row.id)
        session.commit()
        row.take_over()
        with fences.hold(row.name):
            order.paid += 1
            session.commit()
    row.take_over()
    with fences.hold(row.name), Session(engines["pass"]) as session, session.begin():
        session.add(order)
        order.paid += 1
    assert row.paid == 202


@only_first
def test_session_from_another_context_serves_nothing_old(engines, fences, row):
    def load():
        with session.begin():
            return session.get(Order, row.id)

    with Session(engines["pass"], expire_on_commit=False) as session:
        for paid, read in ((100, lambda: session.get(Order, row.id)), (200, session.query(Order).filter_by(id=row.id).one)):
            order = contextvars.Context().run(load)
            row.take_over()
            with fences.hold(row.name):
                assert read().paid == paid
        contextvars.Context().run(load)
        with pytest.raises(UsageError, match="before the lock"), fences.hold(row.name):
            order.paid += 1
            session.commit()
        contextvars.Context().run(session.get, Order, row.id)
        row.take_over()
        with fences.hold(row.name):
            assert session.get(Order, row.id).paid == 300
        assert not session.in_transaction()
        contextvars.Context().run(session.get, Order, row.id, with_for_update=True)
        with pytest.raises(UsageError, match="before the lock"), fences.hold(row.name):
            session.get(Order, row.id)


@only_first
def test_new_lock_is_refused_with_open_work_and_drops_nothing(engines, fences, row):
    with Session(engines["pass"]) as session:
        for begin in (
            session.begin,
            lambda: session.get(Order, row.id, with_for_update=True),
            lambda: session.add(Order(id=-row.id, paid=5)),
            lambda: session.execute(sa.insert(Order).values(id=row.id + 2_000_000, paid=0)),
            lambda: session.execute(text(row.select).execution_options(yield_per=1)).all(),
        ):
            begin()
            with pytest.raises(UsageError, match=r"commit\(\) or rollback\(\)"), fences.hold(row.name):
                pass
            session.commit()
        assert session.get(Order, -row.id).paid == 5


def test_work_that_is_left_over_is_an_error(engines, fences, row):
    with Session(engines["pass"]) as session, engines["pass"].connect() as db:
        for change in (
            lambda: session.add(Order(id=-row.id, paid=0)),
            lambda: setattr(session.get(Order, row.id), "paid", 1),
            lambda: session.execute(text(row.add_one)),
            lambda: db.execute(text(row.add_one)),
        ):
            with pytest.raises(UsageError, match="Commit inside"), fences.hold(row.name):
                change()
            assert not session.in_transaction() and not db.in_transaction()
    assert row.paid == 0


def test_read_after_the_commit_is_no_error(engines, fences, row):
    with Session(engines["deny"]) as session:
        for paid in (1, 2):
            with fences.hold(row.name):
                order = session.get(Order, row.id)
                order.paid += 1
                session.commit()
                assert order.paid == paid
    assert order.paid == 2


def test_other_engines_are_left_alone(engines, fences, row):
    assert engines["pass"]
    engine = sa.create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin(), fences.hold(row.name):
        session.add(Order(id=1, paid=1))
    with pytest.raises(UsageError, match="sqlite"):
        attach(engine)


@only_async
@only_first
async def test_tasks_lose_no_update(engines, fences, row):
    async def pay():
        async with AsyncSession(AsyncEngine(engines["pass"]), expire_on_commit=False) as session:
            order = await session.get(Order, row.id)
            await session.commit()
            async with fences.hold(row.name):
                assert await session.get(Order, row.id) is order
                order.paid += 1
                await session.commit()

    await asyncio.gather(*(pay() for _ in range(3)))
    async with fences.hold(row.name):
        await asyncio.gather(*(pay() for _ in range(3)))
    assert row.paid == 6


@only_async
async def test_async_call_ends_what_is_left_open(world, engines, fences, row):
    async with AsyncSession(AsyncEngine(engines["deny"])) as session:
        with pytest.raises(UsageError, match="Commit inside"):
            async with fences.hold(row.name):
                await session.execute(text(row.add_one))
        with pytest.raises(UsageError, match="Commit inside"):
            async with fences.hold(row.name):
                await asyncio.create_task(session.execute(text(row.add_one)))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, fences.hold(row.name):
                await session.execute(text(row.add_one))
                limit.reschedule(0)
                await asyncio.Event().wait()
        await session.commit()
    assert row.paid == 0 and not world.redis.exists(row.name)


@only_async
async def test_cancelled_commit_is_unknown(engines, fences, row):
    with pytest.raises(CommitUnknownError):
        async with fences.hold(row.name), AsyncEngine(engines["pass"]).connect() as db:
            await db.execute(text(row.select))
            sa.event.listen(db.sync_connection, "commit", lambda _: asyncio.current_task().cancel())
            await asyncio.wait([asyncio.create_task(db.commit())])
