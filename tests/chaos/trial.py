"""One run, inside the sandbox: start, load and faults, recovery, and the verdict."""

import asyncio
import json
import os
import resource
import shutil
import sys
import time
import traceback
from contextlib import suppress

import checker
import faults
import report
import sandbox
from checker import Finding, Kind, Marks
from holders import Holders
from journal import Journal
from options import TARGET, Options
from process import Failure
from setting import FORGET_AFTER, LOGS, LONG_RUN, SETTLE_AFTER
from short_locks import ShortLocks
from world import World


class Trial:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.world = World(options)
        self.journal = Journal()
        self.holders = Holders(self.journal, self.world.stores, self.world.balancer, options.seed)
        self.everywhere = options.active == "all"

    async def run(self) -> bool:
        """True if the gate has kept its promises."""
        await self._start()
        await self._strain()
        findings = await self.holders.probe(self.holders.last(), self.everywhere)
        orders = await self.world.orders()
        for gate in self.world.gates:
            await self.world.revive(gate)
            findings += [Finding(Kind.CRASH, f"{gate.name}: {line}") for line in gate.panics()]
        findings += self.world.findings + checker.check(self.journal.requests, orders, SETTLE_AFTER, self._marks())
        if self.options.seconds >= LONG_RUN:
            counts = report.coverage(self.world, self.journal)
            findings += [Finding(Kind.UNTESTED, what) for what, count, is_needed in counts if is_needed and not count]
        print(report.summary(self.world, self.journal, findings))
        if findings or self.options.keep:
            report.note(self.journal, orders, findings)
            with suppress(Failure):
                (LOGS / "keys.log").write_text(await self.world.etcd.dump())
        return not report.violations(findings)

    async def hunt(self) -> bool:
        """The same holders and faults, for a gate with a mistake. True as soon as a write is late."""
        await self._start()
        begun, strain = time.monotonic(), asyncio.create_task(self._strain())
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

    def _marks(self) -> Marks:
        return Marks(FORGET_AFTER, self.journal.resets)

    async def _start(self) -> None:
        await self.world.start()
        for gate in self.world.gates:
            shutil.copy(gate.file, LOGS)
        probe = asyncio.create_task(self.holders.probe(self.holders.steady, self.everywhere))
        while not probe.done():
            if ended := [gate.name for gate in self.world.gates if gate.process.returncode is not None]:
                raise Failure(f"{ended[0]} has ended before the first fault: see its log")
            await asyncio.wait([probe], timeout=0.2)
        if stuck := probe.result():
            raise Failure(f"the gates don't serve even without faults: {stuck[0].text}")
        # The start is no pause.
        self.journal.locks.clear()

    async def _strain(self) -> None:
        over = asyncio.Event()
        asyncio.get_running_loop().call_later(self.options.seconds, over.set)
        async with asyncio.TaskGroup() as tasks:
            loads = [tasks.create_task(self.holders.work())]
            # A hunt reads all resources every few seconds, so their number must not grow.
            if not self.options.mistakes:
                loads.append(tasks.create_task(ShortLocks(self.world, self.journal, self.options.seed).work()))
            await faults.inflict(self.world, self.journal, self.options.seed, self.options.seconds, over)
            for load in loads:
                load.cancel()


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
