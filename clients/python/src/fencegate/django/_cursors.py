"""Fences each way in which a cursor of Django can run a statement."""

import functools
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any
from weakref import WeakKeyDictionary

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import _wire
from .._calls import current_call
from .._errors import FencedError, UsageError
from .._patch import Method
from .._sql import Transaction, refusals

CURE = "Put hold(…) outside atomic(). With ATOMIC_REQUESTS, mark the view with @transaction.non_atomic_requests"
# A transaction is entered here at its first statement.
transactions: WeakKeyDictionary[BaseDatabaseWrapper, Transaction] = WeakKeyDictionary()


@functools.cache
def fenced_class(base: type) -> type:
    """A subclass of the backend's own wrapper, so that `cursor.cursor` stays the driver's cursor."""
    methods = {name: _wrapped(base, name, wrapper) for name, wrapper in _WRAPPERS.items()}
    return type(base.__name__, (base,), methods)


def close_if_broken(db: BaseDatabaseWrapper, transaction: Transaction) -> None:
    if transaction.is_broken:
        with suppress(Error):
            db.close()


def _wrapped(base: type, name: str, wrapper: Method) -> property:
    """A property, so that `hasattr` still tells which methods the driver has."""
    inherited = getattr(base, name, None)

    def bind(cursor: Any) -> Method:
        original = inherited.__get__(cursor) if inherited else cursor.__getattr__(name)
        return functools.partial(wrapper, original, cursor)

    return property(bind)


def _statement(cursor: Any, sql: object) -> AbstractContextManager[None]:
    db = cursor.db
    if current_call() is None and (db.autocommit or db.vendor not in _FENCES):
        return refusals(None)
    return _in_transaction(db, cursor.cursor, sql if isinstance(sql, str) else "")


@contextmanager
def _in_transaction(db: BaseDatabaseWrapper, driver_cursor: object, sql: str) -> Iterator[None]:
    db.validate_no_broken_transaction()
    transaction = transactions.get(db)
    is_single = db.autocommit and transaction is None
    if transaction is None:
        transaction = transactions[db] = _begin(db)
    if is_single:
        statement = transaction.single_statement(db.connection, driver_cursor, sql)
    else:
        statement = transaction.statement(db.connection, sql)
    try:
        with db.wrap_database_errors, statement:
            yield
    except FencedError:
        # Django then tests the connection before the next request. Some refusals close it.
        db.errors_occurred = True
        raise
    finally:
        if is_single:
            transactions.pop(db, None)
            close_if_broken(db, transaction)


def _begin(db: BaseDatabaseWrapper) -> Transaction:
    if db.vendor not in _FENCES:
        raise UsageError(f"no gate can fence {db.vendor}. To use it inside hold(…), add {db.alias!r} to FENCEGATE_UNFENCED")
    return Transaction(current_call(), _FENCES[db.vendor], CURE)


def _execute(execute: Method, cursor: Any, sql: object, *args: Any) -> Any:
    with _statement(cursor, sql):
        return execute(sql, *args)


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
    with _fetching(cursor):
        return fetch(*args, **kwargs)


def _iterate(iterate: Method, cursor: Any) -> Iterator[Any]:
    if not _is_server_side(cursor):
        yield from iterate()
        return
    while rows := cursor.fetchmany(cursor.itersize):
        yield from rows


def _fetching(cursor: Any) -> AbstractContextManager[None]:
    """Each fetch of a server-side cursor is a statement."""
    return _statement(cursor, "SELECT") if _is_server_side(cursor) else nullcontext()


def _is_server_side(cursor: Any) -> bool:
    return bool(getattr(cursor.cursor, "name", None))


_FENCES = {"postgresql": _wire.POSTGRES_FENCE, "mysql": _wire.MYSQL_FENCE}
_WRAPPERS: dict[str, Method] = {
    "_execute": _execute,
    "_executemany": _execute,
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
