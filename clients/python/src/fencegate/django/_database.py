"""One transaction on a database of Django."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

from django.db import connections
from django.db.transaction import atomic

from .._calls import current_call
from .._errors import UsageError
from .._one_transaction import Database
from .._sql import ANY_QUERY
from ._cursors import present_first, transactions
from ._settings import unfenced


class DjangoDatabase(Database):
    def __init__(self, alias: str) -> None:
        self._alias = alias

    @contextmanager
    def transaction(self) -> Iterator[None]:
        if current_call() and self._alias in unfenced:
            raise UsageError(f"{self._alias!r} is in FENCEGATE_UNFENCED. Name a database behind the gate with `using`")
        db = connections[self._alias]
        with atomic(self._alias):
            present_first(db)
            yield
            if db in transactions and transactions[db].may_lose_writes:
                with db.cursor() as cursor:
                    cursor.execute(ANY_QUERY)
        # With AUTOCOMMIT off, `atomic` is only a savepoint.
        if not db.settings_dict["AUTOCOMMIT"] and not db.in_atomic_block:
            db.commit()

    def transaction_async(self) -> NoReturn:
        raise UsageError("Django has no async transactions. Put `with fences.transaction(…)` into sync_to_async")
