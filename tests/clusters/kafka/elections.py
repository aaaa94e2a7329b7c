"""Kafka as a source of tokens: the recipes in config/recipes, on each node, under `hold` with its default options."""

import asyncio
import os
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from install import ROOT
from job import Job
from kafka import programs
from process import Failure, call, insist
from scenes import LOCK_LOST
from setting import DATA, LOGS
from store import Scene
from trial import Route, Trial, expect

CONTROLLER = "kafka-controller.sh"
PARTITION = "kafka-partition.sh"
# The recipe names it.
TOPIC = "orders"
# Together, these take longer than the ttl.
RENEWALS = 5


async def controller(trial: Trial) -> str:
    """The job follows the active controller when its node stops."""
    old = await trial.store.ask("controller")
    async with candidates(trial, CONTROLLER) as nodes:
        await expect_steady_leader(nodes, old)
        async with trial.store.stopped(old):
            return await expect_take_over(nodes, old, await trial.store.ask("controller"))


async def partition(trial: Trial) -> str:
    """The job follows the partition's leader, while all nodes stay up."""
    await trial.store.prepare(TOPIC)
    await trial.store.elect(TOPIC, 1)
    async with candidates(trial, PARTITION) as nodes:
        await expect_steady_leader(nodes, 1)
        await trial.store.elect(TOPIC, 3)
        return await expect_take_over(nodes, 1, 3)


async def lagging(trial: Trial) -> str:
    """A broker that has not yet heard of its own election doesn't print its predecessor's epoch."""
    store = trial.store
    old = await store.ask("controller")
    new = min(store.nodes.keys() - {old})
    await store.prepare(TOPIC)
    await store.elect(TOPIC, old)
    # The records bring the predecessor's epoch into the files of its followers.
    writer = await trial.start("write", TOPIC, Route.DIRECT)
    await writer.write(20)
    await writer.result()
    before = await insist(Candidate(trial, PARTITION, old).ask)
    successor = Candidate(trial, PARTITION, new)
    async with store.cut_off([new], "CONTROLLER"):
        await store.elect(TOPIC, new)
        expect(store.checkpointed_epoch(TOPIC, new) == before, "the new leader doesn't lag, so this proves nothing")
        # Several calls, because a client chooses the broker that it asks.
        answers = await asyncio.gather(*(successor.ask() for _ in range(4)), return_exceptions=True)
    numbers = [answer for answer in answers if not isinstance(answer, Failure)]
    expect(all(number > before for number in numbers), f"the new leader has printed {numbers}, its predecessor {before}")
    # On a busy machine, the cut can outlast the broker's session.
    await store.elect(TOPIC, new)
    after = await insist(successor.ask)
    expect(after > before, f"the epoch {after} follows {before}")
    return f"epoch {before}, then {numbers} while it lags, then {after}"


class Candidate:
    """A recipe on one node."""

    def __init__(self, trial: Trial, recipe: str, node: int) -> None:
        self.job = Job(f"{trial.label}-node{node}")
        self._calls = LOGS / f"{self.job.label}.calls"
        self._calls.touch()
        self._script = DATA / f"{self.job.label}.sh"
        self._script.write_text((ROOT / "config/recipes" / recipe).read_text())
        self._on_node = trial.store.nodes[node].command("env", f"NODE_ID={node}", *install_tools())

    async def ask(self) -> int:
        return int(await call([*self._on_node, "sh", str(self._script)]))

    async def start(self) -> None:
        timed = f"began=$(date +%s.%N); sh {self._script}; code=$?; echo $began $(date +%s.%N) >>{self._calls}; exit $code"
        hold = [*self._on_node, os.environ["FENCEGATE_BIN"], "hold", "--lock", f"exec:{timed}", "--"]
        await self.job.start(hold, ["sh", "-c", "echo $FENCING_TOKEN; exec sleep 3600"], {})

    async def token(self) -> int:
        await self.job.until(lambda: bool(self.job.printed()), "started its job")
        return int(self.job.printed()[0])

    def call_seconds(self) -> list[float]:
        return [float(ended) - float(began) for began, ended in map(str.split, self._calls.read_text().splitlines())]


@asynccontextmanager
async def candidates(trial: Trial, recipe: str) -> AsyncIterator[dict[int, Candidate]]:
    nodes = {node: Candidate(trial, recipe, node) for node in trial.store.nodes}
    await asyncio.gather(*(candidate.start() for candidate in nodes.values()))
    try:
        yield nodes
    finally:
        for candidate in nodes.values():
            candidate.job.kill()


async def expect_steady_leader(nodes: dict[int, Candidate], node: int) -> None:
    leader = nodes[node]
    await leader.token()
    calls = len(leader.call_seconds()) + RENEWALS
    await leader.job.until(lambda: len(leader.call_seconds()) >= calls, "survived its renewals")
    if leader.job.has_ended():
        raise leader.job.failure("has ended on a healthy leader")
    expect_others_to_wait(nodes, {node})


async def expect_take_over(nodes: dict[int, Candidate], old: int, new: int) -> str:
    if await nodes[old].job.end() != LOCK_LOST:
        raise nodes[old].job.failure(f"has not ended with {LOCK_LOST}")
    before, after = await nodes[old].token(), await nodes[new].token()
    expect(after > before, f"the epoch {after} follows {before}")
    expect_others_to_wait(nodes, {old, new})
    seconds = nodes[old].call_seconds()
    return f"epoch {before}, then {after}. A call takes {min(seconds):.1f} to {max(seconds):.1f} s"


def expect_others_to_wait(nodes: dict[int, Candidate], leaders: set[int]) -> None:
    for job in (nodes[node].job for node in nodes.keys() - leaders):
        if job.printed() or job.process.returncode is not None:
            raise job.failure("has not waited, although its node doesn't lead")


def install_tools() -> list[str]:
    """Returns the variables with which a recipe finds them. The jars come without Kafka's start scripts."""
    script = DATA / "kafka-metadata-quorum.sh"
    script.write_text(f'#!/bin/sh\nexec {shlex.join(programs.java("org.apache.kafka.tools.MetadataQuorumCommand"))} "$@"\n')
    script.chmod(0o755)
    packages = programs.python_packages()
    return [f"PATH={DATA}:{packages}/bin:{os.environ['PATH']}", f"PYTHONPATH={packages}"]


SCENES = [
    Scene("partition", partition, ["kafka-python"]),
    Scene("lagging", lagging, ["kafka-python"]),
    Scene("controller", controller, ["java"]),
]
