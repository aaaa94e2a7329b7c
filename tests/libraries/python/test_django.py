"""Django with a database for each store and way. `missing: deny` shows that every statement has the token."""

import asyncio
import io
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from asgiref.sync import async_to_sync
from comparison import only_first
from django.db import IntegrityError, OperationalError, connections, transaction
from django.db.models import F
from django.db.transaction import atomic
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django_project import orders, pay, run, urlpatterns
from fencegate import (
    AlreadyCommittedError,
    CommitUnknownError,
    FencedError,
    Reason,
    UsageError,
)
from world import refused

pytestmark = pytest.mark.usefixtures("project")
only_postgres = pytest.mark.parametrize("store", ["postgres"])


@pytest.fixture(params=["postgres", "mysql"])
def store(request):
    return request.param


@pytest.fixture
def db(store):
    return f"{store}-deny"


@pytest.fixture(params=[atomic, lambda _: ExitStack()], ids=["atomic", "autocommit"])
def scope(request):
    return request.param


@pytest.mark.parametrize("way", ["deny", "special"])
def test_new_and_old_connections_carry_all_locks(fences, store, row, other, way, scope):
    db = f"{store}-{way}"
    connections[db].close()
    for _ in range(2):
        with fences.hold(row.name, other.name, "é,=%s'\\ x"), scope(db):
            pay(db, row)
            pay(db, other)
    assert (row.paid, other.paid) == (2, 2)


def test_old_holder_is_refused_in_an_inner_call(fences, db, row, scope):
    with refused(), fences.hold(row.name), scope(db):
        order = orders(db).get(id=row.id)
        row.take_over()
        with suppress(FencedError), fences.hold(row.name), scope(db):
            order.save()
    with fences.hold(row.name), scope(db):
        pay(db, row)
    assert row.paid == 101


def test_refused_commit_runs_no_hook(fences, db, row):
    with refused(), fences.hold(row.name), atomic(db):
        pay(db, row)
        transaction.on_commit(lambda: pytest.fail("the hook has run"), db)
        row.take_over()
    with fences.hold(row.name), atomic(db):
        pay(db, row)
    assert row.paid == 101


def test_hooks_carry_the_token_and_can_take_a_lock(fences, db, row, other):
    def hook():
        pay(db, row)
        with fences.hold(other.name), atomic(db):
            pay(db, other)

    with fences.hold(row.name), atomic(db):
        pay(db, row)
        transaction.on_commit(hook, db)
    assert (row.paid, other.paid) == (2, 1)


def test_guard_refuses_a_forgotten_lock_and_another_order(fences, store, row, other):
    db = f"{store}-pass"
    with refused(Reason.WRONG_LOCK), fences.hold(row.name), atomic(db):
        pay(db, row)
        with suppress(FencedError), atomic(db):
            pay(db, other)
    with refused(Reason.MISSING_TOKEN):
        pay(db, row)
    assert (row.paid, other.paid) == (0, 0)


