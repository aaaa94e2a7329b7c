"""Code for Django that is correct under the plain lock stays correct."""

import contextvars
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext, suppress
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from comparison import once, only_first, retry
from django.db import IntegrityError, connections, transaction
from django.db.models import F, signals
from django.db.transaction import TransactionManagementError, atomic
from django.test.utils import CaptureQueriesContext
from django_project import orders, pay, run
from fencegate import AlreadyCommittedError, LockNotTakenError, UsageError
from world import refused

pytestmark = pytest.mark.usefixtures("project")
only_postgres = pytest.mark.parametrize("store", ["postgres"])


@pytest.fixture(params=["postgres", "mysql"])
def store(request):
    return request.param


@pytest.fixture
def db(store, lock):
    return f"{store}-{lock.way}"


def closing(work):
    try:
        work()
    finally:
        connections.close_all()


def test_hook_that_reads_after_a_lost_lease_does_not_pay_twice(lock, db, row):
    lose_lease = once(row.take_over)

    def work():
        with lock(row.name, db), atomic(db):
            pay(db, row)
            transaction.on_commit(lose_lease, db)
            transaction.on_commit(lambda: run(db, row.select), db)

    retry(work)
    assert row.paid == 101


def test_retry_after_reads_alone_saves_the_update_that_the_plain_lock_loses(lock, db, row):
    lose_lease = once(row.take_over)

    def work():
        with lock(row.name, db):
            with atomic(db), atomic(db):
                assert orders(db).filter(id__in=[row.id]).count() == 1
                order = orders(db).get(id=row.id)
            lose_lease()
            order.paid += 1
            order.save()

    retry(work)
    assert row.paid == (1 if lock.is_plain else 101)


def test_hook_writes_and_takes_another_lock(lock, db, row, other):
    def hook():
        pay(db, row)
        with lock(other.name, db), atomic(db):
            pay(db, other)

    with lock(row.name, db), atomic(db):
        pay(db, row)
        transaction.on_commit(hook, db)
    assert (row.paid, other.paid) == (2, 1)


@only_postgres
def test_thread_that_locks_the_same_order_waits(lock, db, row):
    lock = lock.changed(share=lock.form != "hold")

    def bonus():
        with lock(row.name, db):
            pay(db, row)

    with ThreadPoolExecutor(1) as pool, lock(row.name, db):
        order = orders(db).get(id=row.id)
        work = lock.fences.carry(bonus) if lock.form == "transaction" else bonus
        task = pool.submit(contextvars.copy_context().run, closing, work)
        wait([task], timeout=0.3)
        order.paid += 10
        order.save()
    task.result()
    assert row.paid == 11


@only_postgres
def test_living_holders_outlast_their_lease(lock, db, row):
    lock = lock.changed(timeout=0.6, renew=True)

    def work():
        with lock(row.name, db), atomic(db):
            run(db, row.add_one)
            time.sleep(1)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(closing, [lambda: retry(work)] * 2))
    assert row.paid == 2


@only_postgres
def test_signals_can_be_sent_by_hand(lock, db, row):
    order = orders(db).get(id=row.id)
    for block in (nullcontext(), lock(row.name, db)):
        with block:
            assert signals.pre_save.send(type(order), instance=order, created=False, raw=False, using=db) == []


def test_cursors_and_counts_of_queries_are_as_usual(lock, db, row):
    with CaptureQueriesContext(connections[db]) as queries, lock(row.name, db), atomic(db, savepoint=False):
        with connections[db].cursor() as cursor:
            with mock.patch.object(cursor, "execute", return_value=7):
                assert cursor.execute("no SQL") == 7
            cursor.execute(sql=row.add_one, params=None)
        for end in (transaction.commit, transaction.rollback):
            with pytest.raises(TransactionManagementError):
                end(db)
    assert [query["sql"] for query in queries] == ["BEGIN", row.add_one, "COMMIT"]
    assert row.paid == 1


@pytest.mark.parametrize("kind", ["query", "raw"])
def test_iterator_from_before_the_lock_loses_no_update(lock, db, row, other, kind):
    query = orders(db).filter(id__in=[row.id, other.id]).order_by("id")
    rows = query.iterator() if kind == "query" else orders(db).raw(*query.query.get_compiler(db).as_sql()).iterator()
    next(rows)
    other.take_over()
    with pytest.raises(UsageError, match="refresh_from_db") if lock.checks_origin else nullcontext(), lock(other.name, db):
        [order] = rows
        order.paid += 1
        order.save()
    assert other.paid == (100 if lock.checks_origin else 1)


