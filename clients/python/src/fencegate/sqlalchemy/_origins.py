"""For the first set-up: refuses objects whose query has run before the lock, but which are made inside it."""

from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import InstanceState, Mapper, Session

from .._calls import current_call
from .._errors import UsageError
from .._set_up import SetUp
from .._wire import Tokens
from . import _sessions


def switch(is_on: bool) -> None:
    if is_on:
        event.listen(Engine, "before_cursor_execute", _on_statement)
        event.listen(Mapper, "load", _on_load, raw=True)
        event.listen(Mapper, "refresh", _on_load, raw=True)
    else:
        event.remove(Engine, "before_cursor_execute", _on_statement)
        event.remove(Mapper, "load", _on_load)
        event.remove(Mapper, "refresh", _on_load)


def _on_statement(connection: Connection, cursor: object, sql: str, parameters: object, context: Any, many: bool) -> None:
    session = _sessions.session_of(connection)
    statement = getattr(context, "invoked_statement", None)
    if session is not None and statement is not None:
        call = current_call()
        _queried_with.setdefault(session, WeakKeyDictionary())[statement] = call.tokens if call else {}


def _on_load(state: InstanceState[Any], context: Any, *_: object) -> None:
    call = current_call()
    if call is None or call.set_up is not SetUp.FIRST or getattr(context, "query", None) is None:
        return
    queries = _queried_with.get(context.session)
    if queries and not call.tokens.items() <= queries.get(context.query, call.tokens).items():
        # The object has the old values by now.
        _sessions.distrust(context.session)
        raise UsageError("this result is older than the lock, so it could overwrite newer values. Run its query under the lock")


# The tokens of each statement's latest run. A result makes its objects only when the application reads it.
_queried_with: WeakKeyDictionary[Session, WeakKeyDictionary[object, Tokens]] = WeakKeyDictionary()
