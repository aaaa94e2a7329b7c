"""The scenes for open streams, for writes that outlast their connection, and for a NameNode that is down."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from signal import SIGCONT, SIGSTOP

from job import Job
from network import Host
from process import call, insist
from scenes import _ONE_ADDRESS, CHANCE, LOCK_LOST, SHORT_TTL, expect_same, ordinary
from store import Scene
from trial import LONG_TTL, Route, Trial, expect

# The trials that still need the first NameNode to be down.
_players: set[Trial] = set()


async def uncaught(trial: Trial) -> str:
    """If only the NameNode is behind a gate, a stale open stream and a stale WebHDFS append land."""
    await trial.start_gate(_ONE_ADDRESS, FIRST_NODE=trial.address)
    name, job, _ = await stream_past_the_lease(trial, Route.VIA)
    await wait_for_records(trial, name, job.fed)
    direct = await trial.direct_connections()
    expect(direct > 0, "the nodes have counted no direct connection")
    return f"the damage: 5 late records, {direct} direct connections"


async def stream(trial: Trial) -> str:
    """The same steps under --catch change nothing."""
    await trial.start_gate(SETTLE_AFTER="10s")
    name, job, seen = await stream_past_the_lease(trial, Route.CAUGHT)
    await asyncio.sleep(CHANCE)
    job.signal_hold(SIGCONT)
    if await job.end() != LOCK_LOST:
        raise job.failure(f"has not ended with {LOCK_LOST}")
    await asyncio.sleep(CHANCE)
    expect_same(job.fed[:5], seen, "the successor has not seen the records from before the pause")
    expect_same(seen, await trial.stored(name), "the records have changed after the successor's read")
    await trial.expect_no_direct_connection()
    return f"{len(job.fed) - len(seen)} records kept out"


async def takeover(trial: Trial) -> str:
    """As the example advises, a successor with --claim recovers the lease of an open file, and appends to it."""
    await trial.start_gate()
    name, old = await open_stream(trial, Route.CAUGHT, LONG_TTL)
    await trial.revoke_lease()
    new = await trial.start("recover", name, successor=True, claim=True)
    await new.write(2)
    await new.result()
    expect_same(old.fed + new.fed, await trial.store.stored(name), "the file has other records than both have written")
    await trial.expect_no_direct_connection()
    return f"{len(old.fed)} old and {len(new.fed)} new records"


async def close_trusted(trial: Trial) -> str:
    """A DataNode closes the connection of a WebHDFS upload first, and then stores what it has buffered."""
    await trial.start_gate(trial.example().replace("after_close: in_doubt", "after_close: settled"))
    name, job = await open_stream(trial, Route.CAUGHT, LONG_TTL)
    async with delayed_datanodes(trial):
        await trial.revoke_lease()
        expect_same([], await trial.successor_reads(name), "the upload was not delayed")
    await wait_for_records(trial, name, job.fed)
    return f"the damage with after_close: settled: {len(job.fed)} late records"


async def close_doubted(trial: Trial) -> str:
    """With the example's `after_close: in_doubt`, the successor waits for these records."""
    await trial.start_gate(SETTLE_AFTER="15s")
    name, job = await open_stream(trial, Route.CAUGHT, LONG_TTL)
    async with delayed_datanodes(trial):
        await trial.revoke_lease()
        successor = await trial.start("read", name, successor=True)
        await wait_until_nodes_have_closed(trial, 9864)
        await asyncio.sleep(CHANCE)
    expect_same(job.fed, await successor.result(), "the successor has read before the upload had settled")
    return f"the successor has read all {len(job.fed)} records"


