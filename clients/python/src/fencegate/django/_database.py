"""One transaction on a database of Django."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

from django.db import connections
from django.db.transaction import atomic

from .._calls import current_call
from .._errors import UsageError
from .._one_transaction import Database
from ._settings import unfenced


class DjangoDatabase(Database):
    def __init__(self, alias: str) -> None:
        self._alias = alias

    @contextmanager
    def transaction(self) -> Iterator[None]:
        if current_call() and self._alias in unfenced:
            raise UsageError(f"{self._alias!r} is in FENCEGATE_UNFENCED. Name a database behind the gate with `using`")
        with atomic(self._alias):
            yield
        db = connections[self._alias]
        # With AUTOCOMMIT off, `atomic` is only a savepoint.
        if not db.settings_dict["AUTOCOMMIT"] and not db.in_atomic_block:
            db.commit()

    def transaction_async(self) -> NoReturn:
        raise UsageError("Django has no async transactions. Put `with fences.transaction(…)` into sync_to_async")
