from django.core.exceptions import BadRequest
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.views import View
from fencegate import AlreadyCommittedError, FencedError, LockNotTakenError, Reason

from . import payments
from .ledger import Receipt
from .models import Order

TRY_AGAIN = {Reason.STALE_TOKEN, Reason.DRAINING, Reason.STORE_UNAVAILABLE, Reason.NOT_OWNER, Reason.OVERLOADED, Reason.UPSTREAM_UNREACHABLE}


class Orders(View):
    def get(self, request: HttpRequest) -> JsonResponse:
        return JsonResponse(list(Order.objects.order_by("-pk").values()[:100]), safe=False)

    def post(self, request: HttpRequest) -> JsonResponse:
        order = Order.objects.create()
        return JsonResponse({"id": order.pk, "paid": order.paid})


class Payment(View):
    def post(self, request: HttpRequest, pk: int) -> JsonResponse:
        try:
            return JsonResponse(self.book(pk))
        except AlreadyCommittedError:
            return JsonResponse({"detail": "The payment is booked. Don't send it again."}, status=202)
        except (FencedError, LockNotTakenError) as refusal:
            if isinstance(refusal, FencedError) and refusal.reason not in TRY_AGAIN:
                raise
            return JsonResponse({"detail": str(refusal)}, status=409)

    def book(self, pk: int) -> Receipt:
        raise NotImplementedError

    def number(self, name: str) -> int:
        try:
            return int(self.request.POST.get(name, ""))
        except ValueError as error:
            raise BadRequest(f"{name} must be a number") from error


class Pay(Payment):
    def book(self, pk: int) -> Receipt:
        # The order may change before we get its lock. So only its key goes on, and the ledger reads it again.
        order = get_object_or_404(Order, pk=pk)
        return payments.pay(order.pk, self.number("amount"))


class Settle(Payment):
    def book(self, pk: int) -> Receipt:
        return payments.settle(pk, self.number("total"))


class Charge(Payment):
    def book(self, pk: int) -> Receipt:
        return payments.charge(pk, self.number("amount"))


class Transfer(Payment):
    def book(self, pk: int) -> Receipt:
        return payments.transfer(self.number("source"), pk, self.number("amount"))
