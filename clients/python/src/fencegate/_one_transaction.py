"""`Fences.transaction`: the locks, and inside them one transaction of the application's own framework."""

from abc import ABC, abstractmethod
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
)
from types import TracebackType

from ._errors import UsageError
from ._hold import Hold


class Database(ABC):
    """What the application has passed as `using`."""

    target: object = None
    """The framework's own object for it, where a thread can have several for one database."""

    def adopt(self) -> None:
        """Runs before the locks are taken."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[object]:
        """Presents the tokens at its start, because the work may read from a cache and send nothing.

        It commits at its end, or rolls back after an error. Inside a transaction of the same call, it is a savepoint.
        """

    @abstractmethod
    def transaction_async(self) -> AbstractAsyncContextManager[object]:
        """The same for asyncio."""


class OneTransaction:
    """A context manager for one use."""

    def __init__(self, hold: Hold, database: Database) -> None:
        self._hold = hold
        self._database = database

    def __enter__(self) -> None:
        self._database.adopt()
        with ExitStack() as stack:
            stack.enter_context(self._hold)
            stack.enter_context(self._database.transaction())
            self._stack = stack.pop_all()

    async def __aenter__(self) -> None:
        self._database.adopt()
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._hold)
            await stack.enter_async_context(self._database.transaction_async())
            self._async_stack = stack.pop_all()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> bool | None:
        return self._stack.__exit__(kind, error, traceback)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> bool | None:
        return await self._async_stack.__aexit__(kind, error, traceback)


def wrong_keyword(using: object, right: str) -> UsageError:
    return UsageError(f"with a {type(using).__name__}, write `{right} fences.transaction(…)`")
