"""The transactions. Each reads an order and writes it back, so the caller must hold the order's lock."""

import logging
from typing import TypedDict

from django.db import transaction
from django.shortcuts import get_object_or_404

from .models import Order


class Receipt(TypedDict):
    amount: int
    paid: int


@transaction.atomic(savepoint=False)
def add(pk: int, amount: int) -> Receipt:
    order = get_object_or_404(Order, pk=pk)
    order.paid += amount
    order.save()
    return Receipt(amount=amount, paid=order.paid)


@transaction.atomic(savepoint=False)
def move(source: int, pk: int, amount: int) -> Receipt:
    transaction.on_commit(lambda: announce(pk))
    add(source, -amount)
    return add(pk, amount)


def announce(pk: int) -> None:
    """Reads the committed order, as a message to the customer would."""
    logging.getLogger(__name__).debug("Order %s has %s", pk, Order.objects.get(pk=pk).paid)
