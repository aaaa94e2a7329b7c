"""Compares the stores' own order of writes with what the holders were told. It knows nothing about the gate."""

import math
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import accumulate

from records import (
    Calm,
    Effect,
    Exit,
    Hiccup,
    Order,
    Outcome,
    Request,
    Reset,
    Work,
    family_of,
)

# The stores round their times to milliseconds.
ROUNDING = 0.002


class Kind(Enum):
    LATE = "late write"
    MISSING = "acknowledged write is missing"
    REFUSED = "refused write took effect"
    TRY_AGAIN = "write took effect although its client was told to try again"
    FALSE_SUCCESS = "hold has exited with 0, but a write is missing"
    FAILED_JOB = "job in a calm period has failed, or kept its lock"
    LATE_AFTER_CHANGE = "late write after a change of the configuration"
    RESET_UNDONE = "the last reset that reported success doesn't stand"
    TWICE = "write took effect twice"
    FOREIGN = "write that nobody sent"
    SHUT_OUT = "newest holder refused as stale"
    STUCK = "no progress"
    CRASH = "gate failed by itself"
    UNTESTED = "the run must have some of these"
    ABORTED = "the run could not go on, through no fault of the gates"
    # No violation: the bound holds only while etcd and the stores answer in time.
    SLOW_MACHINE = "long wait, but etcd or a store was slow without a fault"
    # No violation: the promise holds only for a store that needs less than `settle_after`.
    SLOW_STORE = "late write, but the store took longer than settle_after"
    # No violation: a gate must die if it is paused past its lease.
    PAUSED_MACHINE = "gate killed, but the machine had paused the run"


@dataclass(frozen=True)
class Finding:
    kind: Kind
    text: str


class Marks:
    """What changes marks besides the holders: forgetting, and resets.

    A resource has at most one reset of its mark, and then none of its floor. Either way it has only one store.
    """

    def __init__(self, forget_after: float, resets: Iterable[Reset]) -> None:
        self.forget_after = forget_after
        self._marks: dict[str, list[Reset]] = defaultdict(list)
        self._floors: dict[str, list[Reset]] = defaultdict(list)
        for reset in resets:
            for name in {reset.target, family_of(reset.target)}:
                (self._floors if reset.is_floor else self._marks)[name].append(reset)

    def reset(self, resource: str) -> Reset | None:
        resets = self.resets_in(resource)
        assert not resets or len(resets) + len(self.floor_resets(resource)) == 1
        return resets[0] if resets else None

    def resets_in(self, name: str) -> Sequence[Reset]:
        """The resets of the marks of a resource or a family."""
        return self._marks.get(name, ())

    def floor_resets(self, resource: str) -> Sequence[Reset]:
        return self._floors.get(family_of(resource), ())


def check(requests: Mapping[int, Request], orders: Mapping[str, Order], settle_after: float, marks: Marks) -> list[Finding]:
    """All findings. The orders must have been read after the last answer."""
    fenced = {number: request for number, request in requests.items() if request.work is Work.FENCED}
    late = late_writes(fenced, orders, settle_after, marks)
    return [*late, *wrong_answers(requests, orders), *shut_out(fenced.values(), marks)]


