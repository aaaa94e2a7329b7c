"""What a closed connection proves at a broker, and why the example has `after_close: in_doubt`.

A broker doesn't read from a connection while it works on one of its requests. So it closes only after the last
request has its answer. But a record becomes visible only when all replicas that are in sync have it.
"""

import time

from job import Job
from process import insist
from scenes import expect_same
from store import Scene
from trial import Trial, expect


async def late(trial: Trial) -> str:
    """With `settled` and acks=1, records appear after the successor's read."""
    await start_trusting_gate(trial)
    name, job = await start_writer(trial, acks="1")
    async with trial.store.cut_off(trial.store.nodes, "REPLICATION"):
        await job.write(5)
        await job.result()
        seen = await trial.successor_reads(name)
    await wait_until_visible(trial, name, job)
    expect(len(seen) < len(job.fed), "no record was late, so the scene `in-doubt` proves nothing")
    return f"the damage: {len(job.fed) - len(seen)} late records"


async def acks_all(trial: Trial) -> str:
    """With acks=all, the broker keeps the connection open while it replicates. So `settled` outlasts a short stall."""
    await start_trusting_gate(trial)
    name, job = await start_writer(trial, acks="all")
    logged = trial.store.log_bytes(name)
    async with trial.store.cut_off(trial.store.nodes, "REPLICATION"):
        job.feed(1)
        await job.until(lambda: trial.store.log_bytes(name) > logged, "sent its record")
        job.kill()
        await trial.revoke_lease()
        successor = await trial.successor_waits(name)
    expect_same(job.fed, sorted(await successor.result()), "the successor has read too early")
    return "the successor has waited for the record in flight"


async def in_doubt(trial: Trial) -> str:
    """As `late`, but with the example. The successor sees all records."""
    await trial.start_gate(SETTLE_AFTER="25s")
    name, job = await start_writer(trial, acks="1")
    async with trial.store.cut_off(trial.store.nodes, "REPLICATION"):
        await job.write(5)
        await job.result()
        successor = await trial.successor_waits(name)
    expect_same(job.fed, sorted(await successor.result()), "the successor has read too early")
    return "no late record"


async def claim(trial: Trial) -> str:
    """With --claim, a client with short timeouts outlasts the example's own settle_after."""
    await trial.start_gate(trial.example().replace("${SETTLE_AFTER:", "${NEVER_SET:"))
    name, job = await start_writer(trial, acks="all")
    await job.result()
    began = time.monotonic()
    successor = await trial.successor_waits(name, claim=True)
    expect_same(job.fed, sorted(await successor.result()), "the successor reads other records")
    return f"the successor took {time.monotonic() - began:.0f} s"


async def start_trusting_gate(trial: Trial) -> None:
    await trial.start_gate(trial.example().replace("after_close: in_doubt", "after_close: settled"), SETTLE_AFTER="45s")


async def start_writer(trial: Trial, acks: str) -> tuple[str, Job]:
    name = await trial.new_name()
    job = await trial.start("write", name, ACKS=acks)
    await job.write(5)
    await wait_until_visible(trial, name, job)
    return name, job


async def wait_until_visible(trial: Trial, name: str, job: Job) -> None:
    async def check() -> None:
        expect_same(job.fed, await trial.stored(name), "the store has other records than the job has written")

    await insist(check)


SCENES = [
    Scene("claim", claim, ["kafkajs"]),
    Scene("late", late, ["confluent"]),
    Scene("in-doubt", in_doubt, ["confluent"]),
    Scene("acks-all", acks_all, ["confluent"]),
]
