"""Presents the tokens before the work of `Fences.transaction`.

That begins a transaction. The work may still call `begin` or set an isolation level, so the transaction then gives way.
"""

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session

from .._calls import current_call
from . import _connections, _sessions


def present(target: Session | Connection) -> list[Connection]:
    if current_call() is None:
        return []
    if isinstance(target, Session):
        connections = [target.connection({"bind": bind}) for bind in _sessions.fenced_binds(target)]
    else:
        connections = [target]
    for connection in connections:
        _connections.present_first(connection)
    return connections


@contextmanager
def presented(target: Session | Connection) -> Iterator[None]:
    was_connected = bool(_sessions.connections_of(target)) if isinstance(target, Session) else target.in_transaction()
    connections = present(target)
    if was_connected or not connections:
        yield
        return
    start = _Start(target, connections)
    with _watching(target, "begin", start.before_begin):
        if isinstance(target, Session):
            watcher = _watching(target, "connection", start.before_session_options)
        else:
            watcher = _watching(target, "execution_options", start.before_connection_options)
        with watcher:
            yield


class _Start:
    """The transaction as the library has begun it. Each `before_` method has the parameters of SQLAlchemy's."""

    def __init__(self, target: Session | Connection, connections: list[Connection]) -> None:
        self._target = target
        self._connections = connections
        self._transaction = target.get_transaction()
        self._statements = _connections.count_statements(connections)

    def before_begin(self, nested: bool = False) -> None:
        if not nested:
            self._give_way()

    def before_session_options(self, bind_arguments: object = None, execution_options: object = None) -> None:
        if execution_options:
            self._give_way()

    def before_connection_options(self, **_: object) -> None:
        self._give_way()

    def _give_way(self) -> None:
        target = self._target
        if self._transaction is None or target.get_transaction() is not self._transaction or target.in_nested_transaction():
            return
        if _connections.count_statements(self._connections) == self._statements:
            # Unlike a rollback, this leaves a session's objects as they are.
            self._transaction.close()
            if isinstance(target, Session) and not target.autobegin:
                target.begin()


@contextmanager
def _watching(target: object, name: str, before: Callable[..., None]) -> Iterator[None]:
    original = getattr(target, name)
    own = vars(target).get(name)

    @functools.wraps(original)
    def method(*args: Any, **kwargs: Any) -> Any:
        before(*args, **kwargs)
        return original(*args, **kwargs)

    setattr(target, name, method)
    try:
        yield
    finally:
        if own is None:
            delattr(target, name)
        else:
            setattr(target, name, own)
