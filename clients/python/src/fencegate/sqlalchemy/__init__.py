"""SQLAlchemy 2 as a store: Core, the ORM and asyncio."""

import functools
from contextlib import ExitStack
from typing import TYPE_CHECKING

from sqlalchemy import Engine
from sqlalchemy.util import greenlet_spawn

from .._calls import Call, Store, stores
from .._errors import UsageError
from .._sql import left_open
from . import _connections, _sessions

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

__all__ = ["attach"]


def attach(engine: "Engine | AsyncEngine") -> None:
    """Makes the engine's connections and sessions send the tokens inside `hold`. Call it before you use the engine."""
    sync_engine = getattr(engine, "sync_engine", engine)
    if not isinstance(sync_engine, Engine):
        raise TypeError(f"attach needs an Engine or an AsyncEngine, not {type(engine).__name__}")
    _connections.attach(sync_engine)
    _install()


@functools.cache
def _install() -> None:
    _sessions.install()
    stores.append(_SQLAlchemy())


class _SQLAlchemy(Store):
    def check(self) -> None:
        if _connections.own_transactions() or any(map(_sessions.has_open_work, _sessions.own())):
            raise UsageError(f"a new lock can't be taken inside a transaction or with unsaved changes. {_connections.CURE}")

    def enter(self, call: Call) -> None:
        for session in _sessions.own():
            _sessions.enter(session, call)

    def take_turn(self) -> None:
        for session in _sessions.own():
            if not session.dirty:
                session.expire_all()

    def leave(self, call: Call, has_failed: bool) -> None:
        """Commits a transaction that has only read, because SQLAlchemy begins one for each expired attribute."""
        sessions = _sessions.begun_in(call)
        connections = _connections.begun_in(call)
        has_changes = any(map(_sessions.has_open_work, sessions)) or any(t.has_written for t in connections.values())
        with ExitStack() as rollbacks:
            for connection in connections:
                rollbacks.callback(connection.rollback)
            for session in sessions:
                rollbacks.callback(session.rollback)
            if has_failed:
                return
            if has_changes:
                raise left_open()
            for session in sessions:
                _sessions.commit_reads(session)
            for connection in connections:
                connection.commit()

    async def leave_async(self, call: Call, has_failed: bool) -> None:
        # Without an async engine, greenlet may not be installed.
        if _connections.has_async_engine():
            await greenlet_spawn(self.leave, call, has_failed)
        else:
            self.leave(call, has_failed)
