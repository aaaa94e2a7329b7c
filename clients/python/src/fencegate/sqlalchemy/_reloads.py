"""For the second set-up: an object from before the lock keeps its values, until a `get` or a query of the call meets it.

Then it is loaded again, and so are the older objects that it leads to.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import inspect
from sqlalchemy.orm import Mapper, PassiveFlag, Session, loading

from .._calls import current_call
from .._patch import Method, method_of, wrap
from . import _values
from ._values import State

_MAY_LOAD = PassiveFlag.SQL_OK | PassiveFlag.RELATED_OBJECT_OK
# After so many objects, the call probably wants the others of their class too. One query then loads them all.
_SINGLE_RELOADS_MAX = 10


def install() -> None:
    method_of(loading, "_new_runid")
    method_of(Session, "_remove_newly_deleted")
    wrap(Session, "_identity_lookup", _look_up)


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
        self._is_paused = False
        self._reloads = 0

    def __call__(self, key: Any, default: Any = None) -> Any:
        get = type(self._objects).get
        found = get(self._objects, key)
        if found is not None and not self._is_paused and current_call() and self._needs_reload(state := inspect(found)):
            with self.paused():
                self._reload_from(state)
        # The object is gone if its row is.
        return get(self._objects, key, default)

    @contextmanager
    def paused(self) -> Iterator[None]:
        was_paused, self._is_paused = self._is_paused, True
        try:
            yield
        finally:
            self._is_paused = was_paused

    def _needs_reload(self, state: State) -> bool:
        """A query can run before the lock, and make its objects inside it. What the application has built can lead to older ones."""
        return state.persistent and self.is_old.get(state, (state.runid or 0) < self._first_run)

    def _reload_from(self, first: State) -> None:
        self._reloads += 1
        states = [first]
        if self._reloads > _SINGLE_RELOADS_MAX:
            states = [each for each in self._objects.all_states() if each.mapper is first.mapper and self._needs_reload(each)]
        seen = set(states)
        while states:
            by_class: dict[Mapper[Any], list[State]] = defaultdict(list)
            for state in filter(self._needs_reload, states):
                by_class[state.mapper].append(state)
            for group in by_class.values():
                _values.reload(group)
                self.is_old.update(dict.fromkeys(group, False))
            states = list(dict.fromkeys(each for state in states for each in _values.related(state) if each not in seen))
            seen.update(states)


def _lookup_of(session: Session) -> _Lookup | None:
    return vars(session.identity_map).get("get")


def _look_up(look_up: Method, session: Session, /, *args: Any, **kwargs: Any) -> Any:
    """SQLAlchemy also looks where it may send no query, as when it updates the other side of a relationship."""
    lookup = _lookup_of(session)
    if lookup is None or kwargs.get("passive", _MAY_LOAD) & _MAY_LOAD == _MAY_LOAD:
        return look_up(session, *args, **kwargs)
    with lookup.paused():
        return look_up(session, *args, **kwargs)
