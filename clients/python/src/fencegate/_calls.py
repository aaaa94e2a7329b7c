"""Which tokens the running code carries, and the stores that are told when a call begins and ends."""

import asyncio
import copy
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import Lock, current_thread
from weakref import ref

from . import _test_mode
from ._errors import AlreadyCommittedError, CommitUnknownError, Failure
from ._set_up import SetUp
from ._wire import Tokens, allows_retry


@dataclass(eq=False)
class Commit:
    """A commit that may write. It counts while it is in flight, because another thread of the call can fail then."""

    calls: list[Call]

    def withdraw(self) -> None:
        """It is now certain that this commit writes nothing."""
        with _counting:
            for call in self.calls:
                call.commits -= 1


@dataclass(eq=False)
class Call:
    """The work under a new lock. Its tokens never change, so a copied context can't get a later one."""

    tokens: Tokens
    outer: Call | None
    """The call whose work has started this one. A second try of that call would run this one again."""
    set_up: SetUp
    failure: Failure | None = None
    commits: int = 0
    driver_transactions: set[object] = field(default_factory=set)
    """The connections without a framework on which this call has an open transaction."""

    def count_commit(self) -> Commit:
        calls = [self]
        while outer := calls[-1].outer:
            calls.append(outer)
        with _counting:
            for call in calls:
                call.commits += 1
        return Commit(calls)

    def fail(self, failure: Failure) -> Failure:
        """Keeps the first failure. An unknown commit outranks a refusal, which would invite another try."""
        failure = self.instead_of(failure) or failure
        if self.failure is None or isinstance(failure, CommitUnknownError):
            self.failure = failure
        return failure

    def check(self) -> None:
        """Stops the work after a failure, because the caller will be told that the call has failed."""
        if self.failure is not None:
            # Threads must not share one exception's traceback.
            raise self.instead_of(self.failure) or copy.copy(self.failure) from self.failure

    def instead_of(self, error: BaseException | None) -> AlreadyCommittedError | None:
        """After a commit, no error may invite another try."""
        if not (self.commits and isinstance(error, Exception) and allows_retry(error)):
            return None
        return AlreadyCommittedError(
            "a step was refused or didn't get its lock, and another step of this call may have committed a write. "
            "Don't repeat the call. Read in a new call to see what is left to do"
        )


@dataclass(eq=False)
class Block:
    """One `with` block. A block that takes no new lock shares the call of its parent."""

    call: Call
    parent: Block | None
    runner: ref[object]
    turns: dict[str, Lock]
    """A mutex for each name. Inner blocks share a token, so the gate can't keep them apart if they run at once."""
    is_shared: bool
    """Whether `hold` in another task or thread joins this block, also without `carry`."""
    has_ended: bool = False


@dataclass(eq=False)
class Carried:
    """One run of a function from `carry`. It has the call's tokens, also after the call's end."""

    call: Call
    parent: Block | None
    has_ended: bool = False


class Store:
    """What a framework does around a call that takes a new lock."""

    def check(self, set_up: SetUp, using: object) -> None:
        """Ends the transactions that began by themselves and have only read. Raises if the work may run in another one.

        `using` is the session or connection of `Fences.transaction`, or None.
        """

    def enter(self, call: Call) -> None:
        """Forgets what was read before the lock."""

    def take_turn(self, call: Call) -> None:
        """Forgets what this task or thread has read before its inner block, because a sibling may have changed it."""

    def leave(self, call: Call, error: BaseException | None) -> None:
        """Ends the transactions that are still open. Raises if that drops a change, unless the call has an error already."""

    async def check_async(self, set_up: SetUp, using: object) -> None:
        self.check(set_up, using)

    async def leave_async(self, call: Call, error: BaseException | None) -> None:
        self.leave(call, error)


stores: list[Store] = []
current_block: ContextVar[Block | Carried | None] = ContextVar("fencegate.block", default=None)
_counting = Lock()


def current_call() -> Call | None:
    """The call whose tokens the running code must send. In test mode, the stores only check its work."""
    block = current_block.get() and open_block()
    return block.call if block and reaches_stores(block.call.set_up) else None


def reaches_stores(set_up: SetUp) -> bool:
    return set_up is SetUp.SECOND or not _test_mode.is_on


def open_block() -> Block | Carried | None:
    """Skips the blocks that have ended. asyncio also copies a context into unrelated work, such as later requests."""
    block = current_block.get()
    while block and block.has_ended:
        block = block.parent
    return block


def holding_block() -> Block | None:
    """The innermost block that has not released its locks."""
    return next((block for block in enclosing_blocks() if isinstance(block, Block) and not block.has_ended), None)


def current_runner() -> object:
    """The running task, or else the thread."""
    # Without a loop, `current_task` raises, which would slow each statement.
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or current_thread()


def enclosing_blocks() -> Iterator[Block | Carried]:
    block = current_block.get()
    while block:
        yield block
        block = block.parent


@contextmanager
def within(call: Call | None, parent: Block | None = None) -> Iterator[None]:
    """Runs code with the tokens of this call, or with none."""
    block = Carried(call, parent) if call else None
    previous = current_block.get()
    current_block.set(block)
    try:
        yield
    finally:
        if block:
            block.has_ended = True
        current_block.set(previous)
