"""The interface of a lock service, and how one lock is taken and released. A lock's own requests carry no token."""

import asyncio
import logging
import threading
from collections.abc import AsyncIterator, Awaitable, Iterator
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, Protocol

from ._calls import within
from ._errors import UsageError

log = logging.getLogger("fencegate")


class Locks(Protocol):
    """A lock service. A function with `@contextmanager` or `@asynccontextmanager` fits."""

    def __call__(self, name: str, wait: float, /) -> AbstractContextManager[int] | AbstractAsyncContextManager[int]:
        """Entering takes the lock and gives its token, or raises `LockNotTakenError` after `wait` seconds.

        The token must come from a step that proves the lock, and must be higher than all earlier ones.
        """


@contextmanager
def take(locks: Locks, name: str, wait: float) -> Iterator[int]:
    with within(None):
        lock = locks(name, wait)
        if not isinstance(lock, AbstractContextManager):
            raise UsageError("these locks are asynchronous. Write `async with fences.hold(…)`")
        token = lock.__enter__()
    try:
        yield _checked(token)
    finally:
        with releasing(name):
            lock.__exit__(None, None, None)


@asynccontextmanager
async def take_async(locks: Locks, name: str, wait: float) -> AsyncIterator[int]:
    with within(None):
        lock = locks(name, wait)
        if not isinstance(lock, AbstractAsyncContextManager):
            lock = _LockThread(lock, name)
        token = await lock.__aenter__()
    try:
        yield _checked(token)
    finally:
        with releasing(name):
            await finish(lock.__aexit__(None, None, None))


@contextmanager
def releasing(name: str) -> Iterator[None]:
    """An error of a release would hide whether the work was committed, so it only goes to the log."""
    try:
        with within(None):
            yield
    except Exception:
        log.warning("the lock %r was not released. It ends with its lease", name, exc_info=True)


async def finish[T](step: Awaitable[T]) -> T:
    """Lets a step end in spite of a cancellation. After a short time, the step goes on in the background."""
    task = asyncio.ensure_future(step)
    _steps.add(task)
    task.add_done_callback(_steps.discard)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task], timeout=_GRACE_SECONDS)
        raise


class _LockThread(AbstractAsyncContextManager[int]):
    """Holds a blocking lock on its own thread. In a shared pool, the waiters would leave no thread for the holder."""

    def __init__(self, lock: AbstractContextManager[int], name: str) -> None:
        self._lock = lock
        self._name = name
        self._token: Future[int] = Future()
        self._released: Future[None] = Future()
        self._work_ended = threading.Event()
        # The thread must be able to set its results after a cancellation.
        self._token.set_running_or_notify_cancel()
        self._released.set_running_or_notify_cancel()

    async def __aenter__(self) -> int:
        threading.Thread(target=self._run, name="fencegate-lock", daemon=True).start()
        try:
            return await asyncio.wrap_future(self._token)
        except BaseException:
            self._work_ended.set()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._work_ended.set()
        await asyncio.wrap_future(self._released)

    def _run(self) -> None:
        try:
            self._token.set_result(self._lock.__enter__())
        except BaseException as error:  # noqa: BLE001 (the task raises it)
            self._token.set_exception(error)
            return
        self._work_ended.wait()
        with releasing(self._name):
            self._lock.__exit__(None, None, None)
        self._released.set_result(None)


def _checked(token: object) -> int:
    if isinstance(token, bool) or not isinstance(token, int) or not 0 <= token < 2**64:
        raise UsageError(f"a lock must give its token as an int from 0 to 2**64 - 1, not {token!r}")
    return token


_GRACE_SECONDS = 2
# The event loop keeps only weak references to its tasks.
_steps: set[asyncio.Future[Any]] = set()
