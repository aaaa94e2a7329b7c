"""Fences each way in which a cursor of Django can run a statement."""

import functools
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any
from weakref import WeakKeyDictionary

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import _test_mode, _wire
from .._calls import current_call
from .._errors import AlreadyCommittedError, FencedError, UsageError
from .._patch import Method, wrap
from .._sql import WITHOUT_CALL, Transaction
from .._statements import Effect, effect_of
from ._settings import unfenced

CURE = "Take all locks in one call, outside atomic(). With ATOMIC_REQUESTS, mark the view with @transaction.non_atomic_requests"
# A transaction is entered here at its first statement.
transactions: WeakKeyDictionary[BaseDatabaseWrapper, Transaction] = WeakKeyDictionary()


def fence_cursors(db: BaseDatabaseWrapper) -> None:
    backend: type = type(db)
    _wrap_backend(backend)


def is_in_test_case(db: BaseDatabaseWrapper) -> bool:
    """Whether `TestCase` or pytest-django has begun the open transaction, in test mode."""
    return _test_mode.is_on and any(map(_is_from_test_case, db.atomic_blocks))


def is_in_own_atomic(db: BaseDatabaseWrapper) -> bool:
    """Whether the application has an open `atomic` block."""
    return not all(map(_is_from_test_case, db.atomic_blocks)) if is_in_test_case(db) else db.in_atomic_block


def present_first(db: BaseDatabaseWrapper) -> None:
    if current_call():
        with _noting_errors(db):
            _transaction_of(db).present_first(db.connection)


def close_if_broken(db: BaseDatabaseWrapper, transaction: Transaction) -> None:
    if transaction.is_broken:
        with suppress(Error):
            db.close()


def _is_from_test_case(block: object) -> bool:
    return getattr(block, "_from_testcase", False)


@functools.cache
def _wrap_backend(backend: type) -> None:
    wrap(backend, "make_cursor", _make_cursor)
    wrap(backend, "make_debug_cursor", _make_cursor)


def _make_cursor(make: Method, db: BaseDatabaseWrapper, cursor: object) -> Any:
    wrapper = make(db, cursor)
    wrapper.__class__ = _fenced_class(wrapper.__class__)
    return wrapper


@functools.cache
def _fenced_class(base: type) -> type:
    """A subclass of the backend's own wrapper, so that `cursor.cursor` stays the driver's cursor."""
    # A backend can inherit from one that is fenced.
    if isinstance(vars(base).get("execute"), _FencedMethod):
        return base
    return type(base.__name__, (base,), {name: _FencedMethod(base, name) for name in _WRAPPERS})


class _FencedMethod:
    """A descriptor, so that `hasattr` still tells which methods the driver has, and a mock can replace them."""

    def __init__(self, base: type, name: str) -> None:
        self._base = base
        self._name = name

    def __get__(self, cursor: Any, owner: type | None = None) -> Method:
        if cursor is None:
            return lambda cursor, *args, **kwargs: self.__get__(cursor)(*args, **kwargs)
        if hasattr(self._base, self._name):
            original = getattr(super(self._owner, cursor), self._name)
        else:
            original = cursor.__getattr__(self._name)
        wrapper = _WRAPPERS[self._name]
        return original if wrapper is _fetch and not _is_server_side(cursor) else functools.partial(wrapper, original, cursor)

    def __set_name__(self, owner: Any, name: str) -> None:
        self._owner = owner


def _statement(cursor: Any, sql: object) -> AbstractContextManager[None]:
    db = cursor.db
    call = current_call()
    text = sql if isinstance(sql, str) else ""
    if db.alias in unfenced:
        # Another try of the call would repeat this write too.
        if call and effect_of(text, db.vendor == "mysql") >= Effect.MAY_WRITE:
            call.count_commit()
        return nullcontext()
    if call is None and (db.autocommit or db.vendor not in _FENCES):
        return WITHOUT_CALL
    if call is None and db.in_atomic_block and db.commit_on_exit and not _test_mode.is_on and _transaction_of(db).call is None:
        # No call can begin before this transaction's end, so its statements don't matter.
        return WITHOUT_CALL
    if _test_mode.is_on and not is_in_own_atomic(db) and (is_in_test_case(db) or (db.autocommit and db.vendor not in _FENCES)):
        # In production, this statement is a transaction by itself.
        return _begin(db).statement(db.connection, text)
    return _in_transaction(db, cursor.cursor, text)


