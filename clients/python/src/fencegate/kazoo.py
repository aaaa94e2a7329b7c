"""Locks in ZooKeeper, with kazoo."""

from collections.abc import Iterator
from contextlib import contextmanager

from kazoo.client import KazooClient  # type: ignore[import-untyped]
from kazoo.exceptions import LockTimeout  # type: ignore[import-untyped]

from ._errors import LockNotTakenError, timed_out
from ._locks import releasing

__all__ = ["KazooLocks"]


class KazooLocks:
    """The name `order/7` is `client.Lock("/order/7")`. The token is the `czxid` of the holder's own node."""

    def __init__(self, client: KazooClient) -> None:
        self._client = client

    @contextmanager
    def __call__(self, name: str, wait: float, /) -> Iterator[int]:
        # Two spellings of a path would be one lock, but two resources at the gate.
        if {"", ".", ".."} & set(name.split("/")):
            raise ValueError(f"a lock's name must be a plain path with no slash at its ends, like 'order/7': {name!r}")
        lock = self._client.Lock(f"/{name}")
        try:
            is_taken = lock.acquire(timeout=wait) if wait else lock.acquire(blocking=False)
        except LockTimeout:
            is_taken = False
        except BaseException:
            # After an error that isn't its own, as from a signal, kazoo would leave its node until the session ends.
            with releasing(name):
                lock._best_effort_cleanup()
            raise
        if not is_taken:
            raise timed_out(name)
        try:
            node = self._client.exists(f"{lock.path}/{lock.node}")
            if node is None:
                raise LockNotTakenError(f"the lock {name!r} was lost before it had a token. Try again")
            yield node.czxid
        finally:
            with releasing(name):
                lock.release()