async def close_of_rpc(trial: Trial) -> str:
    """A busy NameNode closes a connection too, and carries out its call later."""
    store = trial.store
    await trial.start_gate()
    name = await trial.new_name()

    async def check_call_waits() -> None:
        await asyncio.sleep(1)
        expect("FSNamesystem.startFile" in await store.http(store.active, "/stacks"), "no call waits for the lock")

    await store.order(store.active, "lock")
    try:
        job = await trial.start("work", name)
        await insist(check_call_waits)
        job.kill()
        await wait_until_nodes_have_closed(trial, 8020)
        await check_call_waits()
    finally:
        await store.order(store.active, "unlock")
    await insist(lambda: store.webhdfs("GET", f"/jobs/{name}.d/draft", "GETFILESTATUS"))
    return "a file was created after the close"


async def first_down(trial: Trial) -> str:
    """As `ordinary`, while the first NameNode of the client's list refuses connections."""
    store, first = trial.store, trial.store.hosts[0]

    async def close_ports(names: list[str]) -> None:
        if store.active == first:
            await store.change_leader(names)
        await add_filter([first], "tcp dport { 8020, 9870 } reject with tcp reset")

    await trial.together(close_ports)
    _players.add(trial)
    try:
        return await ordinary(trial)
    finally:
        _players.remove(trial)
        if not _players:
            await remove_filter([first])


async def open_stream(trial: Trial, route: Route, ttl: int) -> tuple[str, Job]:
    """Returns when a DataNode has got five records."""
    name = await trial.new_name()
    job = await trial.start("stream", name, route, ttl=ttl)
    await job.write(5)

    async def check_file_is_open() -> None:
        report = await trial.store.http(trial.store.active, f"/fsck?ugi=root&openforwrite=1&path=/jobs/{name}")
        expect("OPENFORWRITE" in report, f"the job has not opened its file\n{job.log()[-1500:]}")

    await insist(check_file_is_open)
    # WebHDFS doesn't acknowledge a part of an upload.
    await asyncio.sleep(CHANCE)
    return name, job


async def stream_past_the_lease(trial: Trial, route: Route) -> tuple[str, Job, list[str]]:
    """After its successor's read, the job sends five more records. Also returns what the successor has read."""
    name, job = await open_stream(trial, route, SHORT_TTL)
    job.signal_hold(SIGSTOP)
    job.signal_job(SIGSTOP)
    seen = await trial.successor_reads(name, route)
    job.feed(5)
    job.process.stdin.close()
    job.signal_job(SIGCONT)
    return name, job, seen


@asynccontextmanager
async def delayed_datanodes(trial: Trial) -> AsyncIterator[None]:
    """The DataNodes take uploads, but can't write their blocks."""
    await add_filter(trial.store.workers, "tcp dport 9866 drop")
    try:
        yield
    finally:
        await remove_filter(trial.store.workers)


async def add_filter(hosts: list[Host], rule: str) -> None:
    chain = f"chain arriving {{ type filter hook input priority 0; {rule}; }}"
    for host in hosts:
        await call(host.command("nft", "-f", "-"), f"table inet fault {{\n{chain}\n}}\n")


async def remove_filter(hosts: list[Host]) -> None:
    for host in hosts:
        await call(host.command("nft", "delete table inet fault"))


async def wait_for_records(trial: Trial, name: str, records: list[str]) -> None:
    async def check() -> None:
        expect_same(records, await trial.stored(name), "the late records have not landed, so this proves nothing")

    await insist(check)


async def wait_until_nodes_have_closed(trial: Trial, port: int) -> None:
    listing = f"ss -Htn state established state close-wait sport = {port} dst {trial.hosts.gate.address}".split()

    async def check() -> None:
        for node in trial.store.hosts:
            expect(not await call(node.command(*listing)), f"{node.name} keeps a connection from the gate")

    await insist(check)


SCENES = (
    Scene("uncaught", uncaught),
    Scene("stream", stream),
    Scene("takeover", takeover, ["java"]),
    Scene("close-trusted", close_trusted, ["python"]),
    Scene("close-doubted", close_doubted, ["python"]),
    Scene("close-of-rpc", close_of_rpc, ["java"]),
    Scene("first-down", first_down),
)
