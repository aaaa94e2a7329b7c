"""The application's tests. Without TEST_MODE they take a plain mutex, as the control."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import sqlalchemy as sa
from django.db import connection
from fencegate import Fences, LockNotTakenError
from fencegate.redis import RedisLocks
from fencegate.sqlalchemy import attach
from sqlalchemy.orm import Session
from till.models import Order

HAS_LIBRARY = "TEST_MODE" in os.environ
fences = Fences(RedisLocks(redis.Redis(unix_socket_path="no-server"), timeout=30))


@pytest.mark.parametrize("call", [fences.hold, fences.transaction])
@pytest.mark.parametrize("flushes", [pytest.param(each, marks=pytest.mark.django_db(transaction=each)) for each in (False, True)])
def test_payment(flushes, call):
    assert connection.in_atomic_block != flushes
    order = Order.objects.create(id=7, paid=0)
    Order.objects.update(paid=10)
    with call("order/7") if HAS_LIBRARY else threading.Lock():
        order.refresh_from_db()
        order.paid += 1
        order.save()
    assert Order.objects.get().paid == 11


def test_session_inside_an_outer_transaction(transactional_db):
    Order.objects.create(id=7, paid=0)
    driver = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}[connection.vendor]
    parts = (connection.settings_dict[key] or None for key in ("USER", "PASSWORD", "HOST", "PORT", "NAME"))
    engine = sa.create_engine(sa.URL.create(driver, *parts), poolclass=sa.NullPool)
    if HAS_LIBRARY:
        attach(engine)
    with engine.connect() as db, db.begin() as outer, Session(db) as session:
        session.execute(sa.text("UPDATE till_order SET paid = 10"))
        with fences.transaction("order/7", using=session) if HAS_LIBRARY else threading.Lock():
            session.execute(sa.text("UPDATE till_order SET paid = paid + 1"))
        assert db.scalar(sa.text("SELECT paid FROM till_order")) == 11
        outer.rollback()
    assert Order.objects.get().paid == 0


@pytest.mark.skipif(not HAS_LIBRARY, reason="the control has no named locks")
def test_locks_exclude_other_threads():
    def enter():
        with fences.hold("a", wait=0):
            return fences.headers()

    with ThreadPoolExecutor(1) as pool, fences.hold("a"):
        assert isinstance(pool.submit(enter).exception(), LockNotTakenError)
        assert pool.submit(fences.carry(enter)).result() == enter() == {}
