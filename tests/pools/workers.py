"""Runs a Python recipe in two threads. recipes.py describes the commands."""

import builtins
import importlib
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

resumed = threading.Semaphore(0)
own = threading.local()


def main():
    builtins.reach = reach
    name = sys.argv[1]
    pay = in_django() if name == "with_django" else importlib.import_module(name).pay
    workers = {"a": ThreadPoolExecutor(1), "b": ThreadPoolExecutor(1)}
    for line in sys.stdin:
        match line.split():
            case ["resume"]:
                resumed.release()
            case [worker, order, amount, point]:
                workers[worker].submit(work, pay, int(order), int(amount), point)
    # A paused thread would keep the process.
    os._exit(0)


def work(pay, order, amount, point):
    own.point = point
    try:
        pay(order, amount)
        print("done", flush=True)
    except Exception as error:  # noqa: BLE001
        print("refused" if is_refusal(error) else f"failed: {type(error).__name__} {str(error)!r}", flush=True)


def reach(point, _variables):
    if point == own.point:
        print("paused", flush=True)
        resumed.acquire()


def is_refusal(error):
    try:
        return "stale" in str(error) and eval(os.environ["REFUSAL"], {"error": error})
    except (AttributeError, IndexError):
        return False


def in_django():
    """Each call is a request, so that Django checks its connection, and keeps it or gives it back."""
    import django
    import settings as documented
    from django.conf import settings
    from django.core import signals

    database = documented.DATABASES["default"]
    url = urlsplit(os.environ["DATABASE_URL"])
    database.update(ENGINE=f"django.db.backends.{url.scheme}", PORT=url.port)
    if "pool" in sys.argv:
        database.update(CONN_MAX_AGE=0, OPTIONS={"pool": {"min_size": 2, "max_size": 2}})
    # This application asks for some types when a connection opens.
    applications = ["django.contrib.postgres"] if url.scheme == "postgresql" else []
    settings.configure(DATABASES=documented.DATABASES, INSTALLED_APPS=applications)
    django.setup()
    recipe = importlib.import_module("with_django")

    def request(order, amount):
        signals.request_started.send(None)
        try:
            recipe.pay(order, amount)
        finally:
            signals.request_finished.send(None)

    return request


if __name__ == "__main__":
    main()