@contextmanager
def _in_transaction(db: BaseDatabaseWrapper, driver_cursor: object, sql: str) -> Iterator[None]:
    db.validate_no_broken_transaction()
    is_single = db.autocommit and db not in transactions
    transaction = _transaction_of(db)
    if is_single:
        statement = transaction.single_statement(db.connection, driver_cursor, sql)
    else:
        statement = transaction.statement(db.connection, sql)
    if getattr(driver_cursor, "name", None):
        transaction.has_cursor = True
    try:
        with _noting_errors(db), statement:
            yield
    finally:
        if is_single:
            transactions.pop(db, None)
            close_if_broken(db, transaction)


@contextmanager
def _noting_errors(db: BaseDatabaseWrapper) -> Iterator[None]:
    try:
        with db.wrap_database_errors:
            yield
    except (AlreadyCommittedError, FencedError):
        # Django then tests the connection before the next request. Some refusals close it.
        db.errors_occurred = True
        raise


def _transaction_of(db: BaseDatabaseWrapper) -> Transaction:
    return transactions.get(db) or transactions.setdefault(db, _begin(db))


def _begin(db: BaseDatabaseWrapper) -> Transaction:
    if db.vendor not in _FENCES and not _test_mode.is_on:
        raise UsageError(
            f"no gate can fence {db.vendor}. In tests, set FENCEGATE_TEST_MODE = True. "
            f"To use it under a lock without protection, add {db.alias!r} to FENCEGATE_UNFENCED"
        )
    transaction = Transaction(current_call(), _FENCES.get(db.vendor), CURE)
    transaction.began_by_itself = not (db.autocommit or db.in_atomic_block)
    return transaction


def _execute(execute: Method, cursor: Any, sql: object, *args: Any, **kwargs: Any) -> Any:
    with _statement(cursor, sql):
        return execute(sql, *args, **kwargs)


def _callproc(callproc: Method, cursor: Any, *args: Any, **kwargs: Any) -> Any:
    with _statement(cursor, "CALL"):
        return callproc(*args, **kwargs)


def _copy_file(copy: Method, cursor: Any, *args: Any, **kwargs: Any) -> Any:
    with _statement(cursor, "COPY"):
        return copy(*args, **kwargs)


@contextmanager
def _copy(copy: Method, cursor: Any, *args: Any, **kwargs: Any) -> Iterator[Any]:
    with _statement(cursor, "COPY"), copy(*args, **kwargs) as rows:
        yield rows


def _stream(stream: Method, cursor: Any, query: object, *args: Any, **kwargs: Any) -> Iterator[Any]:
    with _statement(cursor, query):
        yield from stream(query, *args, **kwargs)


def _fetch(fetch: Method, cursor: Any, *args: Any, **kwargs: Any) -> Any:
    """Each fetch of a server-side cursor is a statement."""
    with _statement(cursor, "SELECT"):
        return fetch(*args, **kwargs)


def _iterate(iterate: Method, cursor: Any) -> Iterator[Any]:
    if not _is_server_side(cursor):
        yield from iterate()
        return
    while rows := cursor.fetchmany(cursor.itersize):
        yield from rows


def _is_server_side(cursor: Any) -> bool:
    return bool(getattr(cursor.cursor, "name", None))


_FENCES = {"postgresql": _wire.POSTGRES_FENCE, "mysql": _wire.MYSQL_FENCE}
_WRAPPERS: dict[str, Method] = {
    "execute": _execute,
    "executemany": _execute,
    "callproc": _callproc,
    "copy": _copy,
    "copy_expert": _copy_file,
    "copy_from": _copy_file,
    "copy_to": _copy_file,
    "stream": _stream,
    "fetchone": _fetch,
    "fetchmany": _fetch,
    "fetchall": _fetch,
    "__iter__": _iterate,
}
