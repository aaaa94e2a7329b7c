"""The application's tests. Without TEST_MODE they take a plain mutex, as the control."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest
import redis
import sqlalchemy as sa
from django.db import connection, transaction
from django.db.models import F
from fencegate import Fences, LockNotTakenError, UsageError
from fencegate.redis import RedisLocks
from fencegate.sqlalchemy import attach
from sqlalchemy.orm import Session
from till.models import Order

HAS_LIBRARY = "TEST_MODE" in os.environ
IS_SECOND = os.environ["SET_UP"] == "second"
client = redis.Redis(unix_socket_path="no-server")
fences = Fences.of(client) if IS_SECOND else Fences(RedisLocks(client, timeout=30))
with_library = pytest.mark.skipif(not HAS_LIBRARY, reason="the control has no named locks")
in_both_kinds_of_test = pytest.mark.parametrize(
    "flushes", [pytest.param(each, marks=pytest.mark.django_db(transaction=each)) for each in (False, True)]
)


def refused_in_production(words):
    return pytest.raises(UsageError, match=words) if IS_SECOND else nullcontext()


@pytest.fixture
def engine(transactional_db):
    Order.objects.create(id=7, paid=0)
    driver = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}[connection.vendor]
    parts = (connection.settings_dict[key] or None for key in ("USER", "PASSWORD", "HOST", "PORT", "NAME"))
    options = {"check_same_thread": False} if driver == "sqlite" else {}
    engine = sa.create_engine(sa.URL.create(driver, *parts), poolclass=sa.NullPool, connect_args=options)
    if driver == "sqlite":
        # SQLAlchemy's advice for savepoints.
        sa.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        sa.event.listen(engine, "begin", lambda db: db.exec_driver_sql("BEGIN"))
    if HAS_LIBRARY:
        attach(engine)
    return engine


@pytest.mark.parametrize("call", [fences.hold, fences.transaction])
@in_both_kinds_of_test
def test_payment(flushes, call):
    assert connection.in_atomic_block != flushes
    order = Order.objects.create(id=7, paid=0)
    Order.objects.update(paid=10)
    with call("order/7") if HAS_LIBRARY else threading.Lock():
        order.refresh_from_db()
        order.paid += 1
        order.save()
    assert Order.objects.get().paid == 11


@with_library
@in_both_kinds_of_test
def test_misplaced_transaction(flushes):
    Order.objects.create(id=7, paid=0)
    with refused_in_production("inside a transaction"), transaction.atomic(), fences.hold("order/7"):
        pass
    with refused_in_production("inside a transaction"), fences.transaction("order/7"), fences.transaction("order/8"):
        pass
    for _ in range(2):
        with fences.hold("job"), fences.transaction("order/7"), fences.transaction("order/7"):
            Order.objects.update(paid=F("paid") + 1)
    assert Order.objects.get().paid == 2


@with_library
@pytest.mark.parametrize("joins", ["conditional_savepoint", "create_savepoint"])
def test_misplaced_transaction_of_a_session(engine, joins):
    add_one = sa.text("UPDATE till_order SET paid = paid + 1")
    with engine.connect() as db, db.begin() as outer, Session(db, join_transaction_mode=joins) as session:
        for _ in range(2):
            with fences.hold("job"):
                with fences.transaction("order/7", using=session), session.begin():
                    session.execute(add_one)
                with fences.hold("order/7"):
                    session.execute(add_one)
                    session.commit()
                    session.scalar(sa.text("SELECT paid FROM till_order"))
            session.commit()
        with fences.transaction("order/7", using=db):
            db.execute(add_one)
        assert db.scalar(sa.text("SELECT paid FROM till_order")) == 5
        with refused_in_production("inside a transaction"), session.begin(), fences.hold("order/7"):
            pass
        with refused_in_production("Commit inside"), fences.hold("order/7"):
            session.execute(add_one)
        session.close()
        outer.rollback()
    assert Order.objects.get().paid == 0


@with_library
def test_view_on_another_thread_uses_the_tests_session(engine):
    def view():
        with fences.hold("order/7"):
            session.execute(sa.text("UPDATE till_order SET paid = paid + 1"))
            session.commit()

    with engine.connect() as db, db.begin(), Session(db, join_transaction_mode="create_savepoint") as session:
        session.execute(sa.text("UPDATE till_order SET paid = 10"))
        session.commit()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(view).result()
        assert db.scalar(sa.text("SELECT paid FROM till_order")) == 11


def test_session_inside_an_outer_transaction(engine):
    with engine.connect() as db, db.begin() as outer, Session(db) as session:
        session.execute(sa.text("UPDATE till_order SET paid = 10"))
        with fences.transaction("order/7", using=session) if HAS_LIBRARY else threading.Lock():
            session.execute(sa.text("UPDATE till_order SET paid = paid + 1"))
        assert db.scalar(sa.text("SELECT paid FROM till_order")) == 11
        outer.rollback()
    assert Order.objects.get().paid == 0


@with_library
def test_locks_exclude_other_threads():
    def enter():
        with fences.hold("a", wait=0):
            return fences.headers()

    with ThreadPoolExecutor(1) as pool, fences.hold("a"):
        assert isinstance(pool.submit(enter).exception(), LockNotTakenError)
        assert pool.submit(fences.carry(enter)).result() == enter() == {}
