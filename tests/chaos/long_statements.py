"""Statements that wait for a row lock for longer than `settle_after`, at listeners without `upstream.username`.

Only the next holder's login can end such a statement. The lock is freed when that holder has written, so a
statement that the gates have forgotten is a late write.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

from balancer import after
from journal import Journal, Line
from network import Host
from process import Failure
from records import Outcome, Request
from setting import DRAIN_TIMEOUT, PATIENCE, WRITTEN_OFF
from stores.sql import SqlClient, SqlStore, scope_of


class BlockedLine(Line):
    """Its writes wait for the row lock."""

    async def _exchange(self, request: Request, pause: float) -> None:
        self._client = self.holder.store.client(self.gate, self.holder.resources, self.holder.token)
        assert isinstance(self._client, SqlClient)
        await self._client.open()
        await self._client.write_behind_lock(request.id)


@asynccontextmanager
async def blocked(journal: Journal, store: SqlStore, gate: Host, over: asyncio.Event) -> AsyncIterator[bool]:
    """A new holder's statement waits at the store until the block ends. False if it has not got there."""
    holder = journal.grant(store, store.slow)
    # The gate would refuse a transaction's commit, so only a statement that commits by itself can be late.
    while scope_of(holder.token) != "session":
        holder = journal.grant(store, store.slow)
    with closing(await store.lock_row()), closing(BlockedLine(journal, holder, gate)) as line:
        sending = asyncio.create_task(_insist(line, over))
        try:
            yield await _arrives(store, sending, over)
        finally:
            sending.cancel()
            with suppress(asyncio.CancelledError):
                await sending


async def take_over(journal: Journal, store: SqlStore, gates: list[Host], over: asyncio.Event, patience: float) -> None:
    """The next holder tries these gates until it has written, or gives up."""
    holder = journal.grant(store, store.slow)
    deadline = time.monotonic() + patience
    with closing(Line(journal, holder, gates[0])) as line:
        while not over.is_set() and time.monotonic() < deadline:
            if (await line.send(DRAIN_TIMEOUT + 2)).outcome is Outcome.DONE:
                return
            line.move(after(line.gate, gates))
            await asyncio.sleep(0.1)


async def _insist(line: Line, over: asyncio.Event) -> None:
    deadline = time.monotonic() + WRITTEN_OFF / 2
    while (await line.send(PATIENCE)).outcome is Outcome.REFUSED and time.monotonic() < deadline and not over.is_set():
        await asyncio.sleep(0.2)


async def _arrives(store: SqlStore, sending: asyncio.Task[None], over: asyncio.Event) -> bool:
    deadline = time.monotonic() + WRITTEN_OFF
    while not sending.done() and not over.is_set() and time.monotonic() < deadline:
        with suppress(Failure):
            if await store.has_blocked():
                return True
        await asyncio.sleep(0.2)
    return False
