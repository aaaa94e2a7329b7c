"""The scenes that each client of each store plays."""

import asyncio
import difflib
import os
import re
import shlex
from signal import SIGCONT, SIGSTOP

from install import ROOT
from job import Job
from process import call, insist
from setting import DATA
from store import Scene
from trial import LONG_TTL, Route, Trial, expect

# Seconds. This lease really runs out, but a busy machine can renew it.
SHORT_TTL = 10
# Seconds for a write that must not land. `uncaught` shows that the job does write.
CHANCE = 2
LOCK_LOST = 76

_ONE_ADDRESS = """
store: { kind: file, path: ./marks }
listeners:
  - name: first-node
    protocol: tcp
    bind: "${GATE_BIND}"
    upstream: { url: "tcp://${FIRST_NODE}", settle_after: 2s }
    rules:
      - { name: all, resource: { preface: true }, token: { preface: true } }
"""


async def ordinary(trial: Trial) -> str:
    """Ordinary work gives the same result caught as directly."""
    await trial.start_gate()
    results = []
    for route in (Route.DIRECT, Route.CAUGHT):
        name = await trial.new_name(route.name.lower())
        job = await trial.start("work", name, route)
        results.append([line.replace(name, "NAME") for line in await job.result()])
    expect(bool(results[0]), "the job has printed nothing")
    expect_same(*results, "the caught job has another result")
    await trial.expect_no_direct_connection()
    return f"{len(results[0])} equal lines"


async def guide(trial: Trial) -> str:
    """The commands of docs/clusters.md start a gate, and a job that writes only through it."""
    networks, *blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", (ROOT / "docs/clusters.md").read_text())
    [block] = [block for block in blocks if f"config/{trial.stage.name}.yaml" in block]
    # Clients play side by side, each with its own gate and lock.
    serve, hold = block.replace("//gate:", f"//{trial.hosts.gate.name}:").replace("nightly", trial.label).split("\n", 1)
    name, folder = await trial.new_name(), DATA / trial.label
    folder.mkdir()
    (folder / "config").symlink_to(ROOT / "config")
    (folder / "fencegate").symlink_to(os.environ["FENCEGATE_BIN"])
    variables = [f"{key}={value}" for key, value in {"ADDRESS": trial.address, **trial.client.variables}.items()]
    job = shlex.join(["env", *variables, *trial.client.command(), "write", name])
    here = f"cd {folder}; PATH=.:$PATH\n"
    await trial.serve(trial.label, "sh", "-c", f"{here}{networks}exec {serve}")
    await call(trial.hosts.holder.command("sh", "-c", here + hold.replace("./job", job)), "record\n")
    expect_same(["record"], await trial.stored(name), "the store lacks the job's record")
    await trial.expect_no_direct_connection()
    return serve


async def leader(trial: Trial) -> str:
    """A direct and a caught job write while the leader changes. The store has each record of both, once."""
    await trial.start_gate()
    names = [await trial.new_name("direct"), await trial.new_name("caught")]
    direct = await trial.start("write", names[0], Route.DIRECT)
    caught = await trial.start("write", names[1])
    for job in (direct, caught):
        await job.write(5)
    async with direct.writing(), caught.writing():
        await trial.together(trial.store.change_leader)
    for name, job in zip(names, (direct, caught), strict=True):
        await job.write(5)
        await job.result()
        expect_same(job.fed, await trial.stored(name), f"the store has other records than {job.label} has written")
    expect_same(caught.fed, await trial.successor_reads(names[1]), "the next holder reads other records")
    await trial.expect_no_direct_connection()
    return f"{len(caught.fed)} records"


async def paused(trial: Trial) -> str:
    """A holder that is paused past its lease changes nothing after its successor's first request."""
    await trial.start_gate()
    name = await trial.new_name()
    job = await pause_in_a_write(trial, name, Route.CAUGHT, SHORT_TTL)
    seen = await trial.successor_reads(name)
    await resume(job)
    if await job.end() != LOCK_LOST:
        raise job.failure(f"has not ended with {LOCK_LOST}")
    return await expect_no_damage(trial, name, job, seen)


async def unaware(trial: Trial) -> str:
    """The same if hold can't learn that its lease is gone. Only the gate stops this job."""
    await trial.start_gate()
    name = await trial.new_name()
    job = await pause_in_a_write(trial, name, Route.CAUGHT, LONG_TTL)
    async with trial.stage.network.cut([(trial.stage.etcd, trial.hosts.holder)]):
        await trial.revoke_lease()
        seen = await trial.successor_reads(name)
        await resume(job)
        job.process.stdin.close()
        await job.until(job.has_ended, "given up")
    if await job.end() == 0 or "stale-token" not in job.log():
        raise job.failure("has not failed for its stale token")
    return await expect_no_damage(trial, name, job, seen)


async def uncaught(trial: Trial) -> str:
    """As `paused`, but only the first address leads to a gate. The stale writes must land."""
    await trial.start_gate(_ONE_ADDRESS, FIRST_NODE=trial.address)
    name = await trial.new_name()
    job = await pause_in_a_write(trial, name, Route.VIA, SHORT_TTL)
    seen = await trial.successor_reads(name, Route.VIA)
    earlier = {*seen, *job.fed}
    job.feed(5)
    job.signal_job(SIGCONT)

    async def count_late_records() -> int:
        await asyncio.sleep(CHANCE)
        late = set(await trial.stored(name)) - earlier
        expect(bool(late), f"no stale write has landed, so the other scenes prove nothing\n{job.log()[-1500:]}")
        return len(late)

    late = await insist(count_late_records)
    direct = await trial.direct_connections()
    expect(direct > 0, "the nodes have counted no direct connection")
    return f"the damage: {late} late records, {direct} direct connections"


async def pause_in_a_write(trial: Trial, name: str, route: Route, ttl: int) -> Job:
    job = await trial.start("write", name, route, ttl=ttl)
    await job.write(5)
    # hold stops first. So a caught job has sent a write, and waits for the answer when it stops.
    job.signal_hold(SIGSTOP)
    job.feed(5)
    await asyncio.sleep(1)
    job.signal_job(SIGSTOP)
    return job


async def resume(job: Job) -> None:
    """The job comes first, because hold would end it at once."""
    job.feed(5)
    job.signal_job(SIGCONT)
    await asyncio.sleep(CHANCE)
    job.signal_hold(SIGCONT)


async def expect_no_damage(trial: Trial, name: str, job: Job, seen: list[str]) -> str:
    await asyncio.sleep(CHANCE)
    expect_same(seen, await trial.stored(name), "the records have changed after the successor's read")
    expect(set(job.printed()) <= set(seen), "the successor has not seen all acknowledged records")
    await trial.expect_no_direct_connection()
    return f"{len(job.fed) - len(seen)} records kept out, exit code {job.process.returncode}"


def expect_same(wanted: list[str], found: list[str], otherwise: str) -> None:
    differences = list(difflib.unified_diff(wanted, found, lineterm="", n=0))[2:22]
    expect(wanted == found, "\n".join([otherwise, *differences]))


SCENES = [Scene(play.__name__, play) for play in (ordinary, guide, paused, unaware, uncaught, leader)]
