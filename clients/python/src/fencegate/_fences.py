"""`Fences`, which is all that the application's work sees of the library."""

import functools
import inspect
import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Self, cast

from . import _test_mode, _wire
from ._calls import (
    current_call,
    holding_block,
    open_block,
    reaches_stores,
    stores,
    within,
)
from ._errors import UsageError
from ._hold import Hold, Sharing
from ._locks import Locks
from ._one_transaction import Database, OneTransaction
from ._set_up import SetUp, note_use

Scope = Callable[[], AbstractContextManager[None]]
_LEASE_SECONDS = 30


class Fences:
    """Takes the locks of one lock service. All threads and tasks can share it. Make it with `Fences.of`.

    The constructor gives the first set-up, which refuses objects from before the lock, and checks nothing in test mode.
    With `share=False`, `hold` in a task that a call has started waits for the real lock, unless the task is carried.
    """

    def __init__(self, locks: Locks, *, wait: float = 60, headers_only: bool = False, share: bool = True) -> None:
        self._configure(locks, wait, headers_only, Sharing.WITH_CONTEXT if share else Sharing.WITH_CARRY, SetUp.FIRST)

    @classmethod
    def of(cls, locks: Locks | Any, /, *, wait: float = 60, headers_only: bool = False) -> Self:
        """The advised set-up. `locks` is a client of redis-py or kazoo, or any `Locks`. A living holder keeps its lock.

        A call waits at most `wait` seconds for its locks. `headers_only` allows calls although no store is attached.
        """
        fences = cls.__new__(cls)
        fences._configure(_locks_of(locks), wait, headers_only, Sharing.WITH_CARRY, SetUp.SECOND)
        return fences

    def _configure(self, locks: Locks, wait: float, headers_only: bool, sharing: Sharing, set_up: SetUp) -> None:
        if not callable(locks):
            raise TypeError(f"Fences needs locks, not a {type(locks).__name__}. Write Fences.of(redis.Redis())")
        self._locks = locks
        self._wait = _checked_wait(wait)
        self._headers_only = headers_only
        self._sharing = sharing
        self._set_up = set_up
        note_use(set_up)

    def transaction(self, name: str, /, *more: str, using: object = "default", wait: float | None = None) -> OneTransaction:
        """For `with` or `async with`: takes the locks, runs the block as one transaction, and commits it.

        `using` is the name of a database in Django, a session or connection of SQLAlchemy, or a connection of psycopg.
        """
        names = _sorted(name, *more)
        database = _database_of(using)
        return OneTransaction(self._hold(names, wait, Sharing.NEVER, database.target), database)

    def hold(self, name: str, /, *more: str, wait: float | None = None) -> Hold:
        """For `with` or `async with`: takes the locks, and sends their tokens with all work in the block."""
        hold = self._hold(_sorted(name, *more), wait, self._sharing, None)
        if reaches_stores(self._set_up) and not (stores or self._headers_only):
            raise UsageError(
                'no store would get the token. Add "fencegate.django" to INSTALLED_APPS, or call '
                "fencegate.sqlalchemy.attach(engine) or fencegate.redis.attach(client). "
                "If you only use headers(), add headers_only=True to your Fences"
            )
        return hold

    def carry[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Binds a function to the present call's tokens, whenever and on whichever thread it runs."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("a generator runs with the tokens of its reader. Carry the function that reads it")
        block = open_block()
        scope = functools.partial(within, block.call if block else None, holding_block())
        if inspect.iscoroutinefunction(function):
            return cast(Callable[P, T], _carry_async(scope, function))

        @functools.wraps(function)
        def carried(*args: P.args, **kwargs: P.kwargs) -> T:
            with scope():
                result = function(*args, **kwargs)
            return cast(T, _await_within(scope, result)) if inspect.iscoroutine(result) else result

        return carried

    def headers(self) -> dict[str, str]:
        """The header fields for a request to HTTP or S3. Outside a call there are none."""
        call = current_call()
        if call is None:
            return {}
        call.check()
        return {} if _test_mode.is_on else _wire.http_fields(call.tokens)

    def check(self, headers: Mapping[str, str]) -> None:
        """Inside a call, raises the library's exception if these fields belong to an error of the gate."""
        call = current_call()
        if call and (refusal := _wire.http_refusal(headers)):
            raise call.fail(_wire.at_commit(refusal))

    def _hold(self, names: list[str], wait: float | None, sharing: Sharing, using: object) -> Hold:
        return Hold(self._locks, names, self._wait if wait is None else _checked_wait(wait), sharing, self._set_up, using)


def _sorted(*names: str) -> list[str]:
    for name in names:
        _wire.check_name(name)
    # The order of code points is that of the UTF-8 bytes.
    return sorted(set(names))


def _locks_of(service: Any) -> Locks:
    packages = set() if callable(service) else _packages_of(service)
    if "redis" in packages and hasattr(service, "register_script"):
        from .redis import RedisLocks

        return RedisLocks(service, timeout=_LEASE_SECONDS, renew=True)
    if "kazoo" in packages:
        from .kazoo import KazooLocks

        return KazooLocks(service)
    return cast(Locks, service)


def _packages_of(instance: object) -> set[str]:
    return {each.__module__.partition(".")[0] for each in type(instance).__mro__}


def _database_of(using: object) -> Database:
    """Imports only the framework that the application uses."""
    packages = _packages_of(using)
    if isinstance(using, str) and "fencegate.django.apps" in sys.modules:
        from .django._database import DjangoDatabase

        return DjangoDatabase(using)
    if "sqlalchemy" in packages:
        from .sqlalchemy._database import SQLAlchemyDatabase

        return SQLAlchemyDatabase(using)
    if "psycopg" in packages:
        from ._psycopg import PsycopgDatabase

        return PsycopgDatabase(using)
    raise UsageError(
        'transaction(…) needs a database. In Django, add "fencegate.django" to INSTALLED_APPS. '
        "Otherwise, pass a session or connection of SQLAlchemy, or a connection of psycopg 3, as `using`"
    )


def _carry_async[**P, T](scope: Scope, function: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
    @functools.wraps(function)
    async def carried(*args: P.args, **kwargs: P.kwargs) -> T:
        return await _await_within(scope, function(*args, **kwargs))

    return carried


async def _await_within[T](scope: Scope, work: Awaitable[T]) -> T:
    with scope():
        return await work


def _checked_wait(wait: float) -> float:
    if not wait >= 0:
        raise ValueError(f"wait must be 0 or more seconds, not {wait!r}")
    # The system refuses longer times, such as `math.inf`.
    return min(wait, threading.TIMEOUT_MAX / 2)
