"""Follows the transactions of an engine. No event surrounds a statement or a commit, so this wraps the dialect."""

import copy
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Dialect, Engine, PoolProxiedConnection, event
from sqlalchemy.engine import ExceptionContext

from .. import _wire
from .._calls import Call, current_call
from .._errors import CommitUnknownError, FencedError, UsageError
from .._patch import Method, wrap
from .._sql import Transaction, failure_of
from ._users import LastUsers

CURE = "Put hold(…) outside begin(), and call commit() or rollback() before it. A query begins a transaction too"


def attach(engine: Engine) -> None:
    # The results of `execution_options` share the dialect, and inherit the events of the first engine.
    while hasattr(engine, "_proxied"):
        engine = engine._proxied
    dialect = engine.dialect
    if dialect in _fences:
        return
    _fences[dialect] = _fence_of(dialect)
    wrap(dialect, "do_execute", _execute)
    wrap(dialect, "do_executemany", _execute)
    wrap(dialect, "do_execute_no_params", _execute_without_parameters)
    wrap(dialect, "do_commit", _commit)
    # First, because the application's own listeners can run statements.
    event.listen(engine, "begin", _on_begin, insert=True)
    event.listen(engine, "begin_twophase", _on_begin, insert=True)
    event.listen(engine, "commit", _on_commit)
    event.listen(engine, "handle_error", _on_error)


def is_attached(bind: Engine | Connection | None) -> bool:
    return bind is not None and bind.dialect in _fences


def has_async_engine() -> bool:
    return any(dialect.is_async for dialect in _fences)


def own_transactions() -> dict[Connection, Transaction]:
    connections = [each for each in _users.own() if each.in_transaction() and not each.invalidated]
    return {each: _transactions[each] for each in connections if not _is_autocommit(each)}


def begun_in(call: Call) -> dict[Connection, Transaction]:
    return {each: transaction for each, transaction in own_transactions().items() if transaction.call is call}


def _fence_of(dialect: Dialect) -> str:
    if dialect.name == "postgresql" and dialect.driver == "asyncpg":
        return _wire.POSTGRES_FENCE % "$1"
    if dialect.name not in ("postgresql", "mysql", "mariadb") or dialect.paramstyle not in ("format", "pyformat"):
        raise UsageError(f"{dialect.name}+{dialect.driver} can't be fenced. Use a driver such as psycopg or PyMySQL")
    return _wire.POSTGRES_FENCE if dialect.name == "postgresql" else _wire.MYSQL_FENCE


def _begin(connection: Connection, call: Call | None) -> Transaction:
    transaction = _transactions[connection] = Transaction(call, _fences[connection.dialect], CURE)
    _users.use(connection)
    return transaction


def _on_begin(connection: Connection, *_: object) -> None:
    _begin(connection, current_call())


def _execute(execute: Method, cursor: object, sql: str, parameters: object, context: Any = None) -> None:
    with _statement(cursor, sql, context):
        execute(cursor, sql, parameters, context)


def _execute_without_parameters(execute: Method, cursor: object, sql: str, context: Any = None) -> None:
    with _statement(cursor, sql, context):
        execute(cursor, sql, context)


def _statement(cursor: object, sql: str, context: Any) -> AbstractContextManager[None]:
    # The dialect's opening queries run on a connection that can't begin a transaction.
    if context is None or not context.root_connection._allow_autobegin:
        return nullcontext()
    connection: Connection = context.root_connection
    call = current_call()
    if _is_autocommit(connection):
        if call is None:
            _begin(connection, None)
            return nullcontext()
        if context._is_server_side:
            raise UsageError("inside hold(…), streamed results need a transaction. Use a connection without AUTOCOMMIT")
        return _begin(connection, call).single_statement(connection.connection, cursor, sql)
    if connection.get_transaction() is None:
        if call is None:
            return nullcontext()
        # A sequence or a column's default runs before SQLAlchemy's own autobegin.
        connection._autobegin()
    transaction = _transactions.get(connection) or _begin(connection, None)
    _users.use(connection)
    return transaction.statement(connection.connection, sql)


def _is_autocommit(connection: Connection) -> bool:
    try:
        return connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection)  # type: ignore[arg-type]
    except (AttributeError, NotImplementedError):
        # Older versions know only their own option, and not the driver's.
        return connection._is_autocommit_isolation()


def _on_commit(connection: Connection) -> None:
    """Hands the transaction to `_commit`, which gets only the pool's connection."""
    if not connection.invalidated:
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
    if not isinstance(error, (FencedError, CommitUnknownError, UsageError)):
        return failure_of(error, current_call())
    return copy.copy(error) if context.sqlalchemy_exception else None


_COMMITTING = "fencegate.committing"
_fences: WeakKeyDictionary[Dialect, str] = WeakKeyDictionary()
# The latest transaction of each connection. It may have ended.
_transactions: WeakKeyDictionary[Connection, Transaction] = WeakKeyDictionary()
_users: LastUsers[Connection] = LastUsers()
