"""Which tokens the running code carries, and the stores that are told when a call begins and ends."""

import asyncio
import copy
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from threading import Lock, current_thread
from weakref import ref

from ._errors import CommitUnknownError, FencedError
from ._wire import Tokens

Failure = FencedError | CommitUnknownError


@dataclass(eq=False)
class Call:
    """A `hold` that has taken a lock. Its tokens never change, so a copied context can't get a later one."""

    tokens: Tokens
    failure: Failure | None = None

    def fail(self, failure: Failure) -> Failure:
        """Keeps the first failure. An unknown commit outranks a refusal, which would invite another try."""
        if self.failure is None or isinstance(failure, CommitUnknownError):
            self.failure = failure
        return failure

    def check(self) -> None:
        """Stops the work after a failure, because the caller will be told that the call has failed."""
        if self.failure is not None:
            # Threads must not share one exception's traceback.
            raise copy.copy(self.failure) from self.failure


@dataclass(eq=False)
class Block:
    """One `with` block. A block that takes no new lock shares the call of its parent."""

    call: Call
    parent: "Block | None"
    runner: ref[object]
    turns: dict[str, Lock]
    """A mutex for each name. Inner blocks share a token, so the gate can't keep them apart if they run at once."""
    has_ended: bool = False


class Store:
    """What a framework does around a call that takes a new lock."""

    def check(self) -> None:
        """Raises if no new lock may be taken now."""

    def enter(self, call: Call) -> None:
        """Forgets what was read before the lock."""

    def take_turn(self) -> None:
        """Forgets what this task or thread has read before its inner block, because a sibling may have changed it."""

    def leave(self, call: Call, has_failed: bool) -> None:
        """Ends the transactions that are still open. Raises if that drops a change of a call that hasn't failed."""

    async def check_async(self) -> None:
        self.check()

    async def leave_async(self, call: Call, has_failed: bool) -> None:
        self.leave(call, has_failed)


stores: list[Store] = []
current_block: ContextVar[Block | None] = ContextVar("fencegate.block", default=None)


def current_call() -> Call | None:
    """The call may have ended. A task that outlives it keeps the old tokens, so that the gate can refuse the task."""
    block = current_block.get()
    return block.call if block else None


def current_runner() -> object:
    """The running task, or else the thread."""
    try:
        return asyncio.current_task() or current_thread()
    except RuntimeError:
        return current_thread()


def enclosing_blocks() -> Iterator[Block]:
    block = current_block.get()
    while block:
        yield block
        block = block.parent


@contextmanager
def within(block: Block | None) -> Iterator[None]:
    previous = current_block.get()
    current_block.set(block)
    try:
        yield
    finally:
        current_block.set(previous)