def late_writes(
    requests: Mapping[int, Request], orders: Mapping[str, Order], settle_after: float, marks: Marks
) -> Iterator[Finding]:
    """The writes that took effect after a higher token's write, answered read or reset. Holders may still be at work."""
    first_sent: dict[int, float] = {}
    answered: dict[str, list[Request]] = defaultdict(list)
    for request in requests.values():
        first_sent[request.token] = min(request.sent, first_sent.get(request.token, math.inf))
        if request.outcome is Outcome.DONE:
            for resource in request.resources:
                answered[resource].append(request)
    for store, order in orders.items():
        for resource, effects in order.writes.items():
            reads = _reads_by_place((read for read in answered[resource] if read.store == store), order)
            elsewhere = _Answers(other for other in answered[resource] if other.store != store)
            fence = _Fence(resource, marks, first_sent)
            for place, effect in enumerate(effects):
                for read in reads.get(place, ()):
                    fence.read(read)
                if write := requests.get(effect.id):
                    for newer in (fence.write(write, effect.at), elsewhere.highest_before(effect.at - ROUNDING)):
                        if newer and write.token < newer.token:
                            kind = Kind.SLOW_STORE if _time_at_store(effect, order) > settle_after else Kind.LATE
                            yield Finding(kind, f"{resource}: {write} took effect at {effect.at:.3f}, after {newer}")
                            break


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
            # A job can send the same write several times.
            if write.attempts > 1 and count <= write.attempts:
                continue
            if count > 0 and write.outcome is Outcome.STALE:
                yield Finding(Kind.REFUSED, f"{resource}: {write}: {write.detail}")
            if count > 0 and write.outcome is Outcome.REFUSED:
                yield Finding(Kind.TRY_AGAIN, f"{resource}: {write}: {write.detail}")
            if count > 1:
                yield Finding(Kind.TWICE, f"{resource}: {write}")
    for store, resource, number in counts:
        yield Finding(Kind.FOREIGN, f"{resource}: write {number} at {store}")


def shut_out(requests: Iterable[Request], marks: Marks) -> Iterator[Finding]:
    """The requests that were called stale although neither a mark nor a floor can have been higher."""
    # For each resource and each family.
    sent: dict[str, list[Request]] = defaultdict(list)
    stale = []
    for request in requests:
        for name in {*request.resources, *map(family_of, request.resources)} - {""}:
            sent[name].append(request)
        if request.outcome is Outcome.STALE:
            stale.append(request)
    tokens = {name: _Tokens([*sent[name], *marks.resets_in(name)]) for name in sent}

    def highest_possible(refused: Request, resource: str) -> int:
        reset, forgettable = marks.reset(resource), refused.ended - marks.forget_after
        own, family = tokens[resource], tokens.get(family_of(resource))
        floors = [floor.token for floor in marks.floor_resets(resource) if floor.sent <= refused.ended]
        floors += [family.highest_until(forgettable)] if family else []
        if reset and reset.is_acknowledged and reset.ended < refused.sent:
            # The raise of a request that has failed can still come after the reset.
            later = [other for other in sent[resource] if other.outcome is not Outcome.DONE or other.ended > reset.sent]
            own = _Tokens([reset, *later])
            # A mark counts before a floor.
            floors = [] if forgettable < reset.sent else floors
        return max([own.highest_until(refused.ended), *floors])

    for request in stale:
        if all(highest_possible(request, resource) <= request.token for resource in request.resources):
            yield Finding(Kind.SHUT_OUT, f"{', '.join(request.resources)}: {request}: {request.detail}")


def long_waits(calm: Calm, bound: float) -> Iterator[Finding]:
    """The resources whose holders have waited for longer than the bound, the longest wait first."""
    for recovery in sorted(calm.recoveries, key=lambda recovery: -recovery.seconds):
        if recovery.seconds > bound or not recovery.is_served:
            is_stuck = longest_quiet(recovery.began, recovery.ended, calm.hiccups) > bound
            yield Finding(Kind.STUCK if is_stuck else Kind.SLOW_MACHINE, f"after {calm.last_fault}, {recovery}")


def crashes(exits: Iterable[Exit], pauses: Sequence[Hiccup], grace: float) -> Iterator[Finding]:
    """A gate has `grace` seconds to disarm its timer. Only a pause of the run in that time excuses its end."""
    for end in exits:
        was_paused = any(pause.began <= end.at <= pause.ended + grace for pause in pauses)
        kind = Kind.PAUSED_MACHINE if end.may_be_by_timer and was_paused else Kind.CRASH
        yield Finding(kind, f"{end.gate} has ended with the code {end.code}")


def has_verdict(calm: Calm, bound: float) -> bool:
    """False if a holder was never served, and the machine's trouble can explain each such wait."""
    is_served = all(recovery.is_served for recovery in calm.recoveries)
    return is_served or any(finding.kind is Kind.STUCK for finding in long_waits(calm, bound))


