"""Sends the tokens first in each transaction of a DB-API connection. Django and SQLAlchemy share this."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any

from . import _statements, _test_mode, _wire
from ._calls import Call, current_call
from ._errors import CommitUnknownError, Failure, Reason, UsageError
from ._statements import Effect

ANY_QUERY = "SELECT 1"
# It gives a row if the transaction has written or locked something.
POSTGRES_OWN_LOCKS = (
    "SELECT 1 FROM pg_catalog.pg_locks WHERE pid = pg_catalog.pg_backend_pid() "
    "AND locktype <> 'virtualxid' AND mode NOT IN ('AccessShareLock', 'SIReadLock') LIMIT 1"
)


class Transaction:
    """One transaction, or one statement in autocommit. It belongs to the call in which it began, or to none.

    `fence` is the statement for the tokens, or None for a database that stands in during tests.
    `cure` tells the user how to take a lock outside a transaction.
    """

    def __init__(self, call: Call | None, fence: str | None, cure: str) -> None:
        self.call = call
        self.effect = Effect.READS
        self.began_by_itself = False
        self.has_cursor = False
        """The application streams rows, which would end with the transaction."""
        self.statements = 0
        self.may_lose_writes = False
        """Its last statement has failed after a write. A commit could then roll back without an error, but a query fails."""
        self.is_broken = False
        """The connection's state is unknown, so the framework must close it."""
        self._fence = fence
        self._cure = cure
        self._is_mysql = fence == _wire.MYSQL_FENCE
        self._is_fenced = False

    def present_first(self, connection: Any) -> None:
        """Shuts older holders out before the work begins."""
        call = current_call()
        if call is None or (call is self.call and self._is_fenced):
            return
        if call is not self.call:
            self._begin_again(call, connection)
        with refusals(call):
            call.check()
            self._present(call, connection)

    def can_end_early(self, connection: Any) -> bool:
        """Whether the application loses nothing if the transaction ends now."""
        if not self.began_by_itself or self.has_cursor or self.effect is not Effect.READS:
            return False
        if self._is_mysql or self._fence is None or (self.call and not self._is_fenced):
            return True
        # PostgreSQL also knows what a view or the driver's own cursor has done.
        with refusals(self.call), closing(connection.cursor()) as cursor:
            cursor.execute(POSTGRES_OWN_LOCKS)
            return not cursor.fetchall()

    @contextmanager
    def statement(self, connection: Any, sql: str) -> Iterator[None]:
        """Surrounds a statement of the application."""
        if (call := current_call()) and call is not self.call:
            self._begin_again(call, connection)
        self.statements += 1
        self.may_lose_writes = self.effect >= Effect.MAY_WRITE
        if self.effect is not Effect.WRITES:
            self.effect = max(self.effect, _statements.effect_of(sql, self._is_mysql))
        commit = None
        try:
            if self.call:
                self._prepare(self.call, connection, sql)
                if self._is_mysql and _statements.IMPLICIT_COMMIT.match(sql):
                    self._is_fenced = False
                    commit = self.call.count_commit()
            yield
            self.may_lose_writes = False
        except Exception as error:
            if commit and _wire.allows_retry(error):
                commit.withdraw()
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
                if self._is_mysql and _statements.CALL.match(sql) and cursor.description:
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
            with committing(self.call, self.effect >= Effect.MAY_WRITE):
                commit()
        except BaseException:
            if isinstance(self.call.failure, CommitUnknownError):
                self.is_broken = True
            elif self.call.failure:
                self._roll_back(rollback)
            raise

    def _begin_again(self, call: Call, connection: Any) -> None:
        """The call couldn't end this transaction at its start, because another task or thread had used it last."""
        if self.call or not self.can_end_early(connection):
            raise UsageError(f"this transaction began before the lock was taken. {self._cure}")
        connection.commit()
        self.call = call
        self.statements = 0

    def _prepare(self, call: Call, connection: Any, sql: str) -> None:
        call.check()
        # With SQLite, the frameworks send BEGIN themselves.
        if _statements.CONTROL.match(sql) and not (self._fence is None and _statements.BEGIN.match(sql)):
            raise UsageError("under a lock, begin and end transactions with the framework's methods, not with SQL")
        if not _statements.SET_TRANSACTION.match(sql):
            self._present(call, connection)
        elif self._is_fenced and self.statements == 1 and not _test_mode.is_on:
            # The server takes this only before the transaction's first query, and so far it has only got the tokens.
            connection.commit()
            self._is_fenced = False

    def _present(self, call: Call, connection: Any) -> None:
        if self._is_fenced:
            return
        tokens = _wire.sql_value(call.tokens)
        if not _test_mode.is_on:
            with requiring_gate(call):
                _execute(connection, self._fence, (tokens,))
        self._is_fenced = True

    def _roll_back(self, rollback: Callable[[], object]) -> None:
        self.is_broken = True
        with suppress(Exception):
            rollback()
            self.is_broken = False


class _WithoutCall(AbstractContextManager[None]):
    """Like `refusals(None)`, at a fraction of a generator's cost."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception) and (failure := failure_of(error, None)):
            raise failure from error

    def __enter__(self) -> None:
        pass


WITHOUT_CALL = _WithoutCall()


def failure_of(error: BaseException, call: Call | None) -> Failure | None:
    """Records a refusal. Outside a call only a forgotten lock counts, so unlocked code keeps its usual errors."""
    if isinstance(error, Failure):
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


@contextmanager
def requiring_gate(call: Call) -> Iterator[None]:
    """Surrounds the statement for the tokens."""
    try:
        yield
    except Exception as error:
        if _wire.is_fence_unknown(error):
            raise call.fail(_wire.no_gate()) from error
        raise


@contextmanager
def committing(call: Call, may_write: bool) -> Iterator[None]:
    commit = call.count_commit() if may_write else None
    try:
        yield
    except BaseException as error:
        failure = _commit_failure(error)
        if commit and not isinstance(failure, CommitUnknownError):
            commit.withdraw()
        if failure:
            failure = call.fail(failure)
            if isinstance(error, Exception):
                raise failure from error
        raise


def turn_guard_off(connection: Any, server: str) -> None:
    """For a new connection in test mode."""
    if server not in ("postgresql", "mysql", "mariadb"):
        return
    try:
        _execute(connection, _wire.POSTGRES_GUARD_OFF_FOR_SESSION if server == "postgresql" else _wire.MYSQL_GUARD_OFF)
    except Exception as error:
        if _wire.sql_refusal(error):
            raise UsageError("the test mode doesn't work behind a gate. Connect your tests directly to the database") from error
        raise
    connection.commit()


def left_open() -> UsageError:
    return UsageError(
        "the block has ended with changes that it hasn't committed. These are dropped, and its earlier commits stay. "
        "Commit inside the block"
    )


def _commit_failure(error: BaseException) -> Failure | None:
    if refusal := _wire.sql_refusal(error):
        return _wire.at_commit(refusal)
    return None if _wire.is_commit_rejected(error) else _wire.commit_unknown()


def _refuse_procedure(cursor: Any) -> None:
    """MySQL takes no COMMIT before all results are read, and then the application could no longer read them."""
    while cursor.nextset():
        pass
    raise UsageError("under a lock, a procedure that returns rows needs a transaction. Call it inside one")


def _execute(connection: Any, *statement: object) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(*statement)
