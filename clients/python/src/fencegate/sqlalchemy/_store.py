"""What a new lock does to the sessions and connections of its task or thread."""

import functools
from collections.abc import Callable, Iterable
from contextlib import ExitStack

from sqlalchemy import Connection
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from .._calls import Call, Store, stores
from .._errors import UsageError
from .._sql import left_open
from .._statements import Effect
from . import _connections, _sessions


@functools.cache
def install() -> None:
    _connections.install()
    _sessions.install()
    stores.append(_SQLAlchemy())


class _SQLAlchemy(Store):
    def check(self) -> None:
        connections = _connections.own_transactions()
        sessions = _sessions.using(connections)
        if (
            any(map(_sessions.has_open_work, _sessions.active()))
            or any(map(_sessions.uses_other_engine, sessions))
            or not all(map(_connections.can_end_early, connections))
        ):
            raise UsageError(f"a new lock can't be taken inside a transaction or with unsaved changes. {_connections.CURE}")
        _commit_reads(sessions, connections)

    def enter(self, call: Call) -> None:
        for session in _sessions.active():
            _sessions.enter(session, call)

    def take_turn(self) -> None:
        for session in _sessions.own():
            if not _sessions.has_changed_objects(session):
                session.expire_all()

    def leave(self, call: Call, has_failed: bool) -> None:
        """Commits a transaction that has only read, because SQLAlchemy begins one for each expired attribute."""
        connections = _connections.begun_in(call)
        sessions = _sessions.using(connections).union(_sessions.begun_in(call))
        has_written = any(each.effect is Effect.WRITES for each in connections.values())
        has_changes = has_written or any(map(_sessions.has_open_work, sessions))
        with ExitStack() as rollbacks:
            for connection in connections:
                rollbacks.callback(connection.rollback)
            for session in sessions:
                rollbacks.callback(_sessions.roll_back, session)
            if has_failed:
                return
            if has_changes:
                raise left_open()
            _commit_reads(sessions, connections)

    async def check_async(self) -> None:
        await _run(self.check)

    async def leave_async(self, call: Call, has_failed: bool) -> None:
        await _run(lambda: self.leave(call, has_failed))


def _commit_reads(sessions: Iterable[Session], connections: Iterable[Connection]) -> None:
    for session in sessions:
        _sessions.commit_reads(session)
    for connection in connections:
        connection.commit()


async def _run(step: Callable[[], None]) -> None:
    # Without an async engine, greenlet may not be installed.
    if _connections.has_async_engine():
        await greenlet_spawn(step)
    else:
        step()
