"""Follows the transactions of an engine. No event surrounds a statement or a commit, so this wraps the dialect."""

import copy
import functools
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, Dialect, Engine, PoolProxiedConnection, event
from sqlalchemy.engine import ExceptionContext

from .. import _test_mode, _wire
from .._calls import Call, current_call
from .._errors import Failure, UsageError
from .._patch import Method, wrap
from .._sql import Transaction, failure_of, turn_guard_off
from .._statements import Effect
from ._users import LastUsers

CURE = "Take all locks in one call, outside begin(), and call commit() or rollback() before it"
# The sessions and connections that `Fences.transaction` will commit.
managed: WeakSet[object] = WeakSet()


@dataclass
class _Progress:
    """What a connection's events have told. The connection of a dialect's opening queries has no events."""

    has_begun: bool = False
    """Unlike `in_transaction`, this is already true while the listeners of `begin` run."""
    by_itself: bool = False
    """Whether a statement came before the begin."""
    belongs_to_test: bool = False
    """The library never ends a test's transaction. It only follows each call's part of it."""


def install() -> None:
    """Listens on the class, because `execution_options` makes more engines with the same dialect."""
    event.listen(Engine, "before_execute", _on_execute)
    event.listen(Engine, "before_cursor_execute", _progress_of)
    event.listen(Engine, "commit", _on_commit)
    for name in ("begin", "begin_twophase"):
        # First, because the application's own listeners can run statements.
        event.listen(Engine, name, _on_begin, insert=True)
    for name in ("commit", "commit_twophase", "rollback", "rollback_twophase"):
        event.listen(Engine, name, _on_end)


def attach(engine: Engine) -> None:
    dialect = engine.dialect
    if dialect in _fences:
        return
    event.listen(engine, "connect", functools.partial(_on_connect, dialect.name))
    _fences[dialect] = _fence_of(dialect)
    wrap(dialect, "do_execute", _execute)
    wrap(dialect, "do_executemany", _execute)
    wrap(dialect, "do_execute_no_params", _execute_without_parameters)
    wrap(dialect, "do_commit", _commit)
    event.listen(engine, "handle_error", _on_error)


def is_attached(bind: Engine | Connection | None) -> bool:
    return bind is not None and bind.dialect in _fences


def require_engine() -> None:
    if current_call() and not _fences:
        raise UsageError(_NOT_ATTACHED)


def require_transactions(connection: Connection) -> None:
    """`Fences.transaction` promises a transaction with the tokens."""
    if current_call() is None:
        if _test_mode.is_on:
            return
        raise UsageError("this thread doesn't have the token of the session's call. Take the lock here, or use fences.carry")
    if not is_attached(connection):
        raise UsageError(_NOT_ATTACHED)
    if _is_autocommit(connection):
        raise UsageError("a connection with AUTOCOMMIT has no transactions. Use another one, or fences.hold(…)")


def has_async_engine() -> bool:
    return any(dialect.is_async for dialect in _fences)


def own_transactions() -> dict[Connection, Transaction]:
    connections = [each for each in _users.own() if each.in_transaction() and not each.invalidated]
    return {each: _transactions[each] for each in connections if not _is_autocommit(each)}


def begun_in(call: Call) -> dict[Connection, Transaction]:
    return {each: transaction for each, transaction in own_transactions().items() if transaction.call is call}


def transaction_of(connection: Connection) -> Transaction | None:
    return _transactions.get(connection)


def began_by_itself(connection: Connection) -> bool:
    return _progress_of(connection).by_itself


def can_end_early(connection: Connection) -> bool:
    transaction = _transactions[connection]
    if belongs_to_test(connection):
        # What a fixture has written looks like the application's work. A session may have begun with a savepoint.
        return connection not in managed and (transaction.call is None or transaction.effect <= Effect.KEEPS_STATE)
    return connection not in managed and transaction.can_end_early(connection.connection)


def stays_open(connection: Connection) -> bool:
    """At a call's start: whether the connection has a transaction that the call has left alone."""
    transaction = _transactions.get(connection)
    return transaction is not None and transaction.statements > 0 and not connection.invalidated and not _is_autocommit(connection)


def belongs_to_test(connection: Connection) -> bool:
    return _progress_of(connection).belongs_to_test


def take_from_test(connection: Connection) -> None:
    _progress_of(connection).belongs_to_test = False


def is_blocked_by_cursor() -> bool:
    """While MySQL streams rows, its connection takes no other query."""
    return any(begun.has_cursor and begun.call and each.dialect.name in ("mysql", "mariadb") for each, begun in own_transactions().items())


def end_reads(connection: Connection) -> None:
    """Ends the server's transaction without SQLAlchemy, so a session saves nothing and loses nothing."""
    if not belongs_to_test(connection):
        with _as_statement(connection):
            _transactions[connection].commit(connection.connection.commit, connection.connection.rollback)
    _begin(connection, None).began_by_itself = True


def present_first(connection: Connection) -> None:
    if not connection.in_transaction():
        _progress_of(connection).by_itself = True
        connection.begin()
    with _as_statement(connection):
        _transaction_for_work(connection).present_first(connection.connection)


def count_statements(connections: list[Connection]) -> int:
    return sum(_transactions[each].statements for each in connections)


def adopt(connection: Connection) -> None:
    if connection in _transactions:
        _users.use(connection)


@contextmanager
def _as_statement(connection: Connection) -> Iterator[None]:
    """Lets SQLAlchemy wrap the driver's error, and drop a broken connection."""
    try:
        yield
    except BaseException as error:  # noqa: BLE001 (the handler raises it)
        connection._handle_dbapi_exception(error, None, None, None, None)


