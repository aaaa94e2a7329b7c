"""Runs the same work under both calls of the library, and under redis-py's plain lock as the control."""

import asyncio
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest
from fencegate import (
    AlreadyCommittedError,
    FencedError,
    Fences,
    LockNotTakenError,
    Reason,
)
from fencegate.redis import RedisLocks
from redis.exceptions import LockNotOwnedError

only_first = pytest.mark.parametrize("set_up", ["first"])
only_second = pytest.mark.parametrize("set_up", ["second"])


class Lock:
    """`way` names the connections. Those of the control have no gate, no guard and no library."""

    def __init__(self, form, client, set_up, timeout=600, renew=False, share=True):
        self.form, self.client, self.set_up, self.timeout = form, client, set_up, timeout
        self.is_plain = form == "plain"
        self.way = "plain" if self.is_plain else "pass"
        self.checks_origin = set_up == "first" and not self.is_plain
        locks = RedisLocks(client, timeout=timeout, renew=renew)
        self.fences = Fences(locks, share=share) if set_up == "first" else Fences.of(locks)

    def changed(self, **options):
        return Lock(self.form, self.client, self.set_up, **options)

    def __call__(self, name, using):
        if self.is_plain:
            return self.plain(name)
        return self.fences.hold(name) if self.form == "hold" else self.fences.transaction(name, using=using)

    def in_task(self, name, using):
        return self.plain_in_task(name) if self.is_plain else self(name, using)

    @contextmanager
    def plain(self, name):
        with suppress(LockNotOwnedError), self.client.lock(name, timeout=self.timeout, sleep=0.01):
            yield

    @asynccontextmanager
    async def plain_in_task(self, name):
        lock = self.client.lock(name, timeout=self.timeout)
        while not lock.acquire(blocking=False):
            await asyncio.sleep(0.01)
        try:
            yield
        finally:
            lock.release()


def retry(work):
    """What the guide says."""
    for _ in range(3):
        try:
            with suppress(AlreadyCommittedError):
                work()
            return
        except FencedError as error:
            assert error.reason is Reason.STALE_TOKEN
        except LockNotTakenError:
            pass
    pytest.fail("each try was refused")


def once(step):
    steps = [step]
    return lambda: steps and steps.pop()()
