"""Code for SQLAlchemy that is correct under the plain lock stays correct."""

import asyncio
import contextvars
import socket
from contextlib import nullcontext, suppress

import httpx
import pytest
import sqlalchemy as sa
import uvicorn
from comparison import once, only_first, retry
from fencegate import UsageError
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_engines import ASYNC, Order
from world import refused

only_async = pytest.mark.parametrize("driver", ASYNC)
only_psycopg = pytest.mark.parametrize("driver", ["postgresql+psycopg"])


@pytest.fixture
def store(engines):
    return engines.store


def test_refresh_after_a_lost_lease_does_not_pay_twice(lock, engines, row):
    lose_lease = once(row.take_over)

    def work():
        with Session(engines[lock.way]) as session, lock(row.name, session):
            order = session.get(Order, row.id)
            order.paid += 1
            session.commit()
            lose_lease()
            session.refresh(order)

    retry(work)
    assert row.paid == 101


def test_listener_that_reads_after_a_lost_lease_does_not_pay_twice(lock, engines, row):
    lose_lease = once(row.take_over)

    def listener(_):
        lose_lease()
        with engines[lock.way].connect() as db:
            db.execute(text(row.select))

    def work():
        with lock(row.name, session):
            session.get(Order, row.id).paid += 1
            session.commit()

    with Session(engines[lock.way]) as session:
        sa.event.listen(session, "after_commit", listener)
        retry(work)
        assert session.get(Order, row.id).paid == 101


@pytest.mark.parametrize("read", ["WITH o (paid) AS ({}) SELECT paid FROM o", "/* update */ ( {} )", "EXPLAIN {}"])
def test_any_read_can_follow_the_commit(lock, engines, row, read):
    with Session(engines[lock.way]) as session, lock(row.name, session):
        with session.begin():
            session.get(Order, row.id).paid += 1
        assert session.execute(text(read.format(row.select))).all()
    assert row.paid == 1


def test_assignment_of_the_same_value_is_no_unsaved_change(lock, engines, row):
    with Session(engines[lock.way]) as session:
        order = session.get(Order, row.id)
        order.paid = 0
        with lock(row.name, session):
            order.paid += 1
            session.commit()
            order.paid += 0
    assert row.paid == 1


def test_listener_takes_a_lock_after_the_commit(lock, engines, row, other):
    def listener(_):
        with Session(engines[lock.way]) as second, lock(other.name, second), second.begin():
            second.get(Order, other.id).paid += 1

    with Session(engines[lock.way]) as session:
        sa.event.listen(session, "after_commit", listener)
        with lock(row.name, session), session.begin():
            session.get(Order, row.id).paid += 1
    assert (row.paid, other.paid) == (1, 1)


@pytest.mark.parametrize("in_other_context", [False, True])
def test_name_of_the_lock_can_come_from_an_expired_object(lock, engines, row, in_other_context):
    def create():
        session.add(order)
        session.commit()
        return f"order/{order.id}"

    order = Order(id=-row.id, paid=0)
    with Session(engines[lock.way]) as session:
        with lock(contextvars.Context().run(create) if in_other_context else create(), session):
            session.refresh(order)
            order.paid += 1
            session.commit()
        assert order.paid == 1


def test_connection_can_read_before_the_lock(lock, engines, row):
    with engines[lock.way].connect() as db:
        db.execute(text(row.select))
        with lock(row.name, db):
            db.execute(text(row.add_one))
            db.commit()
    assert row.paid == 1


@only_first
def test_snapshot_and_objects_from_before_the_lock_are_gone(fences, engines, row):
    with Session(engines["pass"].execution_options(isolation_level="REPEATABLE READ")) as session:
        order = session.get(Order, row.id)
        row.take_over()
        with fences.transaction(row.name, using=session):
            order.paid += 1
    assert row.paid == 101


@only_psycopg
def test_transaction_with_hidden_work_is_not_ended(fences, engines, row):
    with engines["pass"].connect() as db:
        for begin in (
            db.begin,
            lambda: db.connection.execute(f"INSERT INTO orders VALUES ({-row.id}, 0)"),
            lambda: db.execute(text("SELECT pg_advisory_xact_lock(1)")),
            lambda: db.execute(text("SET LOCAL shop.tenant = 1")),
        ):
            begin()
            db.execute(text(row.select))
            with pytest.raises(UsageError, match="inside a transaction"), fences.hold(row.name):
                pass
            db.rollback()


def test_result_from_before_the_lock_loses_no_update(lock, engines, row):
    with Session(engines[lock.way]) as session:
        result = session.scalars(sa.select(Order).filter_by(id=row.id))
        row.take_over()
        with pytest.raises(UsageError, match="older than the lock") if lock.checks_origin else nullcontext(), lock(row.name, session):
            result.one().paid += 1
            session.commit()
    assert row.paid == (100 if lock.checks_origin else 1)


def test_loop_over_a_result_can_lock_each_row(lock, engines, row, other):
    with Session(engines[lock.way]) as session:
        for order in session.scalars(sa.select(Order).where(Order.id.in_([row.id, other.id]))):
            with lock(f"order/{order.id}", session):
                session.refresh(order)
                order.paid += 1
                session.commit()
    assert (row.paid, other.paid) == (1, 1)


