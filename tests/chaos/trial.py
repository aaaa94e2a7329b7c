"""One run, inside the sandbox: the start, then faults and calm periods in turns, and the verdict."""

import asyncio
import json
import os
import resource
import shutil
import sys
import time
import traceback
from contextlib import suppress
from signal import SIGKILL, SIGTERM

import answers
import checker
import health
import pipelines
import report
import sandbox
import writers
from checker import Finding, Kind, Marks
from episodes import Episodes
from faults import log
from held_jobs import Jobs
from holders import Holders
from journal import Journal
from options import TARGET, Options
from process import Failure
from records import Calm, Order
from recovery import Probes
from schedule import Schedule
from setting import (
    FAULTY_PERIOD,
    FORGET_AFTER,
    FULL_RUN,
    KILL_GRACE,
    LOGS,
    LONG_RUN,
    RECOVERY_BOUND,
    SETTLE_AFTER,
)
from short_locks import ShortLocks
from supervisor import Supervisor
from world import World


class Trial:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.world = World(options)
        self.journal = Journal()
        self.supervisor = Supervisor(self.world)
        # A slow or absent server only hides the mistakes, because fewer writes get through.
        is_full = options.seconds >= FULL_RUN and not options.mistakes
        self.schedule = Schedule(self.world, self.journal, options.seed, is_full)
        self.probes = Probes(self.world, self.journal, options.seed)
        self.jobs = Jobs(self.world, self.journal)
        self.episodes = Episodes(self.world, self.journal, self.jobs)
        self.calms: list[Calm] = []

    async def run(self) -> bool:
        """True if the gate has kept its promises."""
        await self._start()
        await self.jobs.start()
        findings = []
        try:
            await self.episodes.play_missing(at_each_store=False)
            await (self._play_episodes() if self.options.only_episodes else self._alternate())
            await self.episodes.play_missing(at_each_store=self.options.seconds >= LONG_RUN)
        except* (Failure, OSError, EOFError) as failures:
            # The writes so far are still worth a check.
            traceback.print_exception(failures)
            findings.append(Finding(Kind.ABORTED, repr(failures.exceptions[0])))
        findings += [finding for calm in self.calms for finding in checker.long_waits(calm, RECOVERY_BOUND)]
        if not any(checker.has_verdict(calm, RECOVERY_BOUND) for calm in self.calms):
            findings.append(Finding(Kind.UNTESTED, "calm periods in which the machine was quick enough for a verdict"))
        orders = await self.world.orders()
        for gate in self.world.gates:
            async with gate.turn:
                await self.world.revive(gate)
            findings += [Finding(Kind.CRASH, f"{gate.name}: {line}") for line in gate.panics()]
        findings += checker.crashes(self.world.exits, self.supervisor.pauses, KILL_GRACE)
        findings += self.world.findings + self._check(orders)
        counts_of_answers = report.answers_tested(self.world, self.journal, self.calms)
        findings += answers.untested(counts_of_answers, at_each_store=self.options.seconds >= LONG_RUN)
        if self.options.seconds >= LONG_RUN and not self.options.only_episodes:
            counts = report.coverage(self.world, self.journal)
            findings += [Finding(Kind.UNTESTED, what) for what, count, is_needed in counts if is_needed and not count]
        print(report.summary(self.world, self.journal, self.calms, findings))
        if findings or self.options.keep:
            report.note(self.journal, orders, findings)
            with suppress(Failure):
                (LOGS / "keys.log").write_text(await self.world.etcd.dump())
        return not report.violations(findings)

    async def hunt(self) -> bool:
        """The holders and faults of a short run, for a gate with a mistake. True as soon as a write is late."""
        await self._start()
        begun = time.monotonic()
        strain = asyncio.create_task(self._strain(self.options.seconds, next(self.schedule.last_faults)))
        while not strain.done():
            await asyncio.wait([strain], timeout=3)
            orders = await self.world.orders()
            late = checker.late_writes(self.journal.requests, orders, SETTLE_AFTER, self._marks())
            for finding in report.violations(list(late)):
                print(f"found after {time.monotonic() - begun:.0f} s: {finding.text}")
                return True
        await strain
        print(f"not found in {self.options.seconds} s")
        report.note(self.journal, await self.world.orders(), [])
        return False

    def _check(self, orders: dict[str, Order]) -> list[Finding]:
        return [
            *checker.check(self.journal.requests, orders, SETTLE_AFTER, self._marks()),
            *answers.false_successes(self.journal.jobs, orders),
            *(finding for calm in self.calms for finding in answers.failed_jobs(calm, RECOVERY_BOUND)),
            *answers.late_after_changes(self.journal.handovers, orders),
            *answers.late_in_batches(self.journal.batches),
            *answers.undone_resets(self.journal.reset_races),
        ]

    def _marks(self) -> Marks:
        return Marks(FORGET_AFTER, self.journal.resets)

    async def _start(self) -> None:
        await self.world.start()
        self.supervisor.start()
        for gate in self.world.gates:
            shutil.copy(gate.file, LOGS)
        probe = asyncio.create_task(self.probes.start())
        while not probe.done():
            for gate in self.world.gates:
                if gate.process.returncode not in (None, -SIGKILL):
                    raise Failure(f"{gate.name} has ended before the first fault: see its log")
            await asyncio.wait([probe], timeout=0.2)
        if stuck := [recovery for recovery in probe.result() if not recovery.is_served]:
            raise Failure(f"the gates don't serve even without faults: {stuck[0]}")

    async def _alternate(self) -> None:
        end, left = time.monotonic() + self.options.seconds, float(self.options.seconds)
        while not self.calms or left > FAULTY_PERIOD / 4:
            last_fault = self.options.last_fault or next(self.schedule.last_faults)
            await self._strain(min(left, FAULTY_PERIOD), last_fault)
            await self._mend()
            await self._calm(last_fault)
            left = end - time.monotonic()

    async def _play_episodes(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            playing = tasks.create_task(self.episodes.work())
            await asyncio.sleep(self.options.seconds)
            playing.cancel()
        await self._calm("episodes")

    async def _calm(self, last_fault: str) -> None:
        self.calms.append(await self.probes.calm(last_fault))
        await self.jobs.calm(self.calms[-1])

    async def _strain(self, seconds: float, last_fault: str) -> None:
        # Each period has other holders.
        seed = self.options.seed + (len(self.calms) << 32)
        async with asyncio.TaskGroup() as tasks:
            loads = [tasks.create_task(Holders(self.journal, self.world.stores, self.world.balancer, seed).work())]
            # A hunt reads all resources every few seconds, so their number must not grow.
            if not self.options.mistakes:
                loads.append(tasks.create_task(ShortLocks(self.world, self.journal, seed).work()))
                loads.append(tasks.create_task(writers.work(self.world, self.journal, seed)))
                loads.append(tasks.create_task(self.jobs.work(seed)))
                if self.options.seconds >= FULL_RUN:
                    loads.append(tasks.create_task(self.episodes.work()))
                    loads.append(tasks.create_task(pipelines.work(self.world, self.journal, seed)))
            await self.schedule.inflict(seconds, last_fault)
            for load in loads:
                load.cancel()

    async def _mend(self) -> None:
        for gate in self.world.gates:
            async with gate.turn:
                await self.world.revive(gate)
                # The bound is for this build, also after what the last release has left.
                if gate.is_old:
                    log(f"{gate.name} is upgraded")
                    await self.world.stop(gate, SIGTERM)
                    await gate.start()
        await health.restore(self.world)
        log("all faults are mended")


async def main(options: Options) -> None:
    is_fine = False
    try:
        trial = Trial(options)
        is_fine = await (trial.hunt() if options.mistakes else trial.run())
    except Failure as failure:
        print(f"chaos: {failure}")
    finally:
        if mishap := sys.exception():
            traceback.print_exception(mishap)
        if options.keep or not is_fine:
            report.keep_logs(TARGET / "tmp/chaos", options.seed)
        sys.stdout.flush()
        # The kernel ends all servers with this process.
        os._exit(0 if is_fine else 1)


if __name__ == "__main__":
    given = Options(**json.loads(sys.argv[1]))
    sandbox.furnish()
    # Such variables would change the servers' settings, or send their requests to a proxy.
    for name in list(os.environ):
        if name.upper().startswith(("ETCD", "PG", "FENCEGATE_")) or name.upper().endswith("_PROXY"):
            del os.environ[name]
    os.environ["FENCEGATE_MISTAKE"] = "".join(given.mistakes)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    asyncio.run(main(given))
