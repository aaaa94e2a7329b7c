"""`transaction` shuts the old holder out, also if its work reads from a cache and has sent nothing yet."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from django.db import connections
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from django_project import orders
from sqlalchemy.orm import Session
from sqlalchemy_engines import SYNC, Order
from world import Row, refused


@pytest.fixture
def cachalot(project):
    from cachalot.settings import cachalot_settings

    with override_settings(CACHALOT_DATABASES=["postgres-pass", "mysql-pass"]):
        cachalot_settings.load()
        yield
        cachalot_settings.unload()


@contextmanager
def on_another_thread(block):
    """Gives a function that runs a step inside the block."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(block.__enter__).result()
        try:
            yield lambda step: pool.submit(step).result()
        finally:
            pool.submit(block.__exit__, None, None, None).result()
            pool.submit(connections.close_all)


@pytest.mark.parametrize("store", ["postgres", "mysql"])
def test_payment_that_reads_from_cachalot_loses_no_update(world, cachalot, fences, store, row):
    db = f"{store}-pass"

    def read():
        with CaptureQueriesContext(connections[db]) as queries:
            order = orders(db).get(id=row.id)
        assert not queries
        return order

    orders(db).get(id=row.id)
    late = fences.transaction(row.name, using=db)
    late.__enter__()
    old = read()
    world.redis.delete(row.name)
    with on_another_thread(fences.transaction(row.name, using=db)) as as_successor:
        new = as_successor(read)
        with refused():
            try:
                old.paid += 1
                old.save()
            finally:
                late.__exit__(None, None, None)
        new.paid += 100
        as_successor(new.save)
    assert row.paid == 100


@pytest.mark.parametrize("driver", SYNC)
@pytest.mark.parametrize("kind", ["connection", "session", "binds"])
def test_sqlalchemy_presents_the_token_before_the_work(world, project, fences, engines, kind):
    row = Row(world, engines.store)
    engine = engines["deny"]
    make = {"connection": engine.connect, "session": lambda: Session(engine), "binds": lambda: Session(binds={Order: engine})}[kind]
    with make() as using, refused(), fences.hold(row.name), engine.begin() as late:
        world.redis.delete(row.name)
        with on_another_thread(fences.transaction(row.name, using=using)):
            late.execute(sa.text(row.add_one))
    assert row.paid == 0
