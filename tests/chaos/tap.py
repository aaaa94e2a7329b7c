"""A relay on a local port of the run itself. It notes which writes pass, and can catch one on its way."""

import asyncio
import itertools
import re
from asyncio import StreamReader, StreamWriter
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Self

from backlog import reset
from stores.store import Address

WRITE_ID = re.compile(rb"(?:#|\?number=)(\d+)[# ]")
COMMIT = re.compile(rb"EXEC|COMMIT")
# Nothing else listens in the sandbox's own network, and the kernel gives clients higher ports.
PORTS = itertools.cycle(range(10_000, 30_000))


class Fate(Enum):
    # The server gets the write, and its answer is lost.
    UNANSWERED = auto()
    # The server gets it after `Catch.released`, if the session still lives there.
    DELAYED = auto()
    # The session ends at the server without the write, and the client is not told.
    DROPPED = auto()
    # The server gets it and what follows, but no answer comes back, and the server never learns of the session's end.
    CUT_OFF = auto()


@dataclass
class Catch:
    """An order to catch the bytes by which a write takes effect."""

    write: int
    has_commit: bool
    fate: Fate
    caught: asyncio.Event = field(default_factory=asyncio.Event)
    released: asyncio.Event = field(default_factory=asyncio.Event)
    # The server has answered after the catch, or has ended the session.
    answered: asyncio.Event = field(default_factory=asyncio.Event)


class Tap:
    _server: asyncio.Server

    def __init__(self, target: Address) -> None:
        self.target = target
        self.port = next(PORTS)
        self.seen: set[int] = set()
        self.catch: Catch | None = None
        self._links: list[tuple[_Link, asyncio.Task[None]]] = []

    async def __aenter__(self) -> Self:
        await self.listen()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.go_away()
        for _link, task in self._links:
            task.cancel()

    async def listen(self) -> None:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", self.port)

    def go_away(self) -> None:
        self._server.close()
        self.reset_clients()

    def reset_clients(self) -> None:
        for link, _ in self._links:
            reset(link.to_client)

    def reset_caught_client(self) -> None:
        for link, _ in self._links:
            if link.catch:
                reset(link.to_client)

    def close_clients(self) -> None:
        for link, _ in self._links:
            link.to_client.close()

    def _accept(self, from_client: StreamReader, to_client: StreamWriter) -> None:
        link = _Link(self, from_client, to_client)
        self._links.append((link, asyncio.create_task(link.run())))


class _Link:
    """One connection. It passes a reset on as a reset, because the gate and `hold` tell it from a normal end."""

    def __init__(self, tap: Tap, from_client: StreamReader, to_client: StreamWriter) -> None:
        self.to_client = to_client
        self._tap = tap
        self._from_client = from_client
        self.catch: Catch | None = None

    @property
    def _is_silent(self) -> bool:
        return self.to_client.is_closing() or (self.catch is not None and self.catch.fate is not Fate.DELAYED)

    @property
    def _is_cut_off(self) -> bool:
        return self.catch is not None and self.catch.fate is Fate.CUT_OFF

    async def run(self) -> None:
        try:
            from_server, to_server = await asyncio.open_connection(*self._tap.target)
        except OSError:
            reset(self.to_client)
            return
        try:
            await asyncio.gather(self._forward(to_server), self._answer(from_server))
        finally:
            to_server.close()

    async def _forward(self, to_server: StreamWriter) -> None:
        sent = b""
        try:
            while data := await self._from_client.read(1 << 16):
                sent += data
                self._tap.seen.update(map(int, WRITE_ID.findall(data)))
                if catch := self._try_to_catch(sent):
                    if catch.fate is Fate.DROPPED:
                        break
                    if catch.fate is Fate.DELAYED:
                        await catch.released.wait()
                if not to_server.is_closing():
                    to_server.write(data)
                if catch and not self._is_cut_off:
                    # A server may drop the request of a client that has left.
                    await catch.answered.wait()
            if not self._is_cut_off:
                to_server.write_eof()
        except OSError:
            if not self._is_cut_off:
                reset(to_server)

    def _try_to_catch(self, sent: bytes) -> Catch | None:
        catch = self._tap.catch
        if not catch or catch.caught.is_set() or self.to_client.is_closing():
            return None
        _, write, rest = sent.partition(b"#%d#" % catch.write)
        if not write or (catch.has_commit and not COMMIT.search(rest)):
            return None
        self.catch = catch
        catch.caught.set()
        return catch

    async def _answer(self, from_server: StreamReader) -> None:
        end = reset
        with suppress(OSError):
            while data := await from_server.read(1 << 16):
                self._note_answer()
                if not self._is_silent:
                    self.to_client.write(data)
            end = StreamWriter.close
        self._note_answer()
        if not self._is_silent:
            end(self.to_client)

    def _note_answer(self) -> None:
        if self.catch:
            self.catch.answered.set()
