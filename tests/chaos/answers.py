"""Compares the exit codes of `hold`, and what reloads, restarts and resets promise, with the stores' own account."""

from collections.abc import Iterable, Iterator, Mapping

from checker import Finding, Kind
from records import (
    Batch,
    Calm,
    Error,
    Handover,
    Job,
    Order,
    Outcome,
    Request,
    ResetRace,
)


def false_successes(jobs: Iterable[Job], orders: Mapping[str, Order]) -> Iterator[Finding]:
    places = _places(orders)
    for job in jobs:
        has_warned = not job.is_exact and "--exact" in job.printed
        if job.code == 0 and not has_warned:
            for write in _vouched_for(job):
                if write.id not in places:
                    yield Finding(Kind.FALSE_SUCCESS, f"{job}: {write}: {write.detail}")


def failed_jobs(calm: Calm, bound: float) -> Iterator[Finding]:
    """After a hiccup, the gates have the time of the bound to come back."""
    for job in calm.jobs:
        if job.code != 0 or not job.has_freed_lock:
            was_slow = any(hiccup.began <= job.ended and job.began <= hiccup.ended + bound for hiccup in calm.hiccups)
            text = f"{job} has {'freed' if job.has_freed_lock else 'kept'} its lock: {job.printed.strip()}"
            yield Finding(Kind.SLOW_MACHINE if was_slow else Kind.FAILED_JOB, text)


def late_after_changes(handovers: Iterable[Handover], orders: Mapping[str, Order]) -> Iterator[Finding]:
    """Their `settle_after` is far longer than an episode, so no slow store excuses such a write."""
    places = _places(orders)
    for handover in handovers:
        for old in handover.old:
            earlier = [new for new in handover.new if new.id in places and places[new.id] < places.get(old.id, 0)]
            if earlier:
                yield Finding(Kind.LATE_AFTER_CHANGE, f"{handover.story}: {old} took effect after {earlier[0]}")


def late_in_batches(batches: Iterable[Batch]) -> Iterator[Finding]:
    for batch in batches:
        if (late := batch.stored - batch.seen) > 0:
            kind = Kind.LATE if late > batch.excused else Kind.SLOW_STORE
            yield Finding(kind, f"{batch.story}: {late} of {batch.sent} old writes took effect after the new holder's read")
        if batch.stored > batch.sent - batch.refused:
            yield Finding(Kind.REFUSED, f"{batch.story}: of {batch.sent}, {batch.refused} were refused and {batch.stored} stored")


def undone_resets(races: Iterable[ResetRace]) -> Iterator[Finding]:
    """A reset rightly lets in the tokens from its own on, also if the mark was higher."""
    for race in races:
        token = [reset.token for reset in race.resets if reset.is_acknowledged][-1]
        if any(mark != token for mark in race.marks):
            yield Finding(Kind.RESET_UNDONE, f"{race.story}: the gates show {race.marks} after a reset to {token}")
        for own, outcome in race.outcomes.items():
            if outcome is (Outcome.DONE if own < token else Outcome.STALE):
                yield Finding(Kind.RESET_UNDONE, f"{race.story}: token {own} was {outcome.value} after a reset to {token}")


def untested(counts: Mapping[str, Mapping[str, int]], at_each_store: bool) -> Iterator[Finding]:
    for kind, of_stores in counts.items():
        without = [store for store, count in of_stores.items() if not count]
        if without and (at_each_store or len(without) == len(of_stores)):
            yield Finding(Kind.UNTESTED, f"{kind}, at {', '.join(without)}")


def _vouched_for(job: Job) -> list[Request]:
    """The writes that exit code 0 speaks of. One that the store itself has refused has reached the store."""
    writes = job.writes
    if job.store == "tcp":
        # `hold` can't read these bytes. It sees only a reset, and takes any later session for the repetition.
        writes = [write for write in writes[-1:] if write.error is Error.RESET]
    return [write for write in writes if write.id in job.seen and write.id not in job.rejected]


def _places(orders: Mapping[str, Order]) -> dict[int, int]:
    """For each write that has taken effect, how many writes to its data came before it."""
    lists = (effects for order in orders.values() for effects in order.writes.values())
    return {effect.id: place for effects in lists for place, effect in enumerate(effects)}
