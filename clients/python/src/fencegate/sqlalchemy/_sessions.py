"""Keeps a session from serving, inside a call, what it has loaded before the lock.

A call expires the sessions of its own task or thread when it begins. Any other session is expired at its first use.
"""

from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import (
    InstanceState,
    Session,
    SessionTransaction,
    SessionTransactionOrigin,
    object_mapper,
)

from .._calls import Call, current_call
from .._errors import UsageError
from .._patch import Method, wrap
from .._wire import Tokens
from ._connections import is_attached
from ._users import LastUsers


@dataclass
class _History:
    loaded_with: Tokens
    """All that the session has cached was loaded after these tokens were drawn."""
    begun_in: Call | None = None
    has_attached_engine: bool = False


def install() -> None:
    event.listen(Session, "after_transaction_create", _on_transaction)
    event.listen(Session, "after_begin", _on_connection)
    event.listen(Session, "before_flush", _on_use)
    event.listen(Session, "detached_to_persistent", _on_detached_added, raw=True)
    # No event tells of a hit in the identity map. A listener for `do_orm_execute` would change how eager loads run.
    wrap(Session, "_identity_lookup", _use_and_call)
    wrap(Session, "_connection_for_bind", _use_and_call)


def own() -> list[Session]:
    """Leaves out the sessions that have nothing to expire or to end, such as closed ones."""
    return [each for each in _users.own() if (each.in_transaction() or each.identity_map) and _is_fenced(each)]


def begun_in(call: Call) -> list[Session]:
    return [each for each in own() if each.in_transaction() and _histories[each].begun_in is call]


def has_open_work(session: Session) -> bool:
    transaction = session.get_transaction()
    if transaction and transaction.origin is not SessionTransactionOrigin.AUTOBEGIN:
        return True
    return bool(session.new or session.deleted or session.dirty)


def enter(session: Session, call: Call) -> None:
    _expire(session, call)
    # With AUTOCOMMIT, the session's own transaction can be older than the call.
    _histories[session].begun_in = call


def commit_reads(session: Session) -> None:
    """The application has asked for no commit, so its objects keep their values."""
    if not session.is_active:
        return
    expire_on_commit = session.expire_on_commit
    session.expire_on_commit = False
    try:
        session.commit()
    finally:
        session.expire_on_commit = expire_on_commit


def _history(session: Session) -> _History:
    history = _histories.get(session)
    if history is None:
        history = _histories[session] = _History({})
    call = current_call()
    if call and not session.identity_map:
        history.loaded_with = call.tokens
    _users.use(session)
    return history


def _on_transaction(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        _history(session).begun_in = current_call()


def _on_connection(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if is_attached(connection):
        _history(session).has_attached_engine = True


def _use_and_call(method: Method, session: Session, *args: Any, **kwargs: Any) -> Any:
    _on_use(session)
    return method(session, *args, **kwargs)


def _on_use(session: Session, *_: object) -> None:
    history = _history(session)
    call = current_call()
    if call and not call.tokens.items() <= history.loaded_with.items() and _is_fenced(session):
        _expire(session, call)


def _on_detached_added(session: Session, state: InstanceState[Any]) -> None:
    """Relationships stay, because `add` still has to follow them to changed objects."""
    if current_call() is None or state.modified or not _is_fenced(session):
        return
    names = [each.key for each in state.mapper.column_attrs if not each.columns[0].primary_key]
    if names:
        session.expire(state.obj(), names)


def _expire(session: Session, call: Call) -> None:
    if session.dirty:
        raise UsageError(
            "this session has changes to objects that it had loaded before the lock. "
            "Commit them before hold(…), or load the objects inside the block before you change them"
        )
    session.expire_all()
    _histories[session].loaded_with = call.tokens


def _is_fenced(session: Session) -> bool:
    if _histories[session].has_attached_engine or is_attached(session.bind):
        return True
    try:
        return any(is_attached(session.get_bind(mapper)) for mapper in {object_mapper(each) for each in session})
    except UnboundExecutionError:
        return False


_histories: WeakKeyDictionary[Session, _History] = WeakKeyDictionary()
_users: LastUsers[Session] = LastUsers()
