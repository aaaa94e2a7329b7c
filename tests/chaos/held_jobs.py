"""Jobs under `hold --strict`.

The command only prints its local port, and waits for its exit code. The run's own clients write through that port, so
the journal has each answer. A tap between `hold` and the gate shows which writes `hold` has seen.
"""

import asyncio
import itertools
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from urllib.parse import urlsplit

import health
from checker import Finding, Kind
from holders import TIMEOUT
from journal import Journal, Line
from network import Host
from process import Daemon, Failure, insist
from records import Calm, Error, Habit, Job, Outcome, Work
from setting import PATIENCE, RECOVERY_BOUND
from stores.redis import PlainClient
from stores.store import NO_TOKEN, Address, Store
from tap import Tap
from world import World
from writers import Midway, Writer, hesitate

PROGRAMS = ["redis-server"]
LOCKS = ("127.0.0.1", 6379)
COMMAND = ["sh", "-c", 'echo "$STORE"; read -r code; exit "${code:-1}"']


class _GivesUp(Exception):
    """The job exits with 1."""


@dataclass(frozen=True)
class Running:
    job: Job
    writer: Writer

    async def write(self, midway: Midway | None = None) -> None:
        """One write, and what the job's habit does about its error."""
        write, habit = self.writer.prepare(), self.job.habit
        self.job.writes.append(write)
        while not await self.writer.send(write, midway):
            if write.error is Error.OF_STORE:
                self.job.rejected.add(write.id)
            # A client that leaves has rolled its transaction back by its own choice.
            if habit is Habit.STOPS or write.error is Error.TIMEOUT:
                raise _GivesUp
            if habit is Habit.IGNORES:
                return
            if write.outcome is Outcome.STALE or time.time() > write.sent + RECOVERY_BOUND:
                raise _GivesUp
            midway = hesitate if midway else None
            await asyncio.sleep(0.3)


Script = Callable[[Running], Awaitable[None]]


class Jobs:
    def __init__(self, world: World, journal: Journal) -> None:
        self.world = world
        self.journal = journal
        self._numbers = itertools.count(1)
        self._random = Random(f"{world.options.seed} jobs")
        # No fault touches it: a job that loses its lock never gets 0, and so tests nothing here.
        settings = ["--bind", LOCKS[0], "--port", str(LOCKS[1]), "--appendonly", "yes", "--appendfsync", "always"]
        self._locks = Daemon("locks", ["redis-server", *settings])

    async def start(self) -> None:
        await self._locks.start()
        await insist(lambda: _is_free("any"))

    async def work(self, seed: int) -> None:
        """One job after the other at each store, through the three gates. Runs until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for store in self.world.stores:
                tasks.create_task(self._work_at(store, Random(f"{seed} {store.name} jobs")))

    async def calm(self, calm: Calm) -> None:
        """Adds a job at each store, after the gates have come back."""
        async with health.watch(self.world) as hiccups, asyncio.TaskGroup() as tasks:
            for store in self.world.stores:
                tasks.create_task(self._succeed_at(store, calm))
        calm.hiccups.extend(hiccups)

    def prepare(self, store: Store, habit: Habit, is_exact: bool) -> Job:
        # Tokens grow across all locks, and a cancelled job keeps its lock.
        return Job(f"job{next(self._numbers)}", store.name, habit, is_exact, time.time())

    async def run(self, job: Job, store: Store, gate: str, address: Address, script: Script) -> None:
        async with Tap(address) as tap:
            hold = await self._start_hold(job, store.via(tap.port))
            try:
                async with asyncio.timeout(PATIENCE):
                    assert hold.stdout
                    port = urlsplit((await hold.stdout.readline()).decode().strip()).port
                code = b"1\n"
                if port:
                    writer = Writer(self.journal, store, Work.JOB, gate, ("127.0.0.1", port))
                    with closing(writer), suppress(_GivesUp):
                        await script(Running(job, writer))
                        code = b"0\n"
                async with asyncio.timeout(PATIENCE):
                    job.printed = (await hold.communicate(code if port else None))[1].decode(errors="replace")
            except TimeoutError:
                self.world.findings.append(Finding(Kind.STUCK, f"hold has hung for {PATIENCE} s: {job}"))
            finally:
                with suppress(ProcessLookupError):
                    hold.kill()
        job.code, job.seen, job.ended = hold.returncode, tap.seen, time.time()
        job.has_freed_lock = await _is_free(job.lock)
        self.journal.jobs.append(job)

    async def _start_hold(self, job: Job, url: str) -> Process:
        # A lock that is free after the job has not just run out.
        lock = ["--lock", "redis://{}:{}".format(*LOCKS), "--name", job.lock, "--ttl", f"{PATIENCE}s"]
        options = ["--strict", *(["--exact"] if job.is_exact else []), *lock, "--via", f"STORE={url}"]
        command = [self.world.program, "hold", *options, "--", *COMMAND]
        return await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)

    async def _work_at(self, store: Store, random: Random) -> None:
        while True:
            await asyncio.sleep(random.uniform(0, 3))
            job = self.prepare(store, random.choice([*Habit, Habit.IGNORES]), random.random() < 0.6)
            script = partial(_write_some, Random(random.random()))
            await self._run_through(job, store, random.choice(self.world.balancer.offered()), script)

    async def _succeed_at(self, store: Store, calm: Calm) -> None:
        """A busy machine can excuse a failure, so another job follows it."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            gate = await insist(partial(self._serving_gate, store))
            job = self.prepare(store, Habit.RETRIES, self._random.random() < 0.6)
            await self._run_through(job, store, gate, _write_twice)
            calm.jobs.append(job)
            if job.code == 0:
                return
            await asyncio.sleep(2)

    async def _serving_gate(self, store: Store) -> Host:
        gate, holder = self._random.choice(self.world.balancer.gates), self.journal.locks[store.steady].newest
        if self.world.active == "one" and holder:
            with closing(Line(self.journal, holder, gate)) as line:
                if (await line.send(TIMEOUT)).outcome is not Outcome.DONE:
                    raise Failure(f"{gate.name} stands by")
        return gate

    async def _run_through(self, job: Job, store: Store, gate: Host, script: Script) -> None:
        await self.run(job, store, gate.name, store.address_for(Work.JOB, gate), script)


async def _write_some(random: Random, running: Running) -> None:
    for _ in range(random.randint(2, 10)):
        await running.write(random.choice((None, hesitate)))
        if random.random() < 0.3:
            running.writer.close()
        await asyncio.sleep(random.uniform(0, 1))


async def _write_twice(running: Running) -> None:
    await running.write(hesitate)
    await running.write()


async def _is_free(lock: str) -> bool:
    with closing(PlainClient(*LOCKS, (), NO_TOKEN)) as client:
        await client.open()
        return await client.run(f"EXISTS {lock}") == "0"
