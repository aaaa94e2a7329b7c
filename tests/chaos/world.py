"""All servers of a run."""

import asyncio
from collections import Counter

from balancer import Balancer
from checker import Finding, Kind
from etcd import Etcd
from gates import Gate
from network import Network
from options import Options
from process import call
from records import Order
from stores import KINDS


class World:
    def __init__(self, options: Options) -> None:
        self.program = options.program
        self.old = options.old
        self.active = options.active
        self.network = Network()
        self.etcd = Etcd(self.network)
        programs = [[self.program] for _ in range(3)]
        if self.old:
            # This gate is upgraded and rolled back in turns, so the run also has times with new gates only.
            programs[options.seed % 3].insert(0, self.old)
        self.gates = [Gate(self.network.add(f"gate{number}"), own) for number, own in enumerate(programs, 1)]
        self.balancer = Balancer([gate.host for gate in self.gates])
        self.stores = [KINDS[name](self.network.add(name)) for name in options.stores]
        self.faults: Counter[str] = Counter()
        self.findings: list[Finding] = []

    async def start(self) -> None:
        for gate in self.gates:
            gate.configure(self.etcd, self.stores, self.active)
        await call([self.program, "check", "-c", str(self.gates[0].file)])
        await self.network.build()
        await asyncio.gather(self.etcd.start(), *(store.start() for store in self.stores))
        await asyncio.gather(*(gate.start() for gate in self.gates))

    async def revive(self, gate: Gate) -> None:
        """Notes it if the gate has ended although no fault has ended it, and starts it again."""
        if gate.process.returncode is not None:
            self.findings.append(Finding(Kind.CRASH, f"{gate.name} has ended with the code {gate.process.returncode}"))
            await gate.start()

    async def orders(self) -> dict[str, Order]:
        return {store.name: await store.order() for store in self.stores}
