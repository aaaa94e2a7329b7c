"""Keeps a session from serving, inside a call, what it has loaded before the lock.

A call takes care of the sessions of its own task or thread when it begins, and of any other at its first use.
The first set-up expires their objects, and the second leaves them to `_reloads`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import InvalidRequestError, UnboundExecutionError
from sqlalchemy.orm import (
    InstanceState,
    Query,
    Session,
    SessionTransaction,
    SessionTransactionOrigin,
    object_mapper,
)

from .. import _test_mode
from .._calls import Call, current_call
from .._errors import UsageError
from .._patch import Method, wrap
from .._set_up import SetUp
from .._wire import Tokens
from . import _connections, _reloads
from ._connections import is_attached
from ._users import LastUsers


@dataclass
class _History:
    loaded_with: Tokens
    """All that the session has cached was loaded after these tokens were drawn."""
    begun_in: Call | None = None
    has_attached_engine: bool = False
    commits: int = 0
    connections: WeakSet[Connection] = field(default_factory=WeakSet)
    """Those of its latest transaction."""


def install() -> None:
    event.listen(Session, "after_transaction_create", _on_transaction)
    event.listen(Session, "after_transaction_end", _on_end)
    event.listen(Session, "after_begin", _on_connection)
    event.listen(Session, "after_commit", _on_commit)
    event.listen(Session, "before_flush", _on_use)
    event.listen(Session, "detached_to_persistent", _on_detached_added, raw=True)
    event.listen(Engine, "before_cursor_execute", _on_statement)
    # No event tells of a hit in the identity map. A listener for `do_orm_execute` would change how eager loads run.
    wrap(Session, "get", _get)
    wrap(Query, "get", _get)


def own() -> list[Session]:
    """Leaves out the sessions that have nothing to expire or to end, such as closed ones."""
    return [each for each in _users.own() if _is_in_use(each) and _is_fenced(each)]


def active() -> list[Session]:
    """Also leaves out a session that has committed, and now runs its `after_commit` listeners."""
    return [each for each in own() if each.is_active]


def using(connections: Iterable[Connection]) -> set[Session]:
    return {session for each in connections if (session := session_of(each)) is not None}


def adopt(session: Session) -> None:
    """Makes the session one of the running task or thread."""
    for connection in _history(session).connections:
        _connections.adopt(connection)


def distrust(session: Session) -> None:
    """The session has got old values, so it must expire again at its next use."""
    _histories[session].loaded_with = {}


def fenced_binds(session: Session) -> list[Engine | Connection]:
    """Those that the session can name before it knows a statement."""
    try:
        binds = [session.get_bind()]
    except Exception:  # noqa: BLE001 (the application's own `get_bind` may need a mapper)
        # SQLAlchemy 2.0 keeps them private.
        binds = list(vars(session).get("binds", vars(session).get("_Session__binds", {})).values())
    return [each for each in dict.fromkeys(binds) if is_attached(each)]


def uses_other_engine(session: Session) -> bool:
    return not all(map(is_attached, connections_of(session)))


def connections_of(session: Session) -> list[Connection]:
    return list(_histories[session].connections) if session.in_transaction() else []


def commits_of(session: Session) -> int:
    return _histories[session].commits


def has_changed_objects(session: Session) -> bool:
    """`dirty` also has the objects that were assigned their own values."""
    return any(map(session.is_modified, session.dirty))


def has_explicit_transaction(session: Session) -> bool:
    transaction = session.get_transaction()
    return transaction is not None and transaction.origin is not SessionTransactionOrigin.AUTOBEGIN


def begun_in(call: Call) -> list[Session]:
    return [each for each in own() if each.in_transaction() and _histories[each].begun_in is call]


def is_in_block(session: Session) -> bool:
    return session in _connections.managed or has_explicit_transaction(session)


def has_open_work(session: Session, set_up: SetUp = SetUp.FIRST) -> bool:
    """The second set-up lets the application save an object from before the lock whenever it likes."""
    if is_in_block(session):
        return True
    changed = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
    return any(set_up is SetUp.FIRST or not _reloads.is_older(session, each) for each in changed)


def enter(session: Session, call: Call) -> None:
    _expire(session, call)
    # With AUTOCOMMIT or with unsaved changes, the session's own transaction can be older than the call.
    if not (is_in_block(session) or any(map(_connections.stays_open, connections_of(session)))):
        _histories[session].begun_in = call


def commit_reads(session: Session) -> None:
    """The application has asked for no commit, so its objects keep their values."""
    if not session.is_active:
        return
    # A flush would run `before_update` listeners for the objects that were assigned their own values.
    for each in session.dirty:
        session.expire(each)
    commit_and_keep_values(session)


def commit_and_keep_values(session: Session) -> None:
    expire_on_commit = session.expire_on_commit
    session.expire_on_commit = False
    try:
        session.commit()
    finally:
        session.expire_on_commit = expire_on_commit


def roll_back(session: Session) -> None:
    try:
        session.rollback()
    except InvalidRequestError:
        # An `after_commit` listener has failed, and SQLAlchemy has left the committed transaction open.
        if transaction := session.get_transaction():
            transaction.close()
        session.expire_all()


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
        history = _history(session)
        history.begun_in = current_call()
        history.connections.clear()


def _on_end(session: Session, transaction: SessionTransaction) -> None:
    """Inside a test's transaction, the end of a session's own stands for that of the connection's."""
    if _test_mode.is_on and transaction.parent is None and session in _histories:
        for connection in filter(_connections.belongs_to_test, list(_histories[session].connections)):
            _connections.end_reads(connection)


