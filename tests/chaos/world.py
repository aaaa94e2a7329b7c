"""All servers of a run."""

import asyncio
from collections import Counter
from signal import Signals

from balancer import Balancer
from checker import Finding, Kind
from etcd import Etcd
from gates import Gate
from network import Network
from options import Options
from process import Daemon, call, insist
from records import Exit, Order
from setting import PATIENCE
from stores import KINDS
from variants import Variants


class World:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.program = options.program
        self.old = options.old
        self.active = options.active
        self.network = Network()
        self.etcd = Etcd(self.network, options.logins)
        olds = [self.old if index == options.seed % 3 else None for index in range(3)]
        self.gates = [Gate(self.network.add(f"gate{at + 1}"), self.program, olds[at]) for at in range(3)]
        self.balancer = Balancer([gate.host for gate in self.gates])
        self.stores = [KINDS[name](self.network.add(name)) for name in options.stores]
        self.faults: Counter[str] = Counter()
        self.findings: list[Finding] = []
        # The ends of gates that no fault has caused.
        self.exits: list[Exit] = []
        self.repairing = asyncio.Lock()

    async def start(self) -> None:
        for gate in self.gates:
            gate.configure(self.etcd, Variants(self.stores, gate.host, self.options), self.active)
        await call([self.program, "check", "-c", str(self.gates[0].file)])
        await self.network.build()
        await self.network.name_hosts()
        await asyncio.gather(self.etcd.start(), *(store.start() for store in self.stores))
        await asyncio.gather(*(gate.start() for gate in self.gates))

    async def revive(self, gate: Gate) -> None:
        """Notes it if the gate has ended although no fault has ended it, and starts it again. It needs the gate's turn."""
        if gate.process.returncode is not None:
            self.exits.append(await gate.exit)
            await gate.start()

    async def stop(self, gate: Gate, signal: Signals) -> None:
        if not await gate.end(signal):
            self.findings.append(Finding(Kind.STUCK, f"{gate.name} has not stopped within {PATIENCE} s"))

    def servers(self) -> list[Daemon]:
        """All that the gates need."""
        of_etcd = [daemon for member in self.etcd.members for daemon in (member, member.relay)]
        return of_etcd + [daemon for store in self.stores for daemon in (store.server, store.relay)]

    async def orders(self) -> dict[str, Order]:
        return {store.name: await insist(store.order) for store in self.stores}
