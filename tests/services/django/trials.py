"""The example's routes, and others with deliberate mistakes."""

from django.http import HttpResponse, JsonResponse
from django.urls import path

from . import ledger, urls
from .payments import executor, locks


def no_lock(pk, _other):
    return ledger.add(pk, 1)


def after_lock(pk, _other):
    with locks.transaction(f"order/{pk}"):
        ledger.add(pk, 0)
    return ledger.add(pk, 1)


def no_carry(pk, _other):
    with locks.transaction(f"order/{pk}"):
        return executor.submit(ledger.add, pk, 1).result()


def other_order(pk, other):
    with locks.transaction(f"order/{pk}"):
        return ledger.move(pk, other, 1)


def view(request, pk, mistake):
    try:
        return JsonResponse(MISTAKES[mistake](pk, int(request.POST["other"])))
    except Exception as error:  # noqa: BLE001
        return HttpResponse(f"{type(error).__name__}: {error}", status=500)


MISTAKES = {"no-lock": no_lock, "after-lock": after_lock, "no-carry": no_carry, "other-order": other_order}
urlpatterns = [*urls.urlpatterns, path("trials/<int:pk>/<mistake>", view)]
