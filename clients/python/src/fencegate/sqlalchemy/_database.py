"""One transaction on a session or connection of SQLAlchemy.

It relies on autobegin, so that work which calls `begin` or `commit` itself runs as it does under a plain lock.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session

from .. import _test_mode
from .._one_transaction import Database, wrong_keyword
from .._sql import ANY_QUERY
from . import _connections, _sessions, _tokens_first


class SQLAlchemyDatabase(Database):
    def __init__(self, using: Any) -> None:
        # A scoped session, as that of Flask-SQLAlchemy.
        self._using = using() if hasattr(using, "session_factory") else using
        target = getattr(self._using, "sync_session", getattr(self._using, "sync_connection", self._using))
        if not isinstance(target, (Session, Connection)):
            raise TypeError(f"`using` needs an open session or connection, not this {type(using).__name__}")
        self._target = self.target = target

    def adopt(self) -> None:
        if isinstance(self._target, Session):
            _sessions.adopt(self._target)
        else:
            _connections.adopt(self._target)

    def transaction(self) -> AbstractContextManager[None]:
        if self._using is not self._target:
            raise wrong_keyword(self._using, "async with")
        return self._block()

    @asynccontextmanager
    async def transaction_async(self) -> AsyncIterator[None]:
        block = self._block()
        if self._using is self._target:
            with block:
                yield
            return
        await self._using.run_sync(lambda _: block.__enter__())
        try:
            yield
        except BaseException as error:
            await self._using.run_sync(lambda _, *raised: block.__exit__(*raised), type(error), error, error.__traceback__)
            raise
        await self._using.run_sync(lambda _: block.__exit__(None, None, None))

    def _block(self) -> AbstractContextManager[None]:
        _connections.require_engine()
        for connection in self._used_connections():
            _connections.require_transactions(connection)
        return self._savepoint() if self._is_inner() else self._outermost()

    def _used_connections(self) -> list[Connection]:
        return _sessions.connections_of(self._target) if isinstance(self._target, Session) else [self._target]

    def _is_inner(self) -> bool:
        target = self._target
        if target in _connections.managed:
            return True
        if isinstance(target, Session):
            return _sessions.has_explicit_transaction(target)
        return target.in_transaction() and not _connections.began_by_itself(target)

    @contextmanager
    def _outermost(self) -> Iterator[None]:
        target = self._target
        if isinstance(target, Session) and not target.autobegin:
            target.begin()
        commits = _sessions.commits_of(target) if isinstance(target, Session) else 0
        _connections.managed.add(target)
        try:
            with _tokens_first.presented(target):
                yield
            self._commit(commits)
        except BaseException:
            self._roll_back()
            raise
        finally:
            _connections.managed.discard(target)

    @contextmanager
    def _savepoint(self) -> Iterator[None]:
        savepoint = self._target.begin_nested()
        is_outermost = self._target not in _connections.managed and _test_mode.is_on
        if is_outermost:
            # In a test's transaction, the savepoint stands for the call's transaction.
            _connections.managed.add(self._target)
        try:
            _tokens_first.present(self._target)
            yield
            if self._target.get_nested_transaction() is savepoint:
                savepoint.commit()
        finally:
            if is_outermost:
                _connections.managed.discard(self._target)
            if self._target.get_nested_transaction() is savepoint:
                savepoint.rollback()

    def _commit(self, earlier_commits: int) -> None:
        target = self._target
        if target.get_transaction() is None:
            return
        for connection in self._used_connections():
            transaction = _connections.transaction_of(connection)
            if transaction and transaction.may_lose_writes and connection.in_transaction():
                connection.exec_driver_sql(ANY_QUERY)
        if isinstance(target, Session) and _sessions.commits_of(target) > earlier_commits:
            # Work that commits by itself expects no further commit, and may have refreshed its result.
            _sessions.commit_and_keep_values(target)
        else:
            target.commit()

    def _roll_back(self) -> None:
        if isinstance(self._target, Session):
            _sessions.roll_back(self._target)
        else:
            self._target.rollback()
