"""For the first set-up: refuses to save, inside a call, what an instance has loaded before the lock."""

from collections.abc import AsyncGenerator, Collection, Generator, Iterable, Iterator
from contextlib import aclosing, closing, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from django.db.models import DateField, Model, QuerySet
from django.db.models.base import ModelState
from django.db.models.query import RawQuerySet

from .._calls import Call, current_call
from .._errors import UsageError
from .._patch import Method, wrap
from .._set_up import SetUp, follows_origins, while_following_origins
from .._wire import Tokens
from ._settings import unfenced


def watch_instances() -> None:
    """Uses no signals, because applications send them by hand, and tests mute them."""
    while_following_origins(_watch_new_instances)
    wrap(Model, "refresh_from_db", _refresh)
    wrap(Model, "save_base", _save)
    wrap(QuerySet, "bulk_create", _bulk_create)
    wrap(QuerySet, "bulk_update", _bulk_update)
    wrap(QuerySet, "iterator", _iterator)
    wrap(RawQuerySet, "iterator", _iterator)
    wrap(QuerySet, "aiterator", _iterator_async)


def _watch_new_instances(is_on: bool) -> None:
    """Each instance makes its state, also if a tool has kept the model's own `__init__`."""
    if is_on:
        setattr(ModelState, "__init__", _note_loaded)  # noqa: B010 (mypy refuses the assignment)
    else:
        del ModelState.__init__


def _checking_call() -> Call | None:
    call = current_call()
    return call if call and call.set_up is SetUp.FIRST else None


def _refresh(
    refresh: Method, instance: Model, using: str | None = None, fields: Iterable[str] | None = None, *args: Any, **kwargs: Any
) -> None:
    names = None if fields is None else list(fields)
    refresh(instance, using, names, *args, **kwargs)
    _note_loaded(instance._state, names)


def _save(save: Method, instance: Model, /, *args: Any, **kwargs: Any) -> Any:
    if (call := _checking_call()) and kwargs.get("using") not in unfenced:
        _require_fresh(call, instance, kwargs.get("update_fields"))
    return save(instance, *args, **kwargs)


def _bulk_create(create: Method, /, *args: Any, **kwargs: Any) -> Any:
    instances = create(*args, **kwargs)
    # After a conflict, the row can have other values than its instance.
    if _checking_call() and not (kwargs.get("ignore_conflicts") or kwargs.get("update_conflicts")):
        for instance in instances:
            _note_loaded(instance._state)
    return instances


def _bulk_update(update: Method, rows: Any, objs: Iterable[Model], fields: Collection[str], *args: Any, **kwargs: Any) -> Any:
    # `db` names the database for writes only if the queryset locks or writes.
    if (call := _checking_call()) and fields and rows.select_for_update().db not in unfenced:
        objs = tuple(objs)
        fields = tuple(fields)
        for instance in objs:
            _require_fresh(call, instance, fields)
    return update(rows, objs, fields, *args, **kwargs)


def _iterator(iterator: Method, /, *args: Any, **kwargs: Any) -> Iterator[Any]:
    rows: Generator[Any] = iterator(*args, **kwargs)
    return _rows(rows) if follows_origins() else rows


def _rows(rows: Generator[Any]) -> Iterator[Any]:
    """The query runs at the first row. Later instances are as old as that query, also under a new lock."""
    first = current_call()
    with closing(rows):
        while True:
            with nullcontext() if current_call() is first else _queried_in(first):
                row = next(rows, _END)
            if row is _END:
                return
            yield row


def _iterator_async(iterator: Method, /, *args: Any, **kwargs: Any) -> AsyncGenerator[Any]:
    rows: AsyncGenerator[Any] = iterator(*args, **kwargs)
    return _rows_async(rows) if follows_origins() else rows


async def _rows_async(rows: AsyncGenerator[Any]) -> AsyncGenerator[Any]:
    first = current_call()
    async with aclosing(rows):
        while True:
            with _queried_in(first):
                row = await anext(rows, _END)
            if row is _END:
                return
            yield row


@contextmanager
def _queried_in(call: Call | None) -> Iterator[None]:
    previous = _query_tokens.set(call.tokens if call else {})
    try:
        yield
    finally:
        _query_tokens.reset(previous)


def _note_loaded(state: ModelState, names: Iterable[str] | None = None) -> None:
    if call := _checking_call():
        tokens = _query_tokens.get(call.tokens)
        # A new dict, because the copies of an instance share the old one.
        setattr(state, _ATTRIBUTE, _loaded_with(state) | dict.fromkeys([_ALL] if names is None else names, tokens))


def _loaded_with(state: ModelState) -> dict[str, Tokens]:
    """For each field, the tokens of the call that has loaded it. They stay with the instance in a cache."""
    return getattr(state, _ATTRIBUTE, {})


def _require_fresh(call: Call, instance: Model, written: Collection[str] | None) -> None:
    if instance._state.adding:
        _note_loaded(instance._state)
    fresh = {name for name, tokens in _loaded_with(instance._state).items() if call.tokens.items() <= tokens.items()}
    if _ALL in fresh:
        return
    for field in instance._meta.concrete_fields:
        names = {field.name, field.attname}
        is_written = not field.primary_key and (written is None or not names.isdisjoint(written))
        is_expression = hasattr(vars(instance).get(field.attname), "resolve_expression")
        if is_written and not is_expression and not _is_set_at_save(field) and names.isdisjoint(fresh):
            raise UsageError(
                f"{instance._meta.label}.{field.name} was loaded before the lock, so it could overwrite a newer value. "
                "Call refresh_from_db() under the lock before you change the instance"
            )


def _is_set_at_save(field: object) -> bool:
    """A time with `auto_now`, or one whose own class sets it, as in django-model-utils."""
    if not isinstance(field, DateField) or field.editable:
        return False
    return field.auto_now or type(field).pre_save.__module__ != DateField.__module__


_ATTRIBUTE = "fencegate_loaded_with"
# No field can have this name.
_ALL = "__all__"
_END = object()
_query_tokens: ContextVar[Tokens] = ContextVar("fencegate.query_tokens")