@only_async
async def test_task_that_locks_the_same_order_waits(lock, engines, row):
    lock = lock.changed(share=lock.form != "hold")

    async def pay(amount, tasks=None):
        async with AsyncSession(AsyncEngine(engines[lock.way])) as session, lock.in_task(row.name, session):
            order = await session.get(Order, row.id)
            if tasks:
                await asyncio.wait([tasks.create_task(pay(1))], timeout=0.3)
            order.paid += amount
            await session.commit()

    async with asyncio.TaskGroup() as tasks:
        await pay(10, tasks)
    assert row.paid == 11


@pytest.mark.parametrize("driver", ASYNC[:1])
async def test_later_request_of_a_connection_has_no_token(lock, engines, row):
    async def application(scope, receive, send):
        async with AsyncSession(AsyncEngine(engines[lock.way])) as session:
            async with lock.in_task(row.name, session) if scope["method"] == "PUT" else nullcontext():
                while (await receive())["more_body"]:
                    pass
            paid = await session.scalar(text(row.select))
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": f"{paid} {await asyncio.to_thread(lock.fences.headers)}".encode()})

    server = uvicorn.Server(uvicorn.Config(application, lifespan="off", ws="none", log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(server.serve([listener]))
        try:
            async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=120) as client:
                await client.put("/", content=bytes(2_000_000))
                row.take_over()
                assert (await client.get("/")).text == "100 {}"
        finally:
            server.should_exit = True
            await serving


@pytest.mark.parametrize("kind", ["connection", "session", "scoped", "no autobegin"])
def test_transaction_is_all_or_nothing(fences, engines, row, other, kind):
    sessions = sessionmaker(engines["deny"], autobegin=kind != "no autobegin")
    db = {"connection": engines["deny"].connect, "scoped": lambda: scoped_session(sessions)}.get(kind, sessions)()
    with refused(), fences.transaction(row.name, using=db):
        with fences.transaction(row.name, using=db):
            db.execute(text(row.add_one))
        row.take_over()
    with fences.transaction(row.name, using=db):
        db.execute(text(row.add_one))
        with suppress(KeyError), fences.transaction(row.name, using=db):
            db.execute(text(row.add_one))
            raise KeyError
        with pytest.raises(UsageError, match="one call"), fences.transaction(other.name, using=db):
            pass
    db.close()
    assert row.paid == 101


def test_new_lock_is_refused_also_before_the_first_statement(fences, engines, row, other):
    with Session(engines["deny"]) as session, fences.transaction(row.name, using=session):
        with pytest.raises(UsageError, match="one call"), fences.transaction(other.name, using=session):
            pass
        session.execute(text(row.add_one))
    assert row.paid == 1


@only_async
async def test_cancelled_transaction_is_rolled_back(world, fences, engines, row):
    async with AsyncSession(AsyncEngine(engines["deny"])) as session:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, fences.transaction(row.name, using=session):
                await session.execute(text(row.add_one))
                limit.reschedule(0)
                await asyncio.Event().wait()
        async with fences.transaction(row.name, using=session, wait=0):
            (await session.get(Order, row.id)).paid += 10
    assert row.paid == 10


@only_psycopg
def test_transaction_refuses_what_it_cannot_keep(fences, engines, row):
    for options, cure in (
        ({"bind": engines["plain"]}, "attach"),
        ({"binds": {Order: engines["plain"]}}, "attach"),
        ({"bind": engines["pass"].execution_options(isolation_level="AUTOCOMMIT")}, "AUTOCOMMIT"),
    ):
        with Session(**options) as session, pytest.raises(UsageError, match=cure), fences.transaction(row.name, using=session):
            session.get(Order, row.id).paid += 1
            session.commit()
    with pytest.raises(TypeError, match="session or connection"):
        fences.transaction(row.name, using=engines["pass"])
    assert row.paid == 0


def test_object_that_the_work_has_refreshed_keeps_its_values(lock, engines, row):
    with Session(engines[lock.way]) as session, lock(row.name, session):
        order = session.get(Order, row.id)
        order.paid += 1
        session.commit()
        session.refresh(order)
    assert order.paid == 1


@only_psycopg
@pytest.mark.parametrize("options", [{"schema_translate_map": {None: "tenant"}}, {"isolation_level": "SERIALIZABLE"}])
def test_options_of_a_transaction_are_not_dropped(fences, engines, row, options):
    with Session(engines["pass"]) as session:
        session.connection(execution_options=options)
        with pytest.raises(UsageError, match="inside a transaction"), fences.transaction(row.name, using=session):
            pass


@only_psycopg
def test_session_of_a_transaction_does_not_run_without_its_token(fences, engines, row):
    with Session(engines["pass"]) as session, pytest.raises(UsageError, match="carry"), fences.transaction(row.name, using=session):
        session.commit()
        contextvars.Context().run(session.get, Order, row.id)


def test_caught_error_loses_no_write_in_silence(fences, engines, store, row):
    outcome = pytest.raises(sa.exc.DBAPIError, match="aborted") if store == "postgres" else nullcontext()
    with Session(engines["deny"]) as session, outcome, fences.transaction(row.name, using=session):
        session.execute(text(row.add_one))
        with suppress(sa.exc.IntegrityError):
            session.execute(sa.insert(Order).values(id=row.id, paid=0))
    assert row.paid == (0 if store == "postgres" else 1)
