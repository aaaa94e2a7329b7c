"""Compares the stores' own order of writes with what the holders were told. It knows nothing about the gate."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import accumulate

from records import Effect, Order, Outcome, Request

# The stores round their times to milliseconds.
ROUNDING = 0.002


class Kind(Enum):
    LATE = "late write"
    MISSING = "acknowledged write is missing"
    REFUSED = "refused write took effect"
    TWICE = "write took effect twice"
    FOREIGN = "write that nobody sent"
    SHUT_OUT = "newest holder refused as stale"
    STUCK = "no progress"
    CRASH = "gate failed by itself"
    # No violation: the promise holds only for a store that needs less than `settle_after`.
    SLOW_STORE = "late write, but the store took longer than settle_after"


@dataclass(frozen=True)
class Finding:
    kind: Kind
    text: str


def check(requests: Mapping[int, Request], orders: Mapping[str, Order], settle_after: float) -> list[Finding]:
    """All findings. The orders must have been read after the last answer."""
    return [*late_writes(requests, orders, settle_after), *wrong_answers(requests, orders), *shut_out(requests.values())]


def late_writes(requests: Mapping[int, Request], orders: Mapping[str, Order], settle_after: float) -> Iterator[Finding]:
    """The writes that took effect after a higher token's write or answered read. Holders may still be at work."""
    answered: dict[str, list[Request]] = defaultdict(list)
    for request in requests.values():
        if request.outcome is Outcome.DONE:
            for resource in request.resources:
                answered[resource].append(request)
    for store, order in orders.items():
        for resource, effects in order.writes.items():
            reads = _reads_by_place((read for read in answered[resource] if read.store == store), order)
            elsewhere = _Answers(other for other in answered[resource] if other.store != store)
            highest = None
            for place, effect in enumerate(effects):
                highest = _highest(highest, reads.get(place))
                write = requests.get(effect.id)
                newer = _highest(highest, elsewhere.highest_before(effect.at - ROUNDING))
                if write and newer and write.token < newer.token:
                    kind = Kind.SLOW_STORE if _time_at_store(effect, order) > settle_after else Kind.LATE
                    yield Finding(kind, f"{resource}: {write} took effect at {effect.at:.3f}, after {newer}")
                highest = _highest(highest, write)


def wrong_answers(requests: Mapping[int, Request], orders: Mapping[str, Order]) -> Iterator[Finding]:
    """The writes whose effect doesn't fit their answer."""
    counts = Counter(
        (store, resource, effect.id)
        for store, order in orders.items()
        for resource, effects in order.writes.items()
        for effect in effects
    )
    for write in (request for request in requests.values() if request.is_write):
        for resource in write.resources:
            count = counts.pop((write.store, resource, write.id), 0)
            if count == 0 and write.outcome is Outcome.DONE:
                yield Finding(Kind.MISSING, f"{resource}: {write}")
            if count > 0 and write.outcome in (Outcome.STALE, Outcome.REFUSED):
                yield Finding(Kind.REFUSED, f"{resource}: {write}: {write.detail}")
            if count > 1:
                yield Finding(Kind.TWICE, f"{resource}: {write}")
    for store, resource, number in counts:
        yield Finding(Kind.FOREIGN, f"{resource}: write {number} at {store}")


def shut_out(requests: Iterable[Request]) -> Iterator[Finding]:
    """The requests that were called stale before any higher token was sent."""
    events = [(request.sent, False, request) for request in requests]
    events += [(request.ended, True, request) for _, _, request in events if request.outcome is Outcome.STALE]
    highest: dict[str, int] = defaultdict(int)
    for _, is_refusal, request in sorted(events, key=lambda event: event[:2]):
        if not is_refusal:
            for resource in request.resources:
                highest[resource] = max(highest[resource], request.token)
        elif all(highest[resource] <= request.token for resource in request.resources):
            yield Finding(Kind.SHUT_OUT, f"{request}: {request.detail}")


class _Answers:
    """Two stores have no common order, but they have the same clock."""

    def __init__(self, requests: Iterable[Request]) -> None:
        by_time = sorted(requests, key=lambda request: request.ended)
        self._times = [request.ended for request in by_time]
        self._highest: list[Request | None] = [None, *accumulate(by_time, _highest)]

    def highest_before(self, moment: float) -> Request | None:
        return self._highest[bisect_left(self._times, moment)]


def _reads_by_place(requests: Iterable[Request], order: Order) -> dict[int, Request]:
    """For each number of writes, the read with the highest token that has found so many."""
    reads: dict[int, Request] = {}
    for read in requests:
        place = order.seen.get(read.id, read.seen)
        if place is not None:
            reads[place] = max(reads.get(place, read), read, key=_token)
    return reads


def _time_at_store(effect: Effect, order: Order) -> float:
    earlier = (moment for moment in order.arrivals.get(effect.id, ()) if moment <= effect.at + ROUNDING)
    return effect.at - max(earlier, default=effect.at)


def _highest(*requests: Request | None) -> Request | None:
    return max((request for request in requests if request), key=_token, default=None)


def _token(request: Request) -> int:
    return request.token
