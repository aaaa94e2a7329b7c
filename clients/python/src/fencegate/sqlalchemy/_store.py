"""What a new lock does to the sessions and connections of its task or thread."""

import functools
from collections.abc import Callable, Iterable
from contextlib import ExitStack

from sqlalchemy import Connection
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from .. import _wire
from .._calls import Call, Store, stores
from .._errors import UsageError
from .._set_up import SetUp, while_following_origins
from .._sql import Transaction, left_open
from .._statements import Effect
from . import _connections, _origins, _reloads, _sessions


@functools.cache
def install() -> None:
    _connections.install()
    _sessions.install()
    _reloads.install()
    while_following_origins(_origins.switch)
    stores.append(_SQLAlchemy())


class _SQLAlchemy(Store):
    def check(self, set_up: SetUp, using: object) -> None:
        connections = _connections.own_transactions()
        if set_up is SetUp.FIRST:
            has_open_work = any(map(_sessions.has_open_work, _sessions.active()))
        else:
            connections = {each: begun for each, begun in connections.items() if _may_get_work(each, begun, using)}
            has_open_work = any(_sessions.is_in_block(each) for each in _sessions.active() if using in (None, each))
        sessions = _sessions.using(connections)
        if has_open_work or any(map(_sessions.uses_other_engine, sessions)) or not all(map(_connections.can_end_early, connections)):
            cause = "or with unsaved changes" if set_up is SetUp.FIRST else "that is explicit or has written, as by an autoflush"
            raise UsageError(f"a new lock can't be taken inside a transaction {cause}. {_connections.CURE}")
        _end_reads(sessions, connections, set_up)

    def enter(self, call: Call) -> None:
        for session in _sessions.active():
            _sessions.enter(session, call)

    def take_turn(self, call: Call) -> None:
        for session in _sessions.own():
            if call.set_up is SetUp.SECOND:
                _reloads.begin(session)
            elif not _sessions.has_changed_objects(session):
                session.expire_all()

    def leave(self, call: Call, error: BaseException | None) -> None:
        """Commits a transaction that has only read, because SQLAlchemy begins one for each expired attribute."""
        connections = {each: begun for each, begun in _connections.begun_in(call).items() if _ends_its_work(each)}
        sessions = _sessions.using(connections).union(_sessions.begun_in(call))
        effect = max((each.effect for each in connections.values()), default=Effect.READS)
        has_changes = effect is Effect.WRITES or any(_sessions.has_open_work(each, call.set_up) for each in sessions)
        # A rollback would expire all objects. So after the application's own error, plain reads end as usual.
        is_own_error = error is not None and call.failure is None and not _wire.allows_retry(error)
        keeps_objects = call.set_up is SetUp.SECOND and is_own_error and effect is Effect.READS
        with ExitStack() as rollbacks:
            for connection in connections:
                if not _connections.belongs_to_test(connection):
                    rollbacks.callback(connection.rollback)
            for session in sessions:
                rollbacks.callback(_sessions.roll_back, session)
            if error is not None and (has_changes or not keeps_objects or not all(each.is_active for each in sessions)):
                return
            if has_changes:
                raise left_open()
            _end_reads(sessions, connections, call.set_up)
            if call.set_up is SetUp.SECOND:
                rollbacks.pop_all()

    async def check_async(self, set_up: SetUp, using: object) -> None:
        await _run(lambda: self.check(set_up, using))

    async def leave_async(self, call: Call, error: BaseException | None) -> None:
        await _run(lambda: self.leave(call, error))


def _may_get_work(connection: Connection, transaction: Transaction, using: object) -> bool:
    """The other transactions stay open beside the call. They refuse a statement of its work."""
    if using is None:
        return not (transaction.has_cursor and transaction.effect is Effect.READS)
    return using is connection or using is _sessions.session_of(connection)


def _ends_its_work(connection: Connection) -> bool:
    """In a test's transaction, only a session can commit."""
    return not _connections.belongs_to_test(connection) or _sessions.session_of(connection) is not None


def _end_reads(sessions: Iterable[Session], connections: Iterable[Connection], set_up: SetUp) -> None:
    """Changes of older objects stay in their session, until the application saves them."""
    for session in sessions:
        has_changes = set_up is SetUp.SECOND and (session.new or session.deleted or session.dirty)
        if not has_changes and not any(map(_connections.belongs_to_test, _sessions.connections_of(session))):
            _sessions.commit_reads(session)
    for connection in connections:
        if _sessions.session_of(connection) or _connections.belongs_to_test(connection):
            _connections.end_reads(connection)
        else:
            connection.commit()


async def _run(step: Callable[[], None]) -> None:
    # Without an async engine, greenlet may not be installed.
    if _connections.has_async_engine():
        await greenlet_spawn(step)
    else:
        step()
