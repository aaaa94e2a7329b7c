"""Sends the tokens first in each transaction of a DB-API connection. Django and SQLAlchemy share this."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from . import _wire
from ._calls import Call, Failure, current_call
from ._errors import CommitUnknownError, FencedError, Reason, UsageError


class Transaction:
    """One transaction, or one statement in autocommit. It belongs to the call in which it began, or to none.

    `fence` is the statement for the tokens. `cure` tells the user how to take a lock outside a transaction.
    """

    def __init__(self, call: Call | None, fence: str, cure: str) -> None:
        self.call = call
        self.has_written = False
        self.is_broken = False
        """The connection's state is unknown, so the framework must close it."""
        self._fence = fence
        self._cure = cure
        self._is_mysql = fence == _wire.MYSQL_FENCE
        self._is_fenced = False

    @contextmanager
    def statement(self, connection: Any, sql: str) -> Iterator[None]:
        """Surrounds a statement of the application."""
        if current_call() not in (None, self.call):
            raise UsageError(f"this transaction began before the lock was taken. {self._cure}")
        try:
            if self.call:
                self._prepare(self.call, connection, sql)
            yield
        except Exception as error:
            if _wire.is_mysql_rollback(error):
                self._is_fenced = False
            if failure := failure_of(error, self.call):
                raise failure from error
            raise

    @contextmanager
    def single_statement(self, connection: Any, cursor: Any, sql: str) -> Iterator[None]:
        """Surrounds a statement in autocommit, where a token needs a transaction of its own."""
        try:
            with refusals(self.call):
                _execute(connection, "BEGIN")
            with self.statement(connection, sql):
                yield
                if self._is_mysql and _CALL.match(sql) and cursor.description:
                    _refuse_procedure(cursor)
        except Exception:
            self._roll_back(lambda: _execute(connection, "ROLLBACK"))
            raise
        except BaseException:
            self.is_broken = True
            raise
        self.commit(lambda: _execute(connection, "COMMIT"), lambda: _execute(connection, "ROLLBACK"))

    def commit(self, commit: Callable[[], object], rollback: Callable[[], object]) -> None:
        if self.call is None:
            commit()
            return
        if self.call.failure:
            self._roll_back(rollback)
            self.call.check()
        try:
            commit()
        except BaseException as error:
            failure = _commit_failure(error)
            if failure is None:
                raise
            self.call.fail(failure)
            if isinstance(failure, CommitUnknownError):
                self.is_broken = True
            else:
                self._roll_back(rollback)
            if isinstance(error, Exception):
                raise failure from error
            raise

    def _prepare(self, call: Call, connection: Any, sql: str) -> None:
        call.check()
        if _CONTROL.match(sql):
            raise UsageError("inside hold(…), begin and end transactions with the framework's methods, not with SQL")
        # The server takes this only before the transaction's first query.
        if _SET_TRANSACTION.match(sql):
            return
        if not self._is_fenced:
            self._send_tokens(call, connection)
        self._is_fenced = not (self._is_mysql and _IMPLICIT_COMMIT.match(sql))
        self.has_written = self.has_written or not _SELECT.match(sql)

    def _send_tokens(self, call: Call, connection: Any) -> None:
        try:
            _execute(connection, self._fence, (_wire.sql_value(call.tokens),))
        except Exception as error:
            if _wire.is_fence_unknown(error):
                raise call.fail(_wire.no_gate()) from error
            raise

    def _roll_back(self, rollback: Callable[[], object]) -> None:
        self.is_broken = True
        with suppress(Exception):
            rollback()
            self.is_broken = False


def failure_of(error: BaseException, call: Call | None) -> Failure | None:
    """Records a refusal. Outside a call only a forgotten lock counts, so unlocked code keeps its usual errors."""
    if isinstance(error, (FencedError, CommitUnknownError)):
        return None
    refusal = _wire.sql_refusal(error)
    if refusal is None:
        return None
    if call:
        return call.fail(refusal)
    return refusal if refusal.reason is Reason.MISSING_TOKEN else None


@contextmanager
def refusals(call: Call | None) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if failure := failure_of(error, call):
            raise failure from error
        raise


def left_open() -> UsageError:
    return UsageError(
        "hold(…) has ended with an open transaction or unsaved changes, which are rolled back. Commit inside the block"
    )


def _commit_failure(error: BaseException) -> Failure | None:
    if refusal := _wire.sql_refusal(error):
        return _wire.at_commit(refusal)
    return None if _wire.is_commit_rejected(error) else _wire.commit_unknown()


def _refuse_procedure(cursor: Any) -> None:
    """MySQL takes no COMMIT before all results are read, and then the application could no longer read them."""
    while cursor.nextset():
        pass
    raise UsageError("inside hold(…), a procedure that returns rows needs a transaction. Call it inside one")


def _execute(connection: Any, *statement: object) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(*statement)


def _starts_with(words: str) -> re.Pattern[str]:
    return re.compile(rf"(?:\s|/\*.*?\*/|--[^\n]*)*+(?:{words})(?!\w)", re.IGNORECASE | re.DOTALL)


_CALL = _starts_with("CALL")
_SELECT = _starts_with(r"\(*SELECT")
_SET_TRANSACTION = _starts_with(r"SET\s+TRANSACTION\s[^;]*+[;\s]*\Z")
_CONTROL = _starts_with(r"BEGIN(?!\s+NOT\s)|START\s+TRANSACTION|COMMIT|END|ABORT|ROLLBACK(?!\s+(\w+\s+)?TO\s)")
_IMPLICIT_COMMIT = _starts_with(
    r"(CREATE|DROP)(?!\s+(OR\s+REPLACE\s+)?TEMPORARY\s)|ALTER|RENAME|TRUNCATE|GRANT|REVOKE|FLUSH|OPTIMIZE|REPAIR"
    r"|(ANALYZE|CHECK|LOCK)\s+TABLES?"
)
