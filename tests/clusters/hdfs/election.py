"""HDFS as a source of tokens: the recipe in config/recipes runs on both NameNodes, under `hold` with default options."""

import asyncio
import os
import time
from asyncio.subprocess import DEVNULL, PIPE
from signal import SIGKILL, SIGSTOP

from install import ROOT
from job import Job
from network import Host
from process import insist
from scenes import LOCK_LOST
from setting import DATA, PATIENCE
from store import Scene
from trial import Trial, expect

RECIPE = ROOT / "config/recipes/hdfs-namenode.sh"
# Gets a line for each call by hold that has printed a number.
ANSWERS = DATA / "answers"
VARIABLES = {"JOURNAL_NODES": "worker1 worker2 worker3", "JOURNAL": "main"}


async def election(trial: Trial) -> str:
    """Only the active NameNode's job runs, and each term has a higher number. A lost JournalNode changes nothing."""
    store = trial.store
    ANSWERS.touch()
    first, second = await contend(trial, store.active, 1), await contend(trial, store.standby, 2)
    tokens = [await token_of(first)]
    usual = await time_of_a_call(trial)
    await expect_renewals(first)

    journal = store.daemons[store.workers[0]]
    journal.tell(SIGSTOP)
    await expect_renewals(first)
    hanging = await time_of_a_call(trial)
    await journal.end(SIGKILL)
    await expect_renewals(first)
    expect(not second.printed(), "the job has run on the standby")

    await store.change_leader([])
    tokens.append(await expect_handover(trial, first, second))

    # This time nobody tells the old NameNode, so both call themselves active.
    third = await contend(trial, store.standby, 3)
    await store.promote_standby()
    tokens.append(await expect_handover(trial, second, third))
    await third.result()
    return f"tokens {tokens}. A call takes {usual:.1f} s, and {hanging:.1f} s while a JournalNode hangs"


async def contend(trial: Trial, namenode: Host, term: int) -> Job:
    job = Job(f"election-{term}-{namenode.name}")
    hold = [os.environ["FENCEGATE_BIN"], "hold", "--lock", f"exec:sh {RECIPE} && echo >>{ANSWERS}", "--"]
    await job.start(trial.store.on(namenode, *hold), ["sh", "-c", 'echo "$FENCING_TOKEN"; exec cat'], VARIABLES)
    return job


async def token_of(job: Job) -> int:
    await job.until(lambda: bool(job.printed()), "begun")
    return int(job.printed()[0])


async def expect_renewals(job: Job) -> None:
    before = len(ANSWERS.read_text())
    await job.until(lambda: len(ANSWERS.read_text()) >= before + 2, "lasted for two more renewals")


async def expect_handover(trial: Trial, old: Job, new: Job) -> int:
    """Returns the new token."""
    # At once, because the JournalNodes' JMX shows the old epoch for some more seconds.
    early, deposed = await asyncio.gather(ask(trial, trial.store.active), ask(trial, trial.store.standby))
    expect(deposed is None, f"the old NameNode has still got the number {deposed}")
    await old.until(lambda: old.process.returncode == LOCK_LOST, f"ended with {LOCK_LOST}")
    before, token = await token_of(old), await token_of(new)
    expect(token > before, f"the token {token} has followed the token {before}")
    expect(early in (None, token), f"the term of the token {token} has begun with the number {early}")
    return token


async def time_of_a_call(trial: Trial) -> float:
    async def measure() -> float:
        began = time.monotonic()
        expect(await ask(trial, trial.store.active) is not None, "the active NameNode gets no number")
        return time.monotonic() - began

    return await insist(measure)


async def ask(trial: Trial, namenode: Host) -> int | None:
    command = trial.store.on(namenode, "timeout", str(PATIENCE), "sh", str(RECIPE))
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=DEVNULL, env=os.environ | VARIABLES)
    printed, _ = await process.communicate()
    return int(printed) if process.returncode == 0 else None


# It uses no client, but must be played once.
SCENE = Scene("election", election, ["python"])
