"""One transaction on a connection of psycopg 3. The library sees only its start and its end."""

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from . import _test_mode, _wire
from ._calls import current_call
from ._errors import UsageError
from ._one_transaction import Database, wrong_keyword
from ._sql import ANY_QUERY, POSTGRES_OWN_LOCKS, committing, refusals, requiring_gate

Connection = psycopg.Connection[Any] | psycopg.AsyncConnection[Any]


class PsycopgDatabase(Database):
    """It makes its own cursors, because the connection's factory may expect other placeholders."""

    def __init__(self, connection: object) -> None:
        if not isinstance(connection, (psycopg.Connection, psycopg.AsyncConnection)):
            raise TypeError(f"`using` needs psycopg's connection, not its {type(connection).__name__}")
        self._connection: Connection = connection

    @contextmanager
    def transaction(self) -> Iterator[None]:
        connection = self._connection
        if not isinstance(connection, psycopg.Connection):
            raise wrong_keyword(connection, "async with")
        steps = _Steps(connection)
        with psycopg.Cursor(connection) as cursor:
            if steps.may_end_earlier_one() and not cursor.execute(POSTGRES_OWN_LOCKS).fetchall():
                # psycopg refuses this if the application has begun the transaction.
                with suppress(psycopg.ProgrammingError):
                    connection.commit()
            with steps.around(), connection.transaction():
                with steps.first_statement() as statement:
                    if statement:
                        cursor.execute(*statement)
                yield
                if steps.has_failed():
                    cursor.execute(ANY_QUERY)
                steps.before_commit()

    @asynccontextmanager
    async def transaction_async(self) -> AsyncIterator[None]:
        connection = self._connection
        if not isinstance(connection, psycopg.AsyncConnection):
            raise wrong_keyword(connection, "with")
        steps = _Steps(connection)
        async with psycopg.AsyncCursor(connection) as cursor:
            if steps.may_end_earlier_one() and not await (await cursor.execute(POSTGRES_OWN_LOCKS)).fetchall():
                with suppress(psycopg.ProgrammingError):
                    await connection.commit()
            with steps.around():
                async with connection.transaction():
                    with steps.first_statement() as statement:
                        if statement:
                            await cursor.execute(*statement)
                    yield
                    if steps.has_failed():
                        await cursor.execute(ANY_QUERY)
                    steps.before_commit()


class _Steps:
    """The decisions that both kinds of connection share. In the test mode of the first set-up there is no call."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._call = current_call()
        self._is_savepoint = self._call is not None and connection in self._call.driver_transactions
        self._end = ExitStack()

    def may_end_earlier_one(self) -> bool:
        return self._is_open() and not self._is_savepoint and not self._connection.autocommit and not self._is_in_test()

    @contextmanager
    def around(self) -> Iterator[None]:
        with refusals(self._call), self._end:
            if self._call and not self._is_savepoint:
                if self._is_open() and not self._is_in_test():
                    raise UsageError("this connection has an open transaction. Commit it before fences.transaction(…)")
                self._call.driver_transactions.add(self._connection)
                self._end.callback(self._call.driver_transactions.remove, self._connection)
            yield

    @contextmanager
    def first_statement(self) -> Iterator[tuple[str, list[str]] | None]:
        if self._call is None:
            yield _wire.POSTGRES_GUARD_OFF, []
        elif self._is_savepoint:
            yield None
        elif _test_mode.is_on:
            _wire.sql_value(self._call.tokens)
            yield _wire.POSTGRES_GUARD_OFF, []
        else:
            with requiring_gate(self._call):
                yield _wire.POSTGRES_FENCE, [_wire.sql_value(self._call.tokens)]

    def has_failed(self) -> bool:
        """The work has caught an error. A commit would now roll back without an error, but a query fails."""
        return self._connection.info.transaction_status in (TransactionStatus.INERROR, TransactionStatus.UNKNOWN)

    def before_commit(self) -> None:
        if self._call and not self._is_savepoint:
            self._call.check()
            self._end.enter_context(committing(self._call, may_write=True))

    def _is_in_test(self) -> bool:
        """Nothing tells a test's transaction from one of the application."""
        return _test_mode.is_on and self._call is not None

    def _is_open(self) -> bool:
        return self._connection.info.transaction_status not in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
