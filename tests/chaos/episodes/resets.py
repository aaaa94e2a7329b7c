"""An operator gives up a reset that waits, and orders another at the other gate. The last success must stand."""

import asyncio
import time

from process import Failure
from records import Outcome, Reset, ResetRace, Work
from setting import SETTLE_AFTER, WRITTEN_OFF
from tap import Fate

from episodes.changes import OLD_TOKEN
from episodes.gate import Gate
from episodes.stage import Stage

GIVEN_UP_TOKEN = 1


async def reset_twice(stage: Stage) -> None:
    await stage.start(stage.config(Work.HANDOVER), 2)
    first, second = stage.gates
    busy = stage.gates[stage.choose("write at gate", 0, 0, 1)]
    old = stage.writer(busy, busy.first, OLD_TOKEN)
    await stage.get_through(old)
    catch, _ = await stage.catch(old, Fate.DELAYED)
    token, resets = stage.choose("to", 20, OLD_TOKEN + 7, OLD_TOKEN), list[Reset]()

    await _reset(first, GIVEN_UP_TOKEN, 1, resets)
    asyncio.get_running_loop().call_later(stage.choose("write ends after", 1, 0, 0.3), catch.released.set)
    deadline = time.monotonic() + WRITTEN_OFF
    while not await _reset(second, token, WRITTEN_OFF, resets):
        if time.monotonic() > deadline:
            raise Failure(f"no reset succeeds: {resets[-1].detail}")
        await asyncio.sleep(0.3)

    # The first reset would commit in this time.
    await asyncio.sleep(SETTLE_AFTER)
    marks = [await gate.mark() for gate in stage.gates]
    outcomes = {own: await _try_token(stage, first, own) for own in (token - 1, token)}
    stage.journal.reset_races.append(ResetRace(stage.story, resets, marks, outcomes))


async def _reset(gate: Gate, token: int, timeout: float, resets: list[Reset]) -> bool:
    reset = Reset(str(gate.config.first), token, time.time())
    resets.append(reset)
    try:
        await gate.reset(token, timeout)
        reset.ended, reset.is_acknowledged = time.time(), True
    except Failure as failure:
        reset.detail = str(failure)
    return reset.is_acknowledged


async def _try_token(stage: Stage, gate: Gate, token: int) -> Outcome:
    writer = stage.writer(gate, gate.first, token)
    await writer.send(write := writer.prepare(), timeout=WRITTEN_OFF)
    return write.outcome
