"""Renews the leases of living holders. A failed renewal only goes to the log, because the gate refuses a late holder."""

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

log = logging.getLogger("fencegate")


@dataclass
class _Leases:
    held: set[tuple[str, str]] = field(default_factory=set)
    has_thread: bool = False
    mutex: threading.Lock = field(default_factory=threading.Lock)


class Renewals:
    """Calls `renew(name, holder)` for each lease, after each `pause` in seconds."""

    def __init__(self, renew: Callable[[str, str], Any], pause: float) -> None:
        self._renew = renew
        self._pause = pause
        # The child of a fork has no thread, and must not keep its parent's leases.
        self._by_process: dict[int, _Leases] = {}

    @contextmanager
    def keeping(self, name: str, holder: str) -> Iterator[None]:
        """All leases share one thread, because a new thread would slow each call down."""
        leases = self._by_process.setdefault(os.getpid(), _Leases())
        try:
            with leases.mutex:
                leases.held.add((name, holder))
                if not leases.has_thread:
                    threading.Thread(target=self._run, args=[leases], name="fencegate-renewal", daemon=True).start()
                    leases.has_thread = True
            yield
        finally:
            leases.held.discard((name, holder))

    @contextmanager
    def keeping_async(self, name: str, holder: str) -> Iterator[None]:
        task = asyncio.create_task(self._run_async(name, holder), name="fencegate-renewal")
        try:
            yield
        finally:
            task.cancel()

    def _run(self, leases: _Leases) -> None:
        while True:
            time.sleep(self._pause)
            with leases.mutex:
                held = leases.held.copy()
                if not held:
                    leases.has_thread = False
                    return
            for name, holder in held:
                with _logging_errors(name):
                    self._renew(name, holder)

    async def _run_async(self, name: str, holder: str) -> None:
        while True:
            await asyncio.sleep(self._pause)
            with _logging_errors(name):
                await self._renew(name, holder)


@contextmanager
def _logging_errors(name: str) -> Iterator[None]:
    try:
        yield
    except Exception:
        log.warning("the lease of the lock %r was not renewed. The library will try again", name, exc_info=True)