@only_postgres
@only_first
def test_async_iterator_from_before_the_lock_loses_no_update(fences, row, other):
    async def work():
        rows = orders("postgres-pass").filter(id__in=[row.id, other.id]).order_by("id").aiterator(chunk_size=1)
        await anext(rows)
        async with fences.hold(other.name):
            [order] = [each async for each in rows]
            await order.asave()

    with pytest.raises(UsageError, match="refresh_from_db"):
        async_to_sync(work)()


def test_iterator_that_starts_under_the_lock_is_fresh(lock, db, row):
    rows = orders(db).filter(id=row.id).iterator()
    with lock(row.name, db):
        for order in rows:
            order.paid += 1
            order.save()
    assert row.paid == 1


def test_model_with_a_field_tracker_is_saved_after_a_refresh(lock, db, row):
    order = orders(db, "TrackedOrder").get(id=row.id)
    row.take_over()
    with lock(row.name, db):
        if lock.checks_origin:
            with pytest.raises(UsageError, match="refresh_from_db"):
                order.save()
        order.refresh_from_db()
        order.paid += 1
        assert order.tracker.changed() == {"paid": 100}
        order.save()
    assert row.paid == 101


def test_transaction_is_all_or_nothing(fences, store, row, other):
    db = f"{store}-deny"
    with refused(), fences.transaction(row.name, other.name, using=db):
        pay(db, other)
        with fences.transaction(row.name, using=db):
            pay(db, row)
        row.take_over()
    with pytest.raises(UsageError, match="one call"), fences.transaction(row.name, using=db):
        pay(db, row)
        with fences.transaction(other.name, using=db):
            pass
    assert (row.paid, other.paid) == (100, 0)


def test_read_without_autocommit_ends_before_the_lock(fences, store, row):
    db = f"{store}-manual-pass"
    run(db, row.select)
    with fences.transaction(row.name, using=db):
        pay(db, row)
    assert row.paid == 1


@only_postgres
def test_busy_inner_lock_allows_no_second_try_of_a_call_that_has_committed(world, fences, row, other):
    def inner():
        with fences.hold(other.name, wait=0):
            pass

    def inner_in_a_group():
        with pytest.raises(LockNotTakenError) as caught:
            inner()
        raise ExceptionGroup("tasks", [caught.value])

    world.redis.set(other.name, "busy")
    for last_step in (inner, inner_in_a_group):
        with pytest.raises(AlreadyCommittedError), fences.hold(f"job/{row.id}"):
            with fences.transaction(row.name, using="postgres-deny"):
                pay("postgres-deny", row)
            last_step()


@pytest.mark.parametrize(
    ("store", "db", "sql"),
    [
        ("postgres", "postgres-deny", "SELECT pay({id})"),
        ("postgres", "notes", "CREATE TABLE log{id} (line text)"),
        ("mysql", "mysql-deny", "CALL pay({id})"),
        ("mysql", "mysql-manual", "DROP TABLE IF EXISTS nothing"),
    ],
)
def test_each_kind_of_commit_counts(fences, store, row, db, sql):
    with pytest.raises(AlreadyCommittedError), fences.hold(row.name):
        run(db, sql.format(id=row.id))
        row.take_over()
        run(f"{store}-deny", row.select)


@only_postgres
def test_automatic_times_and_new_rows_need_no_refresh(world, lock, db, row):
    world.sql("postgres", "CREATE TABLE IF NOT EXISTS bank_note (id serial, views int, created timestamptz, modified timestamptz, seen timestamptz)")
    notes = orders(db, "Note")
    old = notes.create()
    new = notes.model()
    with lock(row.name, db):
        old.views = F("views") + 1
        old.save(update_fields=["views", "seen"])
        notes.bulk_create([new])
        new.views += 1
        new.save()
    assert notes.filter(id__in=[old.id, new.id], views=1).count() == 2


@only_postgres
def test_any_error_after_a_commit_tells_of_it(fences, row):
    with pytest.raises(ZeroDivisionError, match="may have committed"), fences.transaction(row.name, using="postgres-deny"):
        pay("postgres-deny", row)
        transaction.on_commit(lambda: 1 / 0, "postgres-deny")


def test_transaction_that_loses_its_write_to_a_caught_error_fails(fences, store, row):
    def work(savepoint):
        with fences.transaction(row.name, using=db):
            pay(db, row)
            with suppress(IntegrityError), savepoint:
                orders(db).create(id=row.id, paid=0)

    db = f"{store}-deny"
    with pytest.raises(TransactionManagementError):
        work(nullcontext())
    work(atomic(db))
    assert row.paid == 1
