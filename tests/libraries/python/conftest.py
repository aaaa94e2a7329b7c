"""Starts the servers once, and runs the async tests on one event loop."""

import asyncio
import inspect
import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import django_project
import pymysql
import pytest
from comparison import Lock
from fencegate import Fences
from fencegate.redis import RedisLocks
from sqlalchemy.util import greenlet_spawn
from sqlalchemy_engines import ASYNC, SYNC, Engines
from world import Row, World

LOOP = asyncio.new_event_loop()
signal.signal(signal.SIGTERM, signal.default_int_handler)
signal.signal(signal.SIGALRM, lambda *_: pytest.exit("a test has taken more than 5 minutes", 1))
os.environ |= {"no_proxy": "*", "AWS_EC2_METADATA_DISABLED": "true"}
# Django takes psycopg if it can import it.
if os.environ.get("DJANGO_DRIVER") == "psycopg2":
    sys.modules["psycopg"] = None
elif os.environ.get("DJANGO_DRIVER") == "pymysql":
    pymysql.install_as_MySQLdb()


def pytest_runtest_setup():
    signal.alarm(300)


def pytest_pyfunc_call(pyfuncitem):
    """A plain test can use an async driver too, in the way of SQLAlchemy's `run_sync`."""
    test = pyfuncitem.obj
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    if inspect.iscoroutinefunction(test):
        LOOP.run_until_complete(test(**arguments))
    elif getattr(pyfuncitem.funcargs.get("engines"), "is_async", False):
        LOOP.run_until_complete(greenlet_spawn(test, **arguments))
    else:
        test(**arguments)
    return True


@pytest.fixture(scope="session")
def loop():
    return LOOP


@pytest.fixture(scope="session")
def world():
    with tempfile.TemporaryDirectory(prefix="python-") as folder, ExitStack() as stack:
        world = World(stack, Path(folder), os.path.abspath(os.environ["FENCEGATE_BIN"]))
        world.need("redis", "postgres", "mysql", "guards", "gate")
        yield world


@pytest.fixture(params=["first", "second"])
def set_up(request):
    return request.param


@pytest.fixture
def fences(world, set_up):
    make = Fences if set_up == "first" else Fences.of
    return make(RedisLocks(world.redis, timeout=600), headers_only=True)


@pytest.fixture
def store():
    return "redis"


@pytest.fixture
def row(world, store):
    return Row(world, store)


@pytest.fixture
def other(world, store):
    return Row(world, store)


@pytest.fixture(params=["plain", "hold", "transaction", "hold-second", "transaction-second"])
def lock(request, world):
    form, _, set_up = request.param.partition("-")
    return Lock(form, world.redis, set_up or "first")


@pytest.fixture(params=["plain", "test-hold", "test-transaction", "gate-hold", "gate-transaction"])
def mode(request, world, monkeypatch):
    """The plain lock, and the advised set-up in test mode and behind the gate."""
    place, _, form = request.param.partition("-")
    lock = Lock(form or "plain", world.redis, "second")
    if place == "test":
        # Nothing public turns the mode off again.
        monkeypatch.setattr("fencegate._test_mode.is_on", True)
        lock.way = "test"
    return lock


@pytest.fixture(scope="session")
def project(world):
    yield from django_project.set_up(world)


@pytest.fixture(scope="session")
def all_engines(world, loop):
    engines = {driver: Engines(world, driver) for driver in SYNC + ASYNC}
    yield engines
    for ways in engines.values():
        for engine in ways.values():
            loop.run_until_complete(greenlet_spawn(engine.dispose))


@pytest.fixture(params=SYNC + ASYNC)
def driver(request):
    return request.param


@pytest.fixture
def engines(all_engines, driver):
    return all_engines[driver]
