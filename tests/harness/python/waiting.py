"""Waits for a state that announces itself by no event."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


def wait_until(
    what: str | Callable[[], str],
    look: Callable[[], T | None],
    patience: float,
    pause: float = 0.05,
    tolerate: tuple[type[Exception], ...] = (),
) -> T:
    """Returns the first true value of `look`. A function as `what` is called only for the failure, so it can read a log."""
    deadline = time.monotonic() + patience
    while True:
        with suppress(*tolerate):
            if found := look():
                return found
        if time.monotonic() >= deadline:
            raise AssertionError(f"waited in vain for {what() if callable(what) else what}")
        time.sleep(pause)
