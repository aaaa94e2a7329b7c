"""A busy machine can pause a gate for so long that its timer kills it. This notes such pauses, and restarts the gate."""

import asyncio
import time

from faults import log
from gates import Gate
from records import Hiccup
from setting import KILL_GRACE
from world import World

TICK = 0.1
PAUSE_MIN = KILL_GRACE / 2


class Supervisor:
    """Runs until the process ends."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.pauses: list[Hiccup] = []
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._restart(gate)) for gate in self.world.gates]
        self._tasks.append(asyncio.create_task(self._note_pauses()))

    async def _note_pauses(self) -> None:
        while True:
            began = time.time()
            await asyncio.sleep(TICK)
            ended = time.time()
            if ended - began > PAUSE_MIN:
                self.pauses.append(Hiccup(began, ended))
                log(f"no fault, but the run was paused for {ended - began:.1f} s")

    async def _restart(self, gate: Gate) -> None:
        while True:
            await asyncio.sleep(TICK)
            async with gate.turn:
                if gate.may_have_died_by_timer:
                    log(f"no fault, but {gate.name} was killed")
                    await self.world.revive(gate)
