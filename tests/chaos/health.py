"""Asks etcd and the stores directly during a calm period, so that their trouble doesn't count against the gates."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

from faults import log
from process import Failure, insist
from records import Hiccup
from setting import ETCD_ANSWER_MAX, STORE_ANSWER_MAX, WRITTEN_OFF
from world import World

PAUSE = 0.25

Ping = Callable[[], Awaitable[None]]


async def restore(world: World) -> None:
    """Returns when all members of etcd and all stores answer."""

    async def attempt() -> None:
        await _repair(world)
        for name, ping, _ in _servers(world):
            if not await _answers(ping):
                raise Failure(f"{name} doesn't answer: see its log")

    await insist(attempt)


@asynccontextmanager
async def watch(world: World) -> AsyncIterator[list[Hiccup]]:
    """The list gets each time in which a server, or this process, was slower than the gates may expect."""
    hiccups: list[Hiccup] = []
    over = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for server in _servers(world):
            tasks.create_task(_watch(world, *server, hiccups, over))
        yield hiccups
        # A question that is still open can be a hiccup too.
        over.set()


async def _watch(world: World, name: str, ping: Ping, limit: float, hiccups: list[Hiccup], over: asyncio.Event) -> None:
    while not over.is_set():
        began = time.time() + PAUSE
        await asyncio.sleep(PAUSE)
        is_up = await _answers(ping)
        ended = time.time()
        if not is_up or ended - began > limit:
            hiccups.append(Hiccup(began, ended))
            log(f"no fault, but {name} has {'answered' if is_up else 'failed'} after {ended - began:.1f} s")
        if not is_up:
            with suppress(Failure):
                await _repair(world)


def _servers(world: World) -> list[tuple[str, Ping, float]]:
    members = [(member.name, member.ping, ETCD_ANSWER_MAX) for member in world.etcd.members]
    return members + [(store.name, store.ping, STORE_ANSWER_MAX) for store in world.stores]


async def _answers(ping: Ping) -> bool:
    with suppress(Failure, OSError, EOFError):
        await asyncio.wait_for(ping(), WRITTEN_OFF)
        return True
    return False


async def _repair(world: World) -> None:
    """A server can end by itself, and etcd can get full without a fault."""
    async with world.repairing:
        for daemon in world.servers():
            if daemon.process.returncode is not None:
                log(f"no fault, but {daemon.name} has ended with the code {daemon.process.returncode}")
                await daemon.start()
        if await world.etcd.is_full():
            await world.etcd.cure()
