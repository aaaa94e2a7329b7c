"""Runs an application's tests without a gate and a lock server. pytest loads this module as a plugin."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from ._errors import timed_out

is_on = False


def use_test_mode() -> None:
    """From now on, all locks are in this process, no token is sent, and new connections turn the guard off."""
    global is_on
    if not is_on:
        # Tests often turn the log off, and turn warnings into errors.
        print(_NOTICE, file=sys.stderr)
    is_on = True


def pytest_report_header() -> list[str]:
    """pytest hides what the settings and conftest.py print."""
    return [_NOTICE] if is_on else []


@contextmanager
def local_locks(name: str, wait: float) -> Iterator[int]:
    with _released:
        if not _released.wait_for(lambda: name not in _held, wait):
            raise timed_out(name)
        _held.add(name)
    try:
        yield 0
    finally:
        with _released:
            _held.remove(name)
            _released.notify_all()


_NOTICE = "fencegate: test mode is on, so nothing is protected. Locks hold only in this process, and the guard is off"
_held: set[str] = set()
_released = threading.Condition()
