"""Refuses to save, inside a call, what an instance has loaded before the lock. The gate would accept that write."""

from collections.abc import Collection, Iterable
from typing import Any

from django.db import router
from django.db.models import Model, QuerySet
from django.db.models.base import ModelState
from django.db.models.signals import pre_save

from .._calls import current_call
from .._errors import UsageError
from .._patch import Method, wrap
from .._wire import Tokens


def watch_instances(unfenced: Collection[str]) -> None:
    """Leaves out the databases in `unfenced`."""

    def before_save(instance: Model, using: str, update_fields: Collection[str] | None, **_: object) -> None:
        if using not in unfenced:
            _require_fresh(instance, update_fields)

    def bulk_update(update: Method, rows: Any, objs: Iterable[Model], fields: Collection[str], *args: Any, **kwargs: Any) -> Any:
        if current_call() and fields and (rows._db or router.db_for_write(rows.model, **rows._hints)) not in unfenced:
            objs = tuple(objs)
            fields = tuple(fields)
            for instance in objs:
                _require_fresh(instance, fields)
        return update(rows, objs, fields, *args, **kwargs)

    setattr(ModelState, "__init__", _note_loaded)  # noqa: B010 (mypy refuses an assignment)
    wrap(Model, "refresh_from_db", _refresh)
    wrap(QuerySet, "bulk_update", bulk_update)
    pre_save.connect(before_save, weak=False)


def _refresh(
    refresh: Method, instance: Model, using: str | None = None, fields: Iterable[str] | None = None, *args: Any, **kwargs: Any
) -> None:
    names = None if fields is None else list(fields)
    refresh(instance, using, names, *args, **kwargs)
    _note_loaded(instance._state, names)


def _note_loaded(state: ModelState, names: Iterable[str] | None = None) -> None:
    if call := current_call():
        # A new dict, because the copies of an instance share the old one.
        loaded = _loaded_with(state) | dict.fromkeys([_ALL] if names is None else names, call.tokens)
        setattr(state, _ATTRIBUTE, loaded)


def _loaded_with(state: ModelState) -> dict[str, Tokens]:
    """For each field, the tokens of the call that has loaded it. They stay with the instance in a cache."""
    return getattr(state, _ATTRIBUTE, {})


def _require_fresh(instance: Model, written: Collection[str] | None) -> None:
    call = current_call()
    if call is None:
        return
    if instance._state.adding:
        _note_loaded(instance._state)
    fresh = {name for name, tokens in _loaded_with(instance._state).items() if call.tokens.items() <= tokens.items()}
    if _ALL in fresh:
        return
    for field in instance._meta.concrete_fields:
        names = {field.name, field.attname}
        is_written = not field.primary_key and (written is None or not names.isdisjoint(written))
        is_expression = hasattr(vars(instance).get(field.attname), "resolve_expression")
        if is_written and not is_expression and names.isdisjoint(fresh):
            raise UsageError(
                f"{instance._meta.label}.{field.name} was loaded before the lock, so it could overwrite a newer value. "
                "Call refresh_from_db() inside hold(…) before you change the instance"
            )


_ATTRIBUTE = "fencegate_loaded_with"
# No field can have this name.
_ALL = "__all__"
