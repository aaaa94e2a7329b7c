"""A lock changes hands around a reload or a restart. The old holder's write must not land after the new holder's.

The tap delays the old write until the new holder has written, or has waited for a while. The file in effect allows for
that delay, so a correct gate lets the new holder wait, or ends the old session at the store.
"""

import asyncio
import time
from contextlib import closing
from dataclasses import replace
from enum import Enum, auto
from signal import SIGKILL, SIGTERM

from faults import wait
from process import Failure
from records import Error, Handover, Work
from setting import SETTLE_AFTER, WRITTEN_OFF
from stores.store import NO_TOKEN, SERVER_PORT, SESSION, TRANSACTION, Refusal
from tap import Catch, Fate
from writers import Writer

from episodes.gate import Config, Gate
from episodes.stage import Stage

OLD_TOKEN, NEW_TOKEN = 33, 34


class Means(Enum):
    RELOAD = auto()
    STOP = auto()
    CRASH = auto()


class Loss(Enum):
    """What is lost while the old write is under way."""

    CONNECTION = auto()
    GATE = auto()
    NOTHING = auto()


async def raise_settle_after(stage: Stage) -> None:
    config = replace(stage.config(Work.HANDOVER), proof=False)
    holders = await _begin(stage, replace(config, settle_after="200ms"))
    await _change(stage, config)
    catch = await holders.catch_old()
    await holders.take_over(catch, stage.choose("loss", *Loss))


async def turn_proof_off(stage: Stage) -> None:
    """The old write outlives its session, as behind a proxy that shares connections."""
    config = stage.config(Work.HANDOVER)
    holders = await _begin(stage, config)
    await _change(stage, replace(config, proof=False))
    catch = await holders.catch_old(Fate.DROPPED)
    await holders.take_over(catch, stage.choose("loss", Loss.CONNECTION, Loss.GATE))
    # An error of the store would have told the gate that the write is over.
    if holders.record.old[0].error is not Error.OF_STORE:
        store = stage.store
        with closing(store.client_at((store.host.address, SERVER_PORT), store.data[config.work], NO_TOKEN, SESSION)) as direct:
            await direct.open()
            await direct.write(catch.write, 0)


async def respell_address(stage: Stage) -> None:
    """Of two gates, only the new holder's gets the other spelling."""
    config = stage.config(Work.HANDOVER)
    holders = await _begin(stage, config)
    catch = await holders.catch_old()
    await _apply(stage.gates[-1], replace(config, host="localhost"), stage.choose("by", Means.CRASH, Means.STOP, Means.RELOAD))
    await holders.take_over(catch, stage.choose("loss", *Loss))


async def rename(stage: Stage) -> None:
    config = stage.config(Work.HANDOVER)
    await _change_names(stage, config, replace(config, first="renamed"))


async def bring_listener_back(stage: Stage) -> None:
    config = replace(stage.config(Work.HANDOVER), second="second")
    await _change_names(stage, config, replace(config, first=None), replace(config, first="renamed"))


async def merge(stage: Stage) -> None:
    """The new holder comes through the other listener, so only the new name is common to both."""
    config = replace(stage.config(Work.HANDOVER, *stage.store.scopes), second="second")
    holders = await _begin(stage, config, new_at_second=True)
    # Another gate would not let a token wait that is the mark already.
    if len(stage.gates) == 1 and stage.choose("higher mark", False, True):
        await stage.get_through(holders.new)
        holders.new.close()
    catch = await holders.catch_old()
    name = stage.choose("into", "second", "merged")
    for gate in stage.gates:
        await gate.reload(replace(config, first=name, second=name))
    await holders.take_over(catch, stage.choose("loss", Loss.NOTHING, Loss.CONNECTION))


async def _change_names(stage: Stage, first: Config, *later: Config) -> None:
    holders = await _begin(stage, first)
    if stage.choose("under way", False, True):
        catch = await holders.catch_old()
        await _change(stage, *later)
        await holders.take_over(catch, stage.choose("loss", *Loss))
    else:
        holders.record.new.append(await stage.get_through(holders.new))
        await _change(stage, *later)
        await holders.come_back()


async def _begin(stage: Stage, config: Config, new_at_second: bool = False) -> _Holders:
    """The old holder has written, and keeps its session. In a pool, the new holder's session can be as old."""
    first = await stage.start(config, stage.choose("gates", 1, 1, 1, 2))
    last = stage.gates[-1]
    new = stage.writer(last, last.second if new_at_second else last.first, NEW_TOKEN)
    holders = _Holders(stage, stage.writer(first, first.first, OLD_TOKEN), new)
    write = await stage.get_through(holders.old)
    # The new holder's first write takes about as long, also on a busy machine.
    holders.patience += min(3 * (write.ended - write.sent), WRITTEN_OFF)
    if config.scope == TRANSACTION and stage.choose("open pool", True, False):
        try:
            await asyncio.wait_for(holders.new.connect(), WRITTEN_OFF)
        except Refusal as refusal:
            raise Failure(str(refusal)) from refusal
    return holders


async def _change(stage: Stage, *configs: Config) -> None:
    for config in configs:
        # Several gates must change their rules by reloads.
        means = stage.choose("by", Means.RELOAD, *(Means if len(stage.gates) == 1 else ()))
        for gate in stage.gates:
            await _apply(gate, config, means)


async def _apply(gate: Gate, config: Config, means: Means) -> None:
    if means is Means.RELOAD:
        await gate.reload(config)
    else:
        await gate.restart(SIGTERM if means is Means.STOP else SIGKILL, config)


class _Holders:
    def __init__(self, stage: Stage, old: Writer, new: Writer) -> None:
        self.stage = stage
        self.old = old
        self.new = new
        # How long the new holder tries.
        self.patience = 1.0
        self.record = Handover("", [], [])
        stage.callback(lambda: stage.journal.handovers.append(replace(self.record, story=stage.story)))

    async def catch_old(self, fate: Fate = Fate.DELAYED) -> Catch:
        catch, _ = await self.stage.catch(self.old, fate)
        self.record.old.append(self.stage.journal.requests[catch.write])
        return catch

    async def take_over(self, catch: Catch, loss: Loss) -> None:
        gate, *others = self.stage.gates
        if others:
            await self._await_reloads(catch)
        if loss is Loss.CONNECTION:
            self.stage.tap.reset_caught_client()
        if loss is Loss.GATE:
            await (gate.end(SIGKILL) if others else gate.restart(SIGKILL))
        await self._try_new(self.patience + (WRITTEN_OFF if others and loss is Loss.GATE else 0))
        catch.released.set()
        await wait(catch.answered, SETTLE_AFTER)

    async def come_back(self) -> None:
        """The old holder tries its open session, and then a new one."""
        for _ in range(2):
            self.record.old.append(self.old.prepare())
            await self.old.send(self.record.old[-1], timeout=self.patience)
            self.old.close()

    async def _await_reloads(self, catch: Catch) -> None:
        """With several gates, holders must pause until each reload has succeeded. One that waits gets the old write."""
        if reloads := [gate.reloading for gate in self.stage.gates if gate.reloading]:
            _, waiting = await asyncio.wait(reloads, timeout=self.patience)
            if waiting:
                self.stage.note("a reload has waited")
                catch.released.set()
            for reload in reloads:
                await reload

    async def _try_new(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            self.record.new.append(self.new.prepare())
            if await self.new.send(self.record.new[-1], timeout=left):
                self.stage.note("the new holder was served")
                return
            await asyncio.sleep(0.2)
