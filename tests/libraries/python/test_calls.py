"""Which token a call, an inner call, a thread and a task get. These tests need no server."""

import asyncio
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import fencegate
import pytest
from fencegate import (
    AlreadyCommittedError,
    CommitUnknownError,
    FencedError,
    Fences,
    LockNotTakenError,
    Reason,
    UsageError,
)
from world import refused

STALE = {"fencegate-reason": "stale-token"}


class Counter:
    def __init__(self):
        self.taken, self.held = [], set()

    @contextmanager
    def __call__(self, name, wait):
        if name in self.held:
            raise LockNotTakenError(name)
        self.held.add(name)
        self.taken.append(name)
        yield len(self.taken)
        self.held.remove(name)


@pytest.fixture
def locks():
    return Counter()


@pytest.fixture
def fences(locks):
    return Fences(locks, headers_only=True)


def token(fences):
    return fences.headers().get("Fencing-Token")


def test_wheel_is_typed_needs_no_package_and_fails_without_a_store():
    package = Path(fencegate.__file__).parent
    code = "import fencegate; fencegate.Fences(print).hold('a')"
    ended = subprocess.run([sys.executable, "-BESc", code], cwd=package.parent, capture_output=True, text=True, check=False)
    assert "UsageError: no store would get the token" in ended.stderr
    assert (package / "py.typed").exists()


def test_locks_are_taken_once_in_the_order_of_their_bytes(fences, locks):
    with fences.hold("\U0001f600", "b", "\uffee", "B", "b"), fences.hold("b"):
        assert locks.taken == ["B", "b", "\uffee", "\U0001f600"]
    assert not locks.held


def test_inner_call_adds_its_lock_until_it_ends(fences):
    with fences.hold("a"):
        with fences.hold("a", "b,=%"):
            assert fences.headers() == {"Fencing-Token": "by-lock", "Fencing-Tokens": "a=1,b%2C%3D%25=2"}
        assert fences.headers() == {"Fencing-Token": "1", "Fencing-Lock": "a"}
    assert fences.headers() == {}


def test_first_lock_is_released_if_the_second_is_busy(fences, locks):
    locks.held.add("b")
    with pytest.raises(LockNotTakenError), fences.hold("a", "b"):
        pass
    assert locks.held == {"b"}


@pytest.mark.parametrize("name", ["", "a\n", "\x85", "\ud800", "é" * 513, 7, ["a"]], ids=range(7))
def test_bad_name_is_refused(fences, name):
    with pytest.raises((TypeError, ValueError)):
        fences.hold(name)


def test_failed_release_does_not_hide_the_result(fences, locks, caplog):
    with fences.hold("a"):
        locks.held.clear()
    assert "was not released" in caplog.text


def test_swallowed_or_wrapped_refusal_comes_out(fences):
    with refused(), fences.hold("a"), suppress(FencedError), fences.hold("a"):
        fences.check(STALE)
    with refused(), fences.hold("a"):
        try:
            fences.check(STALE)
        except FencedError as error:
            assert pickle.loads(pickle.dumps(error)).reason is Reason.STALE_TOKEN
            raise RuntimeError from error


def test_unknown_commit_outranks_a_refusal(fences):
    with pytest.raises(CommitUnknownError), fences.hold("a"):
        with suppress(CommitUnknownError):
            fences.check({"Fencegate-Reason": "upstream-failed"})
        fences.check(STALE)


def test_outer_call_can_try_an_inner_lock_again(fences):
    with fences.hold("job"):
        with refused(), fences.hold("a"):
            fences.check(STALE)
        with fences.hold("a"):
            assert fences.headers()["Fencing-Tokens"] == "job=1,a=3"


def test_pool_thread_never_gets_a_later_token(fences):
    with ThreadPoolExecutor(1) as pool:
        with fences.hold("a"):
            carried = fences.carry(token)
        with fences.hold("a"):
            assert pool.submit(carried, fences).result() == "1"
            assert pool.submit(token, fences).result() is None
            assert (carried(fences), token(fences)) == ("1", "2")


def test_wait_for_a_turn_is_bounded(fences):
    def inner():
        with fences.hold("a", wait=0):
            pass

    with fences.hold("a"):
        sibling = fences.carry(inner)
        with fences.hold("a"), pytest.raises(LockNotTakenError):
            sibling()


async def test_carried_coroutine_keeps_its_token(fences):
    async def work():
        return token(fences)

    async with fences.hold("a"):
        carried = [fences.carry(work), fences.carry(lambda: work())]
    async with fences.hold("a"):
        assert [await each() for each in carried] == ["1", "1"]


async def test_sibling_tasks_share_the_token_and_take_turns(fences):
    steps = []

    async def work():
        async with fences.hold("a"):
            steps.append(token(fences))
            await asyncio.sleep(0)
            steps.append("end")

    async with fences.hold("a"):
        await asyncio.gather(work(), work())
    assert steps == ["1", "end", "1", "end"]


@pytest.mark.parametrize("is_carried", [True, False])
async def test_task_that_outlives_its_call_keeps_the_token_only_with_carry(fences, locks, is_carried):
    go = asyncio.Event()

    async def late():
        await go.wait()
        before = token(fences)
        async with fences.hold("a"):
            assert locks.held == {"a"}
            return before, token(fences)

    async with fences.hold("a"):
        task = asyncio.create_task(fences.carry(late)() if is_carried else late())
    go.set()
    assert await task == ("1" if is_carried else None, "2")


async def test_without_sharing_only_a_carried_task_joins_the_call(locks):
    fences = Fences(locks, headers_only=True, share=False)
    async with fences.hold("a"):
        await enter(fences)
        await asyncio.create_task(fences.carry(enter)(fences))
        with pytest.raises(LockNotTakenError):
            await asyncio.create_task(enter(fences))
    assert locks.taken == ["a"]


async def test_inner_call_that_is_still_running_forbids_another_try(fences, locks):
    go = asyncio.Event()

    async def slow():
        async with fences.hold("b"):
            await go.wait()

    locks.held.add("a")
    with pytest.raises(AlreadyCommittedError):
        async with fences.hold("batch"):
            task = asyncio.create_task(slow())
            await asyncio.gather(task, enter(fences))
    go.set()
    await task
    with pytest.raises(LockNotTakenError):
        async with fences.hold("batch"):
            await asyncio.gather(slow())
            await asyncio.gather(enter(fences))


async def enter(fences):
    async with fences.hold("a"):
        pass


async def test_blocking_lock_that_comes_after_a_cancellation_is_released():
    granted, released = threading.Event(), threading.Event()
    asked = threading.Event()

    @contextmanager
    def slow(name, wait):
        asked.set()
        granted.wait()
        yield 1
        released.set()

    task = asyncio.create_task(enter(Fences(slow, headers_only=True)))
    await asyncio.to_thread(asked.wait)
    task.cancel()
    await asyncio.wait([task])
    granted.set()
    assert task.cancelled() and await asyncio.to_thread(released.wait, 120)


async def test_cancellation_does_not_stop_a_release():
    releasing, go, released = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @asynccontextmanager
    async def slow(name, wait):
        yield 1
        releasing.set()
        await go.wait()
        released.set()

    fences = Fences(slow, headers_only=True)
    task = asyncio.create_task(enter(fences))
    await releasing.wait()
    while task.cancel():
        await asyncio.sleep(0)
    go.set()
    assert task.cancelled() and await released.wait()
    with pytest.raises(UsageError, match="async with"), fences.hold("a"):
        pass
