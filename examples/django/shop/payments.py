"""Takes the locks. A transaction begins and ends inside its lock."""

from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.db import close_old_connections
from django.shortcuts import get_object_or_404
from fencegate import Fences
from redis import Redis

from . import ledger
from .ledger import Receipt
from .models import Order

locks = Fences.of(Redis.from_url(settings.REDIS_URL))
executor = ThreadPoolExecutor(4)


def pay(pk: int, amount: int) -> Receipt:
    with locks.transaction(f"order/{pk}"):
        return ledger.add(pk, amount)


def settle(pk: int, total: int) -> Receipt:
    """Pays or refunds the difference to the total. `pay` takes the same lock again."""
    with locks.transaction(f"order/{pk}"):
        return pay(pk, total - get_object_or_404(Order, pk=pk).paid)


def charge(pk: int, amount: int) -> Receipt:
    """Another thread writes, while this thread holds the lock."""

    def task() -> Receipt:
        # Django replaces broken connections only in the threads of requests.
        close_old_connections()
        return ledger.add(pk, amount)

    with locks.hold(f"order/{pk}"):
        receipt = executor.submit(locks.carry(task)).result()
        ledger.announce(pk)
        return receipt


def transfer(source: int, pk: int, amount: int) -> Receipt:
    with locks.transaction(f"order/{source}", f"order/{pk}"):
        return ledger.move(source, pk, amount)
