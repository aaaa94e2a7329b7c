"""Loads again all that an object has loaded. It does so at once, because asyncio has no lazy loading.

Unsaved changes stay. So does each value that is still right, because the application may have its list or dict in a variable.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from sqlalchemy import inspect, select, tuple_
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import InstanceState, Session, selectinload
from sqlalchemy.orm.collections import collection_adapter
from sqlalchemy.orm.exc import ObjectDeletedError

from . import _connections

State = InstanceState[Any]
_BATCH_SIZE = 500


def reload(states: list[State]) -> None:
    """The objects have one class and one session."""
    session = states[0].session
    assert session is not None
    if _connections.is_blocked_by_cursor():
        # The row that is coming fills the columns, and the rest loads lazily.
        for state in states:
            if names := _names_to_reload(state):
                session.expire(state.obj(), names)
        return
    earlier = [_Earlier(state) for state in states]
    try:
        with session.no_autoflush:
            _load_together(session, [each for each in earlier if each.names and not each.has_criteria()])
            for each in earlier:
                each.load_the_rest(session)
    finally:
        for each in earlier:
            each.put_back()


def related(state: State) -> Iterator[State]:
    """The objects in its loaded relationships."""
    for relationship in state.mapper.relationships:
        value = state.dict.get(relationship.key)
        if value is not None:
            yield from map(inspect, collection_adapter(value) if relationship.uselist else [value])


class _Earlier:
    """Takes the values out of an object. `expire` wouldn't do, because it makes their collections invalid."""

    def __init__(self, state: State) -> None:
        self.state = state
        self._instance = state.obj()
        self._composites = {each: state.dict[each.key] for each in state.mapper.composites if each.key in state.dict}
        self._values = {name: state.dict.pop(name) for name in _names_to_reload(state)}
        self.names = self._values.keys()

    def has_criteria(self) -> bool:
        """Only `refresh` repeats a query's `with_loader_criteria`."""
        return any(getattr(option, "_is_criteria_option", False) for option in self.state.load_options)

    def load_the_rest(self, session: Session) -> None:
        missing = [name for name in self.names if name not in self.state.dict]
        try:
            if missing:
                session.refresh(self._instance, missing)
        except InvalidRequestError as error:
            if type(error) not in (InvalidRequestError, ObjectDeletedError):
                raise
            # The row is gone. The flush of a changed object fails, as without the library.
            if not _changed_names(self.state):
                session._remove_newly_deleted([self.state])

    def put_back(self) -> None:
        values = self.state.dict
        replaced = {name for name, value in self._values.items() if name in values and not self._is_same(name, value)}
        for name, value in self._values.items():
            if name not in replaced:
                values[name] = value
                self.state.expired_attributes.discard(name)
            elif self._is_collection(name):
                collection_adapter(value).invalidated = True
        for composite, value in self._composites.items():
            if replaced.isdisjoint(each.key for each in composite.props):
                values[composite.key] = value

    def _is_collection(self, name: str) -> bool:
        return name in self.state.mapper.relationships and bool(self.state.mapper.relationships[name].uselist)

    def _is_same(self, name: str, value: Any) -> bool:
        newer = self.state.dict[name]
        if self._is_collection(name):
            members, newer_members = (list(map(inspect, collection_adapter(each))) for each in (value, newer))
            # The members' unsaved changes may be a new order.
            return members == newer_members or (set(members) == set(newer_members) and any(each.modified for each in members))
        if name in self.state.mapper.relationships:
            return value is newer
        # Arrays have no single answer.
        with suppress(TypeError, ValueError):
            return type(value) is type(newer) and bool(value == newer)
        return False


def _changed_names(state: State) -> set[str]:
    return {each.key for each in state.attrs if each.history.has_changes()} if state.modified else set()


def _names_to_reload(state: State) -> list[str]:
    mapper = state.mapper
    changed = _changed_names(state)
    # With the row's new version, a change that comes from an old value would pass the application's own check.
    if changed and mapper.version_id_col is not None:
        return []
    # Only the query that has filled a `query_expression` knows it.
    columns = [each.key for each in mapper.column_attrs if ("query_expression", True) not in each.strategy_key]
    return [name for name in (*columns, *mapper.relationships.keys()) if name in state.dict and name not in changed]


def _load_together(session: Session, objects: list[_Earlier]) -> None:
    """Only saves queries. A query fills what its objects lack."""
    if len(objects) < 2:
        return
    mapper = objects[0].state.mapper
    shared = [each for each in mapper.relationships if all(each.key in earlier.names for earlier in objects)]
    query = select(mapper).options(*(selectinload(each.class_attribute) for each in shared))
    keys = (each.state.identity for each in objects)
    while batch := list(islice(keys, _BATCH_SIZE)):
        session.scalars(query.where(tuple_(*mapper.primary_key).in_(batch))).unique().all()
