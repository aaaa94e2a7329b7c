"""Follows the transactions of Django's connections.

`execute_wrapper` sees no commit, `callproc` or `copy`, and only one thread. So this wraps the backends' public methods.
"""

import functools
from typing import Any
from weakref import WeakSet

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.transaction import Atomic, get_connection

from .. import _test_mode, _wire
from .._calls import Call, Store, stores, within
from .._errors import UsageError
from .._patch import Method, wrap
from .._set_up import SetUp
from .._sql import left_open, turn_guard_off
from .._statements import Effect
from ._cursors import (
    CURE,
    close_if_broken,
    fence_cursors,
    is_in_own_atomic,
    is_in_test_case,
    transactions,
)
from ._settings import read_settings, unfenced


@functools.cache
def install() -> None:
    read_settings()
    wrap(BaseDatabaseWrapper, "connect", _connect)
    wrap(BaseDatabaseWrapper, "set_autocommit", _set_autocommit)
    wrap(BaseDatabaseWrapper, "commit", _commit)
    wrap(BaseDatabaseWrapper, "rollback", _rollback)
    wrap(BaseDatabaseOperations, "execute_sql_flush", _flush)
    wrap(Atomic, "__exit__", _leave_atomic)
    # An earlier application may have connected already.
    for db in connections.all(initialized_only=True):
        fence_cursors(db)
    stores.append(_Django())


class _Django(Store):
    def check(self, set_up: SetUp, using: object) -> None:
        for db in _in_transaction():
            if db.in_atomic_block or not transactions[db].can_end_early(db.connection):
                raise UsageError(f"a new lock can't be taken inside a transaction of {db.alias!r}. {CURE}")
            db.commit()

    def leave(self, call: Call, error: BaseException | None) -> None:
        databases = _in_transaction()
        has_changes = any(db.in_atomic_block or transactions[db].effect is Effect.WRITES for db in databases)
        for db in databases:
            if db.in_atomic_block:
                db.set_rollback(True)
            elif error is not None or has_changes:
                db.rollback()
            else:
                db.commit()
        if has_changes and error is None:
            raise left_open()

    # The async ORM has its connections on another thread.
    async def check_async(self, set_up: SetUp, using: object) -> None:
        if _without_autocommit:
            await sync_to_async(self.check)(set_up, using)

    async def leave_async(self, call: Call, error: BaseException | None) -> None:
        if _without_autocommit:
            await sync_to_async(self.leave)(call, error)


def _in_transaction() -> list[BaseDatabaseWrapper]:
    if not _without_autocommit:
        return []
    databases = [db for db in connections.all(initialized_only=True) if db.alias not in unfenced]
    return [db for db in databases if is_in_own_atomic(db) or (db.connection is not None and db in transactions)]


def _connect(connect: Method, db: BaseDatabaseWrapper) -> None:
    """The opening queries belong to no call, and begin no transaction of the application."""
    transactions.pop(db, None)
    fence_cursors(db)
    with within(None):
        connect(db)
    transactions.pop(db, None)
    if _test_mode.is_on:
        turn_guard_off(db.connection, db.vendor)


def _set_autocommit(change: Method, db: BaseDatabaseWrapper, autocommit: bool, *args: Any, **kwargs: Any) -> None:
    # Before the change, because it runs the `on_commit` hooks.
    if autocommit and not db.in_atomic_block:
        transactions.pop(db, None)
    try:
        change(db, autocommit, *args, **kwargs)
    finally:
        if db.autocommit:
            _without_autocommit.discard(db)
        else:
            _without_autocommit.add(db)


def _commit(commit: Method, db: BaseDatabaseWrapper) -> None:
    # Inside `atomic`, Django refuses a commit or a rollback, and the transaction goes on.
    transaction = None if db.in_atomic_block else transactions.pop(db, None)
    if transaction is None:
        commit(db)
        return
    try:
        transaction.commit(lambda: commit(db), db.rollback)
    finally:
        close_if_broken(db, transaction)


def _rollback(rollback: Method, db: BaseDatabaseWrapper) -> None:
    if not db.in_atomic_block:
        transactions.pop(db, None)
    rollback(db)


def _leave_atomic(leave: Method, block: Atomic, *raised: object) -> None:
    """Inside a test's transaction, the application's outermost block stands for a transaction."""
    try:
        leave(block, *raised)
    finally:
        if _test_mode.is_on and is_in_test_case(db := get_connection(block.using)) and not is_in_own_atomic(db):
            transactions.pop(db, None)


def _flush(flush: Method, operations: BaseDatabaseOperations, statements: list[str]) -> None:
    """`TransactionTestCase` and `manage.py flush` empty all tables, which no lock could allow."""
    if operations.connection.vendor == "postgresql":
        statements = [_wire.POSTGRES_GUARD_OFF, *statements]
    elif operations.connection.vendor == "mysql" and not _test_mode.is_on:
        statements = [_wire.MYSQL_GUARD_OFF, *statements, _wire.MYSQL_GUARD_ON]
    flush(operations, statements)


# The connections of all threads. While this is empty, no transaction is open.
_without_autocommit: WeakSet[BaseDatabaseWrapper] = WeakSet()