def _fence_of(dialect: Dialect) -> str | None:
    if dialect.name == "postgresql" and dialect.driver == "asyncpg":
        return _wire.POSTGRES_FENCE % "$1"
    if dialect.name not in ("postgresql", "mysql", "mariadb") or dialect.paramstyle not in ("format", "pyformat"):
        if _test_mode.is_on:
            return None
        raise UsageError(
            f"{dialect.name}+{dialect.driver} can't be fenced. Use a driver such as psycopg or PyMySQL. "
            "In tests, call fencegate.use_test_mode() first"
        )
    return _wire.POSTGRES_FENCE if dialect.name == "postgresql" else _wire.MYSQL_FENCE


def _begin(connection: Connection, call: Call | None) -> Transaction:
    transaction = _transactions[connection] = Transaction(call, _fences[connection.dialect], CURE)
    _users.use(connection)
    return transaction


def _on_connect(server: str, driver_connection: object, record: object) -> None:
    if _test_mode.is_on:
        turn_guard_off(driver_connection, server)


def _progress_of(connection: Connection, *_: object) -> _Progress:
    return _progress.get(connection) or _progress.setdefault(connection, _Progress())


def _on_execute(connection: Connection, *_: object) -> None:
    progress = _progress_of(connection)
    if not progress.has_begun:
        progress.by_itself = True


def _on_begin(connection: Connection, *_: object) -> None:
    progress = _progress_of(connection)
    progress.has_begun = True
    # A test begins its transaction on a connection, and gives that to its sessions.
    progress.belongs_to_test = _test_mode.is_on and not progress.by_itself and current_call() is None
    if is_attached(connection):
        _begin(connection, current_call()).began_by_itself = progress.by_itself


def _on_end(connection: Connection, *_: object) -> None:
    _progress[connection] = _Progress()


def _execute(execute: Method, cursor: object, sql: str, parameters: object, context: Any = None) -> None:
    with _statement(cursor, sql, context):
        execute(cursor, sql, parameters, context)


def _execute_without_parameters(execute: Method, cursor: object, sql: str, context: Any = None) -> None:
    with _statement(cursor, sql, context):
        execute(cursor, sql, context)


def _statement(cursor: object, sql: str, context: Any) -> AbstractContextManager[None]:
    if context is None or context.root_connection not in _progress:
        return nullcontext()
    connection: Connection = context.root_connection
    call = current_call()
    streams = context.execution_options.get("stream_results", False)
    if _is_autocommit(connection):
        if call is None:
            _begin(connection, None)
            return nullcontext()
        if streams:
            raise UsageError("under a lock, streamed results need a transaction. Use a connection without AUTOCOMMIT")
        if _fences[connection.dialect] is None:
            return _begin(connection, call).statement(connection.connection, sql)
        return _begin(connection, call).single_statement(connection.connection, cursor, sql)
    if connection.get_transaction() is None and not _progress[connection].has_begun:
        if call is None:
            return nullcontext()
        # A sequence or a column's default runs before SQLAlchemy's own autobegin.
        connection.begin()
    transaction = _transaction_for_work(connection)
    transaction.has_cursor |= streams
    return transaction.statement(connection.connection, sql)


def _transaction_for_work(connection: Connection) -> Transaction:
    transaction = _transactions.get(connection) or _begin(connection, None)
    if _test_mode.is_on and belongs_to_test(connection) and transaction.call is not current_call():
        return _begin(connection, current_call())
    _users.use(connection)
    return transaction


def _is_autocommit(connection: Connection) -> bool:
    # For savepoints in SQLite, tests turn the driver's own transactions off, and send BEGIN.
    if connection.dialect.name == "sqlite":
        return connection._is_autocommit_isolation()
    try:
        return connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection)  # type: ignore[arg-type]
    except (AttributeError, NotImplementedError):
        # Older versions know only their own option, and not the driver's.
        return connection._is_autocommit_isolation()


def _on_commit(connection: Connection) -> None:
    """Hands the transaction to `_commit`, which gets only the pool's connection."""
    if is_attached(connection) and not connection.invalidated:
        connection.info[_COMMITTING] = None if _is_autocommit(connection) else _transactions.get(connection)


def _commit(commit: Method, pooled: Any) -> None:
    transaction = pooled.info.pop(_COMMITTING, None) if isinstance(pooled, PoolProxiedConnection) else None
    if transaction is None:
        commit(pooled)
    else:
        transaction.commit(lambda: commit(pooled), pooled.rollback)


def _on_error(context: ExceptionContext) -> BaseException | None:
    """Keeps SQLAlchemy from wrapping the library's errors, and finds a refusal in the middle of streamed rows."""
    if context.connection is None:
        return None
    error = context.original_exception
    transaction = _transactions.get(context.connection)
    if transaction and transaction.is_broken and not context.is_disconnect:
        context.is_disconnect = True
        context.invalidate_pool_on_disconnect = False
    if not isinstance(error, Failure | UsageError):
        return failure_of(error, current_call())
    return copy.copy(error) if context.sqlalchemy_exception else None


_NOT_ATTACHED = "this engine would get no token. Call fencegate.sqlalchemy.attach(engine) when you create it"
_COMMITTING = "fencegate.committing"
_fences: WeakKeyDictionary[Dialect, str | None] = WeakKeyDictionary()
# The latest transaction of each connection. It may have ended.
_transactions: WeakKeyDictionary[Connection, Transaction] = WeakKeyDictionary()
_progress: WeakKeyDictionary[Connection, _Progress] = WeakKeyDictionary()
_users: LastUsers[Connection] = LastUsers()
