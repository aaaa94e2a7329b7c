"""Hands out tokens as a lock service would, sends requests, and notes what becomes of them."""

import asyncio
import itertools
import time
from asyncio.subprocess import Process
from collections import Counter, defaultdict, deque
from collections.abc import Awaitable
from dataclasses import dataclass, field

from network import Host
from process import Failure
from records import (
    Batch,
    Error,
    Handover,
    Job,
    Outcome,
    Pipeline,
    Request,
    Reset,
    ResetRace,
)
from stores.store import Client, Refusal, Resources, Store, StoreError


@dataclass(frozen=True)
class Holder:
    store: Store
    resources: Resources
    token: int


@dataclass
class Lock:
    """The holders of one resource."""

    newest: Holder | None = None
    # The highest token that has had an answer from a store, and the time of the last such answer.
    served: int = 0
    served_at: float = 0.0
    # The higher tokens, each with the time at which it was handed out.
    waiting: deque[tuple[int, float]] = field(default_factory=deque)
    # How long each new holder has waited until it was served, or a newer one was.
    waits: list[float] = field(default_factory=list)
    # The longest time between two answers to the same holder.
    longest_gap: float = 0.0
    # The gate of the latest request.
    gate: Host | None = None

    def note_answer(self, token: int, now: float) -> None:
        if token == self.served:
            self.longest_gap = max(self.longest_gap, now - self.served_at)
        if token >= self.served:
            self.served, self.served_at = token, now
        while self.waiting and self.waiting[0][0] <= token:
            self.waits.append(now - self.waiting.popleft()[1])


class Journal:
    def __init__(self) -> None:
        self.requests: dict[int, Request] = {}
        self.locks: dict[str, Lock] = defaultdict(Lock)
        self.resets: list[Reset] = []
        # The marks that each process of a gate has forgotten.
        self.forgotten: dict[Process, int] = {}
        self.jobs: list[Job] = []
        self.handovers: list[Handover] = []
        self.batches: list[Batch] = []
        self.reset_races: list[ResetRace] = []
        self.pipelines: list[Pipeline] = []
        # The episodes that have run to their end, by their kind and their store.
        self.episodes: Counter[tuple[str, str]] = Counter()
        self._tokens = itertools.count(1)

    def grant(self, store: Store, resources: Resources) -> Holder:
        holder = Holder(store, resources, next(self._tokens))
        for resource in resources:
            self.locks[resource].newest = holder
            self.locks[resource].waiting.append((holder.token, time.time()))
        return holder

    def is_served(self, holder: Holder) -> bool:
        return any(self.locks[resource].served >= holder.token for resource in holder.resources)

    def is_deserted(self, resource: str) -> bool:
        """Whether its newest holder has lost another of its locks. That holder may never be served."""
        holder = self.locks[resource].newest
        return holder is not None and any(self.locks[other].newest is not holder for other in holder.resources)

    def is_replaced(self, holder: Holder) -> bool:
        return any(self.locks[resource].served > holder.token for resource in holder.resources)


class Line:
    """A holder's connection to one gate. It connects again after each error."""

    def __init__(self, journal: Journal, holder: Holder, gate: Host) -> None:
        self.journal = journal
        self.holder = holder
        self.gate = gate
        self._client: Client | None = None

    async def send(self, timeout: float, reads: bool = False, pause: float = 0) -> Request:
        """Sends a write, or a read. Only a holder of one resource can read."""
        request = self.note_request(reads)
        await attempt(request, self._exchange(request, pause), timeout + pause)
        if request.outcome is Outcome.DONE:
            for resource in request.resources:
                self.journal.locks[resource].note_answer(request.token, request.ended)
        else:
            self.close()
        return request

    def note_request(self, reads: bool = False) -> Request:
        holder, requests = self.holder, self.journal.requests
        number, resources = len(requests) + 1, holder.resources
        request = Request(number, holder.store.name, self.gate.name, resources, holder.token, not reads, time.time())
        requests[request.id] = request
        for resource in resources:
            self.journal.locks[resource].gate = self.gate
        return request

    def move(self, gate: Host) -> None:
        self.close()
        self.gate = gate

    def close(self) -> None:
        if self._client:
            self._client.close()
        self._client = None

    async def _exchange(self, request: Request, pause: float) -> None:
        if not self._client:
            self._client = self.holder.store.client(self.gate, self.holder.resources, self.holder.token)
            await self._client.open()
        if request.is_write:
            await self._client.write(request.id, pause)
        else:
            request.seen = await self._client.read(request.id)


async def attempt(request: Request, exchange: Awaitable[None], timeout: float) -> None:
    """Notes in the request what its client is told."""
    request.attempts += 1
    request.outcome, request.error = Outcome.UNKNOWN, None
    try:
        async with asyncio.timeout(timeout):
            await exchange
        request.outcome = Outcome.DONE
    except Refusal as refusal:
        request.detail = str(refusal)
        request.outcome = Outcome.STALE if "stale" in request.detail else Outcome.REFUSED
    except (Failure, OSError, EOFError) as failure:
        request.detail = str(failure) or type(failure).__name__
        errors = {StoreError: Error.OF_STORE, ConnectionResetError: Error.RESET, TimeoutError: Error.TIMEOUT}
        request.error = errors.get(type(failure), Error.OTHER)
    request.ended = time.time()