def longest_quiet(began: float, ended: float, hiccups: Iterable[Hiccup]) -> float:
    """The longest part of this time that has no hiccup. One can cost a gate its lease, so the parts don't add up."""
    longest, since = 0.0, began
    for hiccup in sorted(hiccups, key=lambda hiccup: hiccup.began):
        longest = max(longest, min(hiccup.began, ended) - since)
        since = max(since, hiccup.ended)
    return max(longest, ended - since)


class _Fence:
    """Follows one resource through a store's order. Forgetting changes nothing here, unless a floor is lowered.

    Nobody knows the moment of a reset. This takes the latest one that fits, which excuses the most.
    """

    def __init__(self, resource: str, marks: Marks, first_sent: Mapping[int, float]) -> None:
        self._reset = self._pending = marks.reset(resource)
        self._floor_resets = marks.floor_resets(resource)
        self._forget_after = marks.forget_after
        self._first_sent = first_sent
        self._highest: Request | Reset | None = None
        # When the latest write was sent that has found no mark under a lowered floor.
        self._marked_again = -math.inf

    def read(self, read: Request) -> None:
        # A reset doesn't wait for reads.
        if not (self._reset and self._reset.sent < read.ended and read.sent < self._reset.ended):
            self._catch_up(read)
            self._raise(read)

    def write(self, write: Request, at: float) -> Request | Reset | None:
        """Returns what has had the highest token that still counts."""
        self._catch_up(write)
        if self._highest and write.token < self._highest.token:
            if self._pending and _lets_in(self._pending, write, at):
                self._highest, self._pending = self._pending, None
            elif self._may_be_lost(self._highest.token, write, at):
                self._highest, self._marked_again = None, write.sent
        self._raise(write)
        return self._highest

    def _catch_up(self, request: Request) -> None:
        if self._pending and self._pending.is_acknowledged and self._pending.ended < request.sent:
            self._highest, self._pending = self._pending, None

    def _raise(self, request: Request) -> None:
        if not self._highest or request.token > self._highest.token:
            self._highest = request

    def _may_be_lost(self, mark: int, write: Request, at: float) -> bool:
        """Whether the mark can have been forgotten, and the floor lowered after that."""
        forgotten = max(self._first_sent.get(mark, math.inf), self._marked_again) + self._forget_after
        resets = (reset for reset in self._floor_resets if forgotten <= min(reset.ended, at + ROUNDING))
        return any(_lets_in(reset, write, at) for reset in resets)


def _lets_in(reset: Reset, write: Request, at: float) -> bool:
    return reset.token <= write.token and reset.sent <= at + ROUNDING


class _Tokens:
    """The highest token that was sent up to each moment."""

    def __init__(self, senders: Iterable[Request | Reset]) -> None:
        by_time = sorted((sender.sent, sender.token) for sender in senders)
        self._times = [moment for moment, _ in by_time]
        self._highest = [0, *accumulate((token for _, token in by_time), max)]

    def highest_until(self, moment: float) -> int:
        return self._highest[bisect_right(self._times, moment)]


class _Answers:
    """Two stores have no common order, but they have the same clock."""

    def __init__(self, requests: Iterable[Request]) -> None:
        by_time = sorted(requests, key=lambda request: request.ended)
        self._times = [request.ended for request in by_time]
        self._highest: list[Request | None] = [None, *accumulate(by_time, _highest)]

    def highest_before(self, moment: float) -> Request | None:
        return self._highest[bisect_left(self._times, moment)]


def _reads_by_place(requests: Iterable[Request], order: Order) -> dict[int, list[Request]]:
    """For each number of writes, the reads that have found so many, in the order in which they were sent."""
    reads: dict[int, list[Request]] = defaultdict(list)
    for read in sorted(requests, key=lambda request: request.sent):
        place = order.seen.get(read.id, read.seen)
        if place is not None:
            reads[place].append(read)
    return reads


def _time_at_store(effect: Effect, order: Order) -> float:
    earlier = (moment for moment in order.arrivals.get(effect.id, ()) if moment <= effect.at + ROUNDING)
    return effect.at - max(earlier, default=effect.at)


def _highest(*requests: Request | None) -> Request | None:
    return max((request for request in requests if request), key=_token, default=None)


def _token(request: Request) -> int:
    return request.token