def test_isolation_level_and_savepoint_can_come_first(fences, db, row):
    with fences.hold(row.name), atomic(db):
        run(db, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        with pytest.raises(IntegrityError), atomic(db):
            orders(db).create(id=row.id, paid=0)
        pay(db, row)
    assert row.paid == 1


@pytest.mark.parametrize("way", ["direct", "observe"])
def test_call_fails_without_an_enforcing_gate(fences, store, row, way, scope):
    with refused(Reason.NO_GATE), fences.hold(row.name), scope(f"{store}-{way}"):
        pay(f"{store}-{way}", row)


def test_commit_with_a_lost_answer_is_unknown(world, fences, store, row, scope):
    db = f"{store}-relay"
    with pytest.raises(CommitUnknownError), fences.hold(row.name), scope(db):
        world.relays[store].lose_commit(store)
        run(db, row.add_one)
    world.relays[store].sent = b""
    with fences.hold(row.name), atomic(db):
        pay(db, row)
    assert row.paid == 2
    assert world.relays[store].sent.count(row.name.encode()) == 1


@only_postgres
def test_rejected_commit_keeps_its_error(fences, db, row, scope):
    with pytest.raises(IntegrityError), fences.hold(row.name), scope(db):
        run(db, "INSERT INTO receipts VALUES (0), (0)")


def test_raw_cursor_and_iterator(fences, db, row, other, scope):
    with fences.hold(row.name, other.name), scope(db), connections[db].cursor() as cursor:
        cursor.executemany("UPDATE orders SET paid = paid + 1 WHERE id = %s", [[row.id], [other.id]])
        assert cursor.rowcount == 2
        cursor.callproc("pay", [row.id])
        for order in orders(db).filter(id__in=[row.id, other.id]).iterator(chunk_size=1):
            pay(db, order)
        assert run(db, row.select) == [(3,)]
    assert (row.paid, other.paid) == (3, 2)


@pytest.mark.parametrize("store", ["mysql"])
def test_procedure_with_rows_needs_a_transaction(fences, db, row):
    with fences.hold(row.name):
        with pytest.raises(UsageError, match="needs a transaction"):
            run(db, f"CALL pay_and_tell({row.id})")
        with atomic(db):
            assert run(db, f"CALL pay_and_tell({row.id})") == [(7,)]
    assert row.paid == 1


@pytest.mark.parametrize("store", ["mysql"])
def test_token_is_sent_again_after_a_deadlock(world, fences, db, row, other):
    # The server rolls back the transaction that has written less.
    with ThreadPoolExecutor(1) as pool, world.connect("mysql", "shop") as rival:
        rival.begin()
        rival.query("INSERT INTO orders SELECT 1000000 + seq, 0 FROM seq_1_to_50")
        rival.query(f"{other.select} FOR UPDATE")
        with fences.hold(row.name), atomic(db):
            run(db, f"{row.select} FOR UPDATE")
            waiting = pool.submit(rival.query, f"{row.select} FOR UPDATE")
            with pytest.raises(OperationalError, match="Deadlock"):
                run(db, f"{other.select} FOR UPDATE")
            waiting.result()
            rival.rollback()
            run(db, row.add_one)
    assert row.paid == 1


@only_postgres
def test_copy_with_the_debug_cursor(world, fences, db, row, scope):
    with fences.hold(row.name), scope(db), CaptureQueriesContext(connections[db]), connections[db].cursor() as cursor:
        if hasattr(cursor, "copy"):
            with cursor.copy("COPY orders FROM STDIN") as copy:
                copy.write_row([-row.id, 5])
            assert list(cursor.stream(row.select)) == [(0,)]
        else:
            cursor.copy_expert("COPY orders FROM STDIN", io.StringIO(f"{-row.id}\t5\n"))
    assert world.paid("postgres", [-row.id]) == [5]


def test_transaction_that_is_left_open_is_rolled_back(fences, store, db, row):
    manual = f"{store}-manual"
    with ExitStack() as later, pytest.raises(UsageError, match="Commit inside"), fences.hold(row.name):
        later.enter_context(atomic(db))
        pay(db, row)
    with pytest.raises(UsageError, match="Commit inside"), fences.hold(row.name):
        pay(manual, row)
    with fences.hold(row.name):
        pay(manual, row)
        transaction.commit(manual)
        assert run(manual, row.select) == [(1,)]


def test_only_listed_databases_stay_unfenced(fences, row):
    with atomic("notes"), fences.hold(row.name):
        assert run("notes", "SELECT 1") == [(1,)]
        with pytest.raises(UsageError, match="FENCEGATE_UNFENCED"):
            run("default", "SELECT 1")


def test_instance_from_before_the_lock_needs_a_refresh(fences, store, row):
    lazy = orders(f"{store}-pass").filter(id=row.id)
    order = lazy.get()
    row.take_over()
    with fences.hold(row.name):
        assert (order.paid, lazy[0].paid) == (0, 100)
        order.refresh_from_db()
        assert order.paid == 100


@only_postgres
@only_first
def test_values_from_before_the_lock_are_not_saved(fences, db, row, other):
    with fences.hold(row.name):
        cached = pickle.dumps(orders(db).get(id=row.id))
    with fences.hold(other.name):
        stale = [orders(db).get(id=row.id)]
    stale += [orders("postgres-pass").get(id=row.id), pickle.loads(cached)]
    row.take_over()
    with fences.hold(row.name):
        for order in stale:
            order.paid += 1
            order.refresh_from_db(fields=["id"])
            for options in ({}, {"update_fields": ["paid"]}):
                with pytest.raises(UsageError, match="refresh_from_db"):
                    order.save(**options)
            with pytest.raises(UsageError, match="refresh_from_db"):
                orders(db).bulk_update(iter([order]), ["paid"])
    assert row.paid == 100


@only_postgres
def test_older_instance_is_saved_with_new_values_or_an_expression(fences, db, row):
    whole, part, computed = (orders("postgres-pass").get(id=row.id) for _ in range(3))
    deferred = orders("postgres-pass").only("id").get(id=row.id)
    new = orders(db).model(id=row.id, paid=10)
    with fences.hold(row.name):
        new.save(using=db)
        new.save()
        for order, fields in ((whole, None), (part, ["paid"]), (deferred, ["id"])):
            order.refresh_from_db(fields=fields)
            order.paid += 1
            order.save()
        computed.paid = F("paid") + 1
        orders(db).bulk_update(iter([computed]), fields=["paid"])
    assert row.paid == 14


def test_flush_after_a_test_case_passes_the_guard(store, row, other):
    db = f"{store}-pass"
    connections[db].ops.execute_sql_flush([f"DELETE FROM orders WHERE id = {row.id}"])
    assert not orders(db).filter(id=row.id).exists()
    with refused(Reason.MISSING_TOKEN):
        pay(db, other)


def test_thread_has_the_token_only_with_carry(fences, db, row):
    with ThreadPoolExecutor(1) as pool:
        with fences.hold(row.name):
            carried = fences.carry(pay)
            pool.submit(carried, db, row).result()
            with refused(Reason.MISSING_TOKEN):
                pool.submit(pay, db, row).result()
        row.take_over()
        with pytest.raises(AlreadyCommittedError):
            pool.submit(carried, db, row).result()
        pool.submit(connections.close_all)
    assert row.paid == 101


def test_atomic_requests_names_its_cure(fences, db, row, monkeypatch):
    def view(request):
        with fences.hold(row.name):
            pay(db, row)
        return HttpResponse()

    monkeypatch.setitem(connections.settings[db], "ATOMIC_REQUESTS", True)
    urlpatterns[:] = [path("", view)]
    with pytest.raises(UsageError, match="non_atomic_requests"):
        Client().get("/")
    urlpatterns[:] = [path("", transaction.non_atomic_requests(db)(view))]
    Client().get("/")
    assert row.paid == 1


async def test_async_views_lose_no_update(fences, db, row, other):
    async def view(request, number):
        async with fences.hold(f"order/{number}"):
            order = await orders(db).aget(id=number)
            order.paid += 1
            await order.asave()
        return HttpResponse()

    urlpatterns[:] = [path("<int:number>", view)]
    await asyncio.gather(*(AsyncClient().get(f"/{each.id}") for each in [row, other] * 3))
    assert (row.paid, other.paid) == (3, 3)


def test_async_call_sees_the_transaction_of_its_thread(fences, db, row):
    async def work():
        async with fences.hold(row.name):
            pass

    with atomic(db), pytest.raises(UsageError, match="outside atomic"):
        async_to_sync(work)()
