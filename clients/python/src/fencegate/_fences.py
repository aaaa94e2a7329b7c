"""`Fences`, which is all that the application's work sees of the library."""

import functools
import inspect
import threading
from collections.abc import Awaitable, Callable, Mapping
from typing import ParamSpec, TypeVar, cast

from . import _wire
from ._calls import Block, current_block, current_call, stores, within
from ._errors import UsageError
from ._hold import Hold
from ._locks import Locks

P = ParamSpec("P")
T = TypeVar("T")


class Fences:
    """Takes the locks of one lock service. All threads and tasks can share it.

    A call waits at most `wait` seconds for its locks. `headers_only` allows calls although no store is attached.
    """

    def __init__(self, locks: Locks, *, wait: float = 60, headers_only: bool = False) -> None:
        if not callable(locks):
            raise TypeError("Fences needs locks, as in Fences(RedisLocks(client, timeout=30))")
        self._locks = locks
        self._wait = _checked_wait(wait)
        self._headers_only = headers_only

    def hold(self, name: str, /, *more: str, wait: float | None = None) -> Hold:
        """For `with` or `async with`: takes the locks, and sends their tokens with all work in the block."""
        names = (name, *more)
        for each in names:
            _wire.check_name(each)
        if not stores and not self._headers_only:
            raise UsageError(
                'no store would get the token. Add "fencegate.django" to INSTALLED_APPS, or call '
                "fencegate.sqlalchemy.attach(engine) or fencegate.redis.attach(client). "
                "If you only use headers(), write Fences(locks, headers_only=True)"
            )
        # The order of code points is that of the UTF-8 bytes.
        return Hold(self._locks, sorted(set(names)), self._wait if wait is None else _checked_wait(wait))

    def carry(self, function: Callable[P, T]) -> Callable[P, T]:
        """Binds a function to the present call's tokens, whenever and on whichever thread it runs."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("a generator runs with the tokens of its reader. Carry the function that reads it")
        block = current_block.get()
        if inspect.iscoroutinefunction(function):
            return cast(Callable[P, T], _carry_async(block, function))

        @functools.wraps(function)
        def carried(*args: P.args, **kwargs: P.kwargs) -> T:
            with within(block):
                result = function(*args, **kwargs)
            return cast(T, _await_within(block, result)) if inspect.iscoroutine(result) else result

        return carried

    def headers(self) -> dict[str, str]:
        """The header fields for a request to HTTP or S3. Outside a call there are none."""
        call = current_call()
        if call is None:
            return {}
        call.check()
        return _wire.http_fields(call.tokens)

    def check(self, headers: Mapping[str, str]) -> None:
        """Inside a call, raises `FencedError` or `CommitUnknownError` if these fields belong to an error of the gate."""
        call = current_call()
        if call and (refusal := _wire.http_refusal(headers)):
            raise call.fail(_wire.at_commit(refusal))


def _carry_async(block: Block | None, function: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
    @functools.wraps(function)
    async def carried(*args: P.args, **kwargs: P.kwargs) -> T:
        return await _await_within(block, function(*args, **kwargs))

    return carried


async def _await_within(block: Block | None, work: Awaitable[T]) -> T:
    with within(block):
        return await work


def _checked_wait(wait: float) -> float:
    if not wait >= 0:
        raise ValueError(f"wait must be 0 or more seconds, not {wait!r}")
    # The system refuses longer times, such as `math.inf`.
    return min(wait, threading.TIMEOUT_MAX / 2)
