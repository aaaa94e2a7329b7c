"""The transactions. Each reads an order and writes it back, so the caller must hold the order's lock."""

from typing import TypedDict

from django.db import transaction
from django.shortcuts import get_object_or_404

from .models import Order


class Receipt(TypedDict):
    amount: int
    paid: int


@transaction.atomic
def add(pk: int, amount: int) -> Receipt:
    order = get_object_or_404(Order, pk=pk)
    order.paid += amount
    order.save()
    return Receipt(amount=amount, paid=order.paid)


@transaction.atomic
def move(source: int, pk: int, amount: int) -> Receipt:
    add(source, -amount)
    return add(pk, amount)
