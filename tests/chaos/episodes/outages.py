"""An outage meets one write. What its client is told must be true, and so must the exit code of its job."""

import asyncio
from dataclasses import replace
from enum import Enum, auto
from signal import SIGKILL, SIGTERM

from faults import wait
from held_jobs import Running
from process import Failure
from records import Habit, Work
from setting import SETTLE_AFTER
from stores.sql import SqlStore
from stores.store import NO_TOKEN, SESSION, TRANSACTION
from tap import Fate
from writers import hesitate

from episodes.stage import Stage


class Outage(Enum):
    STORE_RESETS = auto()
    STORE_CLOSES = auto()
    STORE_HANGS = auto()
    STORE_IS_AWAY = auto()
    GATE_STOPS = auto()
    GATE_CRASHES = auto()
    LISTENER_IS_REMOVED = auto()


async def lose_answer(work: Work, stage: Stage) -> None:
    """The store has the write, so nobody may say "try again"."""
    config, outage = stage.config(work), stage.choose("outage", *Outage)
    token = stage.choose("token", NO_TOKEN, 1) if work is Work.OBSERVED else NO_TOKEN
    if isinstance(stage.store, SqlStore) and config.scope == TRANSACTION and not token:
        # As in docs/pools.md. A transaction that names no resource then passes outside all fences.
        config = replace(config, first=dict([stage.store.resource_source]))
    gate = await stage.start(replace(config, response_timeout="1s") if outage is Outage.STORE_HANGS else config)
    writer = stage.writer(gate, gate.first, token)
    await stage.get_through(writer)
    catch, sending = await stage.catch(writer, Fate.UNANSWERED, hesitate if stage.choose("in parts", False, True) else None)
    await wait(catch.answered, SETTLE_AFTER)
    await _begin(stage, outage)
    await asyncio.wait([sending], timeout=2 * SETTLE_AFTER)


async def disturb_job(stage: Stage, is_exact: bool) -> None:
    """The outage meets a job's load. When it is over, the job usually writes that it is done."""
    gate = await stage.start(stage.config(Work.JOB, SESSION))
    outage = stage.choose("outage", Outage.GATE_STOPS, *(own for own in Outage if own is not Outage.STORE_HANGS))
    job = stage.jobs.prepare(stage.store, Habit.IGNORES, is_exact)
    stage.note(job.lock)
    is_midway, goes_on = stage.choose("midway", True, True, False), stage.choose("goes on", True, True, False)
    begun = asyncio.Event()

    async def begin() -> None:
        await _begin(stage, outage)
        begun.set()

    async def script(running: Running) -> None:
        await running.write()
        if not is_midway:
            running.writer.close()
            await begin()
        await running.write(begin if is_midway else None)
        if begun.is_set():
            await _end(stage, outage)
        if goes_on:
            await running.write()

    await stage.jobs.run(job, stage.store, gate.name, gate.first, script)
    if not begun.is_set():
        raise Failure(f"the job has not come to its load: {job.printed}")


async def _begin(stage: Stage, outage: Outage) -> None:
    [gate] = stage.gates
    match outage:
        case Outage.STORE_RESETS:
            stage.tap.reset_clients()
        case Outage.STORE_CLOSES:
            stage.tap.close_clients()
        case Outage.STORE_IS_AWAY:
            stage.tap.go_away()
        case Outage.GATE_STOPS:
            await gate.end(SIGTERM)
        case Outage.GATE_CRASHES:
            await gate.end(SIGKILL)
        case Outage.LISTENER_IS_REMOVED:
            await gate.reload(replace(gate.config, first=None, second="second"))


async def _end(stage: Stage, outage: Outage) -> None:
    [gate] = stage.gates
    match outage:
        case Outage.STORE_IS_AWAY:
            await stage.tap.listen()
        case Outage.GATE_STOPS | Outage.GATE_CRASHES:
            await gate.serve(gate.config)
        case Outage.LISTENER_IS_REMOVED:
            await gate.reload(replace(gate.config, first="first"))