def _on_connection(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    history = _history(session)
    history.connections.add(connection)
    if session in _connections.managed:
        _connections.require_transactions(connection)
    if not is_attached(connection):
        return
    history.has_attached_engine = True
    _owners[connection] = ref(session)
    if _test_mode.is_on and connection not in fenced_binds(session):
        # The session has taken it from the pool.
        _connections.take_from_test(connection)
    call = current_call()
    if call and call.set_up is SetUp.SECOND and history.begun_in is not call and has_explicit_transaction(session):
        raise UsageError(f"this transaction began before the lock was taken. {_connections.CURE}")
    if session.bind is not connection and (begun := _connections.transaction_of(connection)):
        # The options of `Session.connection`, such as a tenant's schema, would end with the transaction.
        usual_options = {**connection.engine.get_execution_options(), **getattr(session, "execution_options", {})}
        has_own_options = any(usual_options.get(key) != value for key, value in connection.get_execution_options().items())
        begun.began_by_itself = not (has_own_options or has_explicit_transaction(session))


def _on_commit(session: Session) -> None:
    if session in _connections.managed and not session.in_nested_transaction():
        _histories[session].commits += 1


def session_of(connection: Connection) -> Session | None:
    owner = _owners.get(connection)
    session = owner() if owner else None
    return session if session is not None and session.in_transaction() else None


def _on_statement(connection: Connection, cursor: object, sql: str, parameters: object, context: Any, many: bool) -> None:
    session = session_of(connection)
    if session is not None:
        _on_use(session)


def _get(get: Method, source: Session | Query[Any], /, *args: Any, **kwargs: Any) -> Any:
    _on_use(source if isinstance(source, Session) else source.session)
    return get(source, *args, **kwargs)


def _on_use(session: Session, *_: object) -> None:
    history = _history(session)
    call = current_call()
    if call and not call.tokens.items() <= history.loaded_with.items() and _is_fenced(session):
        _expire(session, call)


def _on_detached_added(session: Session, state: InstanceState[Any]) -> None:
    """Relationships stay, because `add` still has to follow them to changed objects."""
    call = current_call()
    if call is None or not _is_fenced(session):
        return
    if call.set_up is SetUp.SECOND:
        _reloads.add(session, state)
        return
    names = [each.key for each in state.mapper.column_attrs if not each.columns[0].primary_key]
    if names and not state.modified:
        session.expire(state.obj(), names)


def _expire(session: Session, call: Call) -> None:
    if call.set_up is SetUp.SECOND:
        _reloads.begin(session)
    elif has_changed_objects(session):
        raise UsageError(
            "this session has changes to objects that it had loaded before the lock. "
            "Commit them before the lock, or load the objects inside the block before you change them"
        )
    else:
        session.expire_all()
    _histories[session].loaded_with = call.tokens


def _is_in_use(session: Session) -> bool:
    return session.in_transaction() or bool(session.identity_map) or session in _connections.managed


def _is_fenced(session: Session) -> bool:
    if _histories[session].has_attached_engine or is_attached(session.bind):
        return True
    try:
        return any(is_attached(session.get_bind(mapper)) for mapper in {object_mapper(each) for each in session})
    except UnboundExecutionError:
        return False


_histories: WeakKeyDictionary[Session, _History] = WeakKeyDictionary()
_owners: WeakKeyDictionary[Connection, ref[Session]] = WeakKeyDictionary()
_users: LastUsers[Session] = LastUsers()
