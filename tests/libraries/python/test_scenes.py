"""Healthy work gives one result under the plain lock, in test mode and behind the gate. So does a mistake, in the last two."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sa
from django.db import connections
from django.db.transaction import atomic
from django_project import orders, pay, run
from fencegate import UsageError
from fencegate.redis import attach
from redis import Redis
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session, selectinload
from sqlalchemy_engines import ASYNC, Order, Payment


def payment_is_created_before_the_lock(lock, db, row):
    payment = orders(db, "Payment").create(order_id=row.id)
    with lock(row.name, db), atomic(db):
        pay(db, row)
        payment.status = "paid"
        payment.save()


def payment_is_built_before_the_retry_loop(lock, db, row):
    payment = orders(db, "Payment").model(order_id=row.id)
    for fails in (True, False):
        with suppress(TimeoutError), lock(row.name, db), atomic(db):
            payment.status = "paid"
            payment.save(using=db)
            if fails:
                raise TimeoutError
            pay(db, row)


def another_thread_has_loaded_the_payment(lock, db, row):
    orders(db, "Payment").create(order_id=row.id)
    with ThreadPoolExecutor(1) as pool, lock(row.name, db):
        payment = pool.submit(orders(db, "Payment").get, order_id=row.id).result()
        pool.submit(connections.close_all)
        pay(db, row)
        payment.status = "paid"
        orders(db, "Payment").bulk_update([payment], ["status"])


def cursor_gives_the_payments(lock, db, row):
    orders(db, "Payment").create(order_id=row.id)
    for payment in orders(db, "Payment").filter(order_id=row.id).iterator(chunk_size=1):
        with lock(row.name, db):
            pay(db, row)
            payment.status = "paid"
            payment.save()


def work_sets_its_isolation_first(lock, db, row):
    with lock(row.name, db), atomic(db, savepoint=False):
        run(db, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        pay(db, row)
        orders(db, "Payment").create(order_id=row.id, status="paid")


def add_payment(session, row):
    payment = Payment(order_id=row.id)
    session.add(payment)
    session.commit()
    return payment


def session_has_the_payment(lock, engine, row):
    with Session(engine, expire_on_commit=False) as session:
        payment = add_payment(session, row)
        with lock(row.name, session):
            payment.status = "paid"
            session.get(Order, row.id).paid += payment.amount
            session.commit()
    assert payment.amount == 1


def payment_is_unsaved_at_the_start(lock, engine, row):
    with Session(engine, autoflush=False) as session:
        session.scalar(sa.text(row.select))
        session.add(Payment(order_id=row.id, status="paid"))
        with lock(row.name, session):
            session.get(Order, row.id).paid += 1
            session.commit()


def payment_is_saved_after_the_lock(lock, engine, row):
    with Session(engine, expire_on_commit=False) as session:
        payment = add_payment(session, row)
        with lock(row.name, session):
            order = session.get(Order, row.id)
            order.paid += 1
            session.commit()
            session.refresh(order)
            payment.status = "paid"
        session.commit()


def changed_payment_is_loaded_again(lock, engine, row):
    with Session(engine, expire_on_commit=False, autoflush=False) as session:
        payment = add_payment(session, row)
        payment.status = "paid"
        with lock(row.name, session):
            assert session.scalars(sa.select(Payment).filter_by(order_id=row.id)).one() is payment
            payment.order.paid += 1
            session.commit()


def payment_comes_from_a_closed_session(lock, engine, row):
    with Session(engine, expire_on_commit=False) as earlier:
        payment = add_payment(earlier, row)
    with Session(engine, expire_on_commit=False) as session, lock(row.name, session), session.begin():
        session.add(payment)
        payment.status = "paid"
        session.get(Order, row.id).paid += 1
    assert payment.amount == 1


def reader_streams_beside_the_writer(lock, engine, row):
    with Session(engine) as reader, Session(engine) as writer:
        add_payment(writer, row)
        query = sa.select(Payment.id).filter_by(order_id=row.id).execution_options(yield_per=1)
        for number in reader.scalars(query):
            with lock(row.name, writer):
                writer.get(Payment, number).status = "paid"
                writer.get(Order, row.id).paid += 1
                writer.commit()


def work_chooses_its_connections_options(lock, engine, row):
    with Session(engine) as session, lock(row.name, session):
        assert session.connection(execution_options={"isolation_level": "SERIALIZABLE"}).get_isolation_level() == "SERIALIZABLE"
        session.add(Payment(order_id=row.id, status="paid"))
        session.commit()
    with engine.connect() as db, lock(row.name, db), db.execution_options(isolation_level="SERIALIZABLE").begin():
        db.execute(sa.text(row.add_one))


def work_fails_after_a_read(lock, engine, row):
    with Session(engine, expire_on_commit=False) as request, Session(engine) as session:
        payment = add_payment(request, row)
        with suppress(TimeoutError), lock(row.name, session):
            request.get(Order, row.id)
            raise TimeoutError
        assert "status" in vars(payment)
        with lock(row.name, request):
            payment.status = "paid"
            request.get(Order, row.id).paid += 1
            request.commit()


IN_DJANGO = [
    payment_is_created_before_the_lock,
    payment_is_built_before_the_retry_loop,
    another_thread_has_loaded_the_payment,
    cursor_gives_the_payments,
    work_sets_its_isolation_first,
]
IN_SQLALCHEMY = [
    session_has_the_payment,
    payment_is_unsaved_at_the_start,
    payment_is_saved_after_the_lock,
    changed_payment_is_loaded_again,
    payment_comes_from_a_closed_session,
    reader_streams_beside_the_writer,
    work_chooses_its_connections_options,
    work_fails_after_a_read,
]


@pytest.fixture
def store(request):
    return request.getfixturevalue("engines").store if "engines" in request.fixturenames else "postgres"


def assert_paid_once(row):
    statuses = row.world.sql(row.store, f"SELECT status FROM payments WHERE order_id = {row.id}")
    assert (row.paid, [status for status, in statuses]) == (1, ["paid"])


@pytest.mark.parametrize("store", ["postgres", "mysql"])
@pytest.mark.parametrize("scene", IN_DJANGO)
def test_django(project, scene, mode, store, row):
    scene(mode, f"{store}-{mode.way}", row)
    assert_paid_once(row)


@pytest.mark.parametrize("scene", IN_SQLALCHEMY)
def test_sqlalchemy(scene, mode, engines, row):
    scene(mode, engines[mode.way], row)
    assert_paid_once(row)


@pytest.mark.parametrize("driver", ASYNC)
async def test_objects_stay_readable_with_asyncio(mode, engines, row):
    async with AsyncSession(AsyncEngine(engines[mode.way]), expire_on_commit=False) as session:
        payment = await session.run_sync(add_payment, row)
        order = await session.scalar(sa.select(Order).filter_by(id=row.id).options(selectinload(Order.payments)))
        async with mode.in_task(row.name, session):
            assert (order.paid, payment.amount) == (0, 1)
            await session.get(Order, row.id)
            order.paid += 1
            order.payments[0].status = "paid"
            await session.commit()
        assert (order.paid, order.payments, payment.amount) == (1, [payment], 1)
    assert_paid_once(row)


@pytest.mark.parametrize("mode", ["test-hold", "gate-hold"], indirect=True)
@pytest.mark.parametrize("driver", ["postgresql+psycopg"])
def test_mistakes_are_refused_in_test_mode_too(world, project, mode, engines, row, other):
    fences = mode.fences
    db = f"postgres-{mode.way}"
    client = Redis(port=world.port["redis", "direct" if mode.way == "test" else "deny"])
    attach(client)
    with Session(engines[mode.way]) as session, Session(engines["plain"]) as not_attached:
        for cure, mistake in (
            ("one call", lambda: run_in(atomic(db), fences.hold(other.name))),
            ("one call", lambda: run_in(session.begin(), fences.hold(other.name))),
            ("not with SQL", lambda: run(db, "BEGIN")),
            ("not with SQL", lambda: session.execute(sa.text("COMMIT"))),
            ("Commit inside", lambda: session.execute(sa.text(row.add_one))),
            ("attach", lambda: run_in(fences.transaction(row.name, using=not_attached), then=lambda: not_attached.get(Order, 0))),
            ("FENCEGATE_UNFENCED", lambda: run_in(fences.transaction(row.name, using="notes"))),
            ("1024 bytes", lambda: run_in(fences.transaction("a" * 600, "b" * 600, using=db))),
            ("wouldn't wait", lambda: client.blpop("orders:0", 1)),
        ):
            with pytest.raises(UsageError, match=cure), fences.hold(row.name):
                mistake()
    with pytest.raises(Exception, match="inside a transaction block"), fences.hold(row.name):
        run(db, "VACUUM payments")
    assert row.paid == 0


def run_in(block, *inner, then=lambda: None):
    with block:
        run_in(*inner, then=then) if inner else then()
