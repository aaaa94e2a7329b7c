"""The steps of taking and releasing the locks of one `with` block, for threads and for asyncio."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from enum import Enum, auto
from threading import Lock
from weakref import ref

from . import _test_mode
from ._calls import (
    Block,
    Call,
    Carried,
    Store,
    current_block,
    current_call,
    current_runner,
    enclosing_blocks,
    holding_block,
    open_block,
    reaches_stores,
    stores,
)
from ._errors import CommitUnknownError, UsageError, timed_out
from ._locks import Locks, log, take, take_async
from ._set_up import SetUp


class Sharing(Enum):
    """When a block joins the call of another task or thread. Otherwise it waits for the real lock."""

    NEVER = auto()
    WITH_CARRY = auto()
    WITH_CONTEXT = auto()


class Hold:
    """A context manager for one use."""

    def __init__(self, locks: Locks, names: list[str], wait: float, sharing: Sharing, set_up: SetUp, using: object) -> None:
        self._locks = _test_mode.local_locks if _test_mode.is_on else locks
        self._attached = stores if reaches_stores(set_up) else []
        self._names = names
        self._wait = wait
        self._sharing = sharing
        self._set_up = set_up
        self._using = using
        self._is_used = False
        self._turns: list[Lock] = []

    def __enter__(self) -> None:
        self._start()
        with ExitStack() as stack:
            stack.callback(self._give_turns)
            while not self._try_turns():
                time.sleep(_TURN_PAUSE_SECONDS)
            stack.enter_context(self._beside_outer_call())
            for store in self._stores():
                store.check(self._set_up, self._using)
            tokens = {}
            for name in self._new_names:
                tokens[name] = stack.enter_context(take(self._locks, name, self._time_left()))
            stack.enter_context(self._open_block(tokens))
            self._stack = stack.pop_all()

    async def __aenter__(self) -> None:
        self._start()
        async with AsyncExitStack() as stack:
            stack.callback(self._give_turns)
            while not self._try_turns():
                await asyncio.sleep(_TURN_PAUSE_SECONDS)
            stack.enter_context(self._beside_outer_call())
            for store in self._stores():
                await store.check_async(self._set_up, self._using)
            tokens = {}
            for name in self._new_names:
                tokens[name] = await stack.enter_async_context(take_async(self._locks, name, self._time_left()))
            stack.enter_context(self._open_block(tokens))
            self._async_stack = stack.pop_all()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        outcome = _Outcome(self._call, error)
        with self._stack:
            for store in self._stores():
                with outcome.collect():
                    store.leave(self._call, outcome.error())
        outcome.report()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        outcome = _Outcome(self._call, error)
        async with self._async_stack:
            for store in self._stores():
                with outcome.collect():
                    await store.leave_async(self._call, outcome.error())
        outcome.report()

    def _start(self) -> None:
        if self._is_used:
            raise UsageError("the result of hold(…) or transaction(…) serves one `with` block. Call it again")
        self._is_used = True
        self._deadline = time.monotonic() + self._wait

    def _time_left(self) -> float:
        return max(0, self._deadline - time.monotonic())

    def _stores(self) -> list[Store]:
        return self._attached if self._new_names else []

    def _try_turns(self) -> bool:
        """Takes the turns of all names that an outer block holds, or none. That block can end between two tries."""
        self._parent = self._block_to_join()
        turns = self._parent.turns if self._parent else {}
        if self._parent:
            self._parent.call.check()
        self._new_names = [name for name in self._names if name not in turns]
        if self._new_names and self._parent and self._parent.call.driver_transactions:
            raise UsageError("a new lock can't be taken inside a transaction. Give all names to the outer call")
        for name in self._names:
            if name not in turns:
                continue
            if not turns[name].acquire(blocking=False):
                self._give_turns()
                if not self._time_left():
                    raise timed_out(name)
                return False
            self._turns.append(turns[name])
        return True

    def _block_to_join(self) -> Block | None:
        block = holding_block()
        if block is None or block.runner() is current_runner():
            return block
        if self._sharing is Sharing.NEVER:
            return None
        shares_context = block.is_shared and self._sharing is Sharing.WITH_CONTEXT
        return block if shares_context or isinstance(open_block(), Carried) else None

    @contextmanager
    def _beside_outer_call(self) -> Iterator[None]:
        """A call in another task counts as a commit in flight, because it goes on if the outer call fails."""
        outer = holding_block()
        is_beside = outer is not None and self._new_names and outer.runner() is not current_runner()
        commit = outer.call.count_commit() if outer and is_beside else None
        try:
            yield
        finally:
            if commit:
                commit.withdraw()

    def _give_turns(self) -> None:
        while self._turns:
            self._turns.pop().release()

    @contextmanager
    def _open_block(self, tokens: dict[str, int]) -> Iterator[None]:
        block = self._new_block(tokens)
        self._call = block.call
        for store in self._attached:
            if tokens:
                store.enter(block.call)
            elif block.parent and block.parent.runner != block.runner:
                store.take_turn(block.call)
        previous = current_block.get()
        current_block.set(block)
        try:
            yield
        finally:
            block.has_ended = True
            # An abandoned generator can be closed in the middle of another call, which must keep its tokens.
            if block in enclosing_blocks():
                current_block.set(previous)

    def _new_block(self, tokens: dict[str, int]) -> Block:
        turns = {name: Lock() for name in self._names}
        runner = ref(current_runner())
        parent = self._parent
        is_shared = self._sharing is Sharing.WITH_CONTEXT
        if parent is None:
            return Block(Call(tokens, current_call(), self._set_up), None, runner, turns, is_shared)
        call = Call({**parent.call.tokens, **tokens}, parent.call, self._set_up) if tokens else parent.call
        return Block(call, parent, runner, parent.turns | turns, is_shared and parent.is_shared)


class _Outcome:
    """Chooses a block's exception: first a cancellation, then the call's failure, the work's error, and a store's."""

    def __init__(self, call: Call, work_error: BaseException | None) -> None:
        self._call = call
        self._work_error = work_error
        self._store_error: Exception | None = None

    def error(self) -> BaseException | None:
        return next((error for error in (self._call.failure, self._work_error, self._store_error) if error is not None), None)

    @contextmanager
    def collect(self) -> Iterator[None]:
        had_failed = self.error() is not None
        try:
            yield
        except Exception as error:  # noqa: BLE001 (`report` raises it)
            if had_failed:
                log.warning("the rollback at the end of a failed call has failed too", exc_info=True)
            else:
                self._store_error = error

    def report(self) -> None:
        error = self._work_error
        failure = self._call.failure
        if failure is None:
            if self._store_error is not None:
                raise self._store_error
        elif error is not None and not isinstance(error, Exception):
            error.add_note(f"{type(failure).__name__}: {failure}")
        # The unknown commit of an inner call must not become a refusal.
        elif error is not failure and not isinstance(error, CommitUnknownError):
            self._call.check()
        if committed := self._call.instead_of(error):
            raise committed from error
        if self._call.commits and isinstance(error, Exception) and _COMMITTED_NOTE not in getattr(error, "__notes__", ()):
            # A frozen dataclass takes no note.
            with suppress(AttributeError):
                error.add_note(_COMMITTED_NOTE)


_TURN_PAUSE_SECONDS = 0.005
_COMMITTED_NOTE = "fencegate: this call may have committed a write before this error"
