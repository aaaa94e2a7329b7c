"""For the second set-up: an object from before the lock keeps its values, until a `get` or a query of the call meets it.

Then all that it had loaded is loaded again at once, because asyncio has no lazy loading. Its unsaved changes stay.
"""

import math
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import event, inspect
from sqlalchemy.orm import InstanceState, Mapper, PassiveFlag, Session, loading

from .._calls import current_call
from .._patch import Method, method_of, wrap

State = InstanceState[Any]
_MAY_LOAD = PassiveFlag.SQL_OK | PassiveFlag.RELATED_OBJECT_OK


def install() -> None:
    method_of(loading, "_new_runid")
    wrap(Session, "_identity_lookup", _look_up)
    event.listen(Mapper, "refresh", _on_refresh, raw=True, restore_load_context=True)


def begin(session: Session) -> None:
    """From now on, all that the session has is old."""
    vars(session.identity_map)["get"] = _Lookup(session)


def add(session: Session, state: State) -> None:
    if _lookup_of(session) is None:
        begin(session)
    if lookup := _lookup_of(session):
        lookup.is_old[state] = True
        lookup.older.add(state)


def is_older(session: Session, instance: object) -> bool:
    """Whether the object is from before the lock, reloaded or not."""
    lookup = _lookup_of(session)
    return lookup is not None and inspect(instance) in lookup.older


class _Lookup:
    """Stands in for `get` of one identity map. No event tells that a key or a row has met an object there."""

    def __init__(self, session: Session) -> None:
        self._objects = session.identity_map
        self._first_run: int = loading._new_runid()
        self.is_old = WeakKeyDictionary(dict.fromkeys(self._objects.all_states(), True))
        self.older: WeakSet[State] = WeakSet([*self.is_old, *map(inspect, session.new)])
        self.is_paused = False
        self._expired: WeakKeyDictionary[State, list[str]] = WeakKeyDictionary()
        self._incomplete: list[tuple[object, list[str]]] = []

    def __call__(self, key: Any, default: Any = None) -> Any:
        found = type(self._objects).get(self._objects, key)
        if found is None:
            return default
        if current_call() and not self.is_paused:
            state = inspect(found)
            # A query can run before the lock, and make its objects inside it.
            if self.is_old.get(state, (state.runid or math.inf) < self._first_run):
                self._expire(state)
        return found

    def complete(self, state: State, session: Session, run: int) -> None:
        """Loads what the object's new row has left out, such as its relationships."""
        names = self._expired.pop(state, None)
        if names is None:
            return
        self.is_old[state] = run < self._first_run
        self._incomplete.append((state.obj(), names))
        # A relationship leads to further objects. They wait in the list, so that a long chain needs no deep stack.
        if len(self._incomplete) > 1:
            return
        try:
            with session.no_autoflush:
                for instance, wanted in self._incomplete:
                    if missing := [name for name in wanted if name not in vars(instance)]:
                        session.refresh(instance, missing)
        finally:
            self._incomplete.clear()

    def _expire(self, state: State) -> None:
        self.is_old[state] = False
        mapper = state.mapper
        changed = {each.key for each in state.attrs if each.history.has_changes()} if state.modified else set()
        # With the row's new version, a change that comes from an old value would pass the application's own check.
        if state.session is None or (changed and mapper.version_id_col is not None):
            return
        # Only the query that has filled a `query_expression` knows it.
        columns = [each.key for each in mapper.column_attrs if ("query_expression", True) not in each.strategy_key]
        names = [name for name in (*columns, *mapper.relationships.keys()) if name in state.dict and name not in changed]
        if names:
            state.session.expire(state.obj(), names)
            self._expired[state] = names
            # This makes `get` ask the database.
            state.expired = True


def _lookup_of(session: Session) -> _Lookup | None:
    return vars(session.identity_map).get("get")


def _look_up(look_up: Method, session: Session, /, *args: Any, **kwargs: Any) -> Any:
    """SQLAlchemy also looks where it may send no query, as when it updates the other side of a relationship."""
    lookup = _lookup_of(session)
    if lookup is None or kwargs.get("passive", _MAY_LOAD) & _MAY_LOAD == _MAY_LOAD:
        return look_up(session, *args, **kwargs)
    lookup.is_paused = True
    try:
        return look_up(session, *args, **kwargs)
    finally:
        lookup.is_paused = False


def _on_refresh(state: State, context: Any, *_: object) -> None:
    session = state.session
    if session is not None and hasattr(context, "runid") and (lookup := _lookup_of(session)):
        lookup.complete(state, session, context.runid)
