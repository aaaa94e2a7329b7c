"""One client in one scene, with a gate and a lock of its own. Scenes are written with these steps."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Self

from install import ROOT
from job import Job
from network import SUBNET
from process import Daemon, Failure, call, insist
from setting import DATA, PATIENCE
from stage import Stage
from store import Client

GATE_PORT = 7002
# Seconds. No scene lasts until the first renewal.
LONG_TTL = 3600

Route = Enum("Route", ["DIRECT", "CAUGHT", "VIA"])


class Meeting:
    """Lets the trials of a scene share one event, such as a change of the leader."""

    def __init__(self, clients: list[Client]) -> None:
        self.names: list[str] = []
        self._absent = {client.name for client in clients}
        self._complete = asyncio.Event()
        self._action: asyncio.Future | None = None

    def stop_waiting_for(self, client: Client) -> None:
        self._absent.discard(client.name)
        if not self._absent:
            self._complete.set()

    async def attend(self, client: Client, action: Callable[[list[str]], Awaitable[None]]) -> None:
        self.stop_waiting_for(client)
        await self._complete.wait()
        self._action = self._action or asyncio.ensure_future(action(self.names))
        await self._action


class Trial:
    def __init__(self, stage: Stage, client: Client, scene: str, meeting: Meeting) -> None:
        self.stage = stage
        self.store = stage.store
        self.client = client
        self.hosts = stage.hosts[client.name]
        self.label = f"{scene}-{client.name}".lower().replace("_", "-")
        self.gate: Daemon | None = None
        self._meeting = meeting
        self._jobs: list[Job] = []
        self._gates_started = 0
        self._direct_before = 0

    async def __aenter__(self) -> Self:
        self._direct_before = await self.stage.direct_connections(self.client)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._meeting.stop_waiting_for(self.client)
        for job in self._jobs:
            job.kill()
        await self._end_gate()

    @property
    def address(self) -> str:
        return self.client.address or self.store.address

    def example(self) -> str:
        return (ROOT / f"config/{self.stage.name}.yaml").read_text()

    async def start_gate(self, config: str = "", **variables: str) -> None:
        """With the store's example, unless `config` has another text. It replaces an earlier gate and its marks."""
        await self._end_gate()
        self._gates_started += 1
        folder = DATA / f"{self.label}-gate{self._gates_started}"
        folder.mkdir()
        (folder / "gate.yaml").write_text(config or self.example())
        host, cidr = self.hosts.gate, f"{SUBNET}.0/24"
        usual = {"GATE_BIND": f"{host.address}:{GATE_PORT}", "NODES_CIDR": cidr, "JOBS_CIDR": cidr}
        settings = [f"{key}={value}" for key, value in (usual | self.store.gate_variables() | variables).items()]
        serve = [os.environ["FENCEGATE_BIN"], "serve", "-c", "gate.yaml"]
        await self.serve(folder.name, "env", "-C", str(folder), *settings, *serve)

    async def serve(self, name: str, *command: str) -> None:
        """Runs a gate with this command, and returns when it listens."""
        self.gate = Daemon(name, self.hosts.gate.command(*command))
        await self.gate.start()
        await insist(self._check_gate_listens_or_has_ended)
        expect(self.gate.process.returncode is None, f"the gate has ended: {self.gate.log.read_text()}")

    async def new_name(self, suffix: str = "data") -> str:
        """A new topic, file, collection or index."""
        name = f"{self.label}-{suffix}"
        await self.store.prepare(name)
        self._meeting.names.append(name)
        return name

    async def start(
        self,
        verb: str,
        name: str,
        route: Route = Route.CAUGHT,
        *,
        ttl: int = LONG_TTL,
        successor: bool = False,
        claim: bool = False,
        **variables: str,
    ) -> Job:
        """Starts the client's job. A direct job runs on the bridge, without a lock."""
        hold = []
        if route != Route.DIRECT:
            gate = f"tcp://{self.hosts.gate.address}:{GATE_PORT}/{self.store.resource}"
            way = ["--catch", f"{self.store.catch}={gate}", "--direct=none"] if route == Route.CAUGHT else ["--via", f"ADDRESS={gate}"]
            if claim or (self.client.needs_claim and route == Route.CAUGHT):
                way += ["--claim", gate]
            lock = ["--lock", f"etcd://{self.stage.etcd.address}:2379/{self.label}", "--ttl", f"{ttl}s", "--grace", "2s"]
            host = self.hosts.successor if successor else self.hosts.holder
            hold = host.command(os.environ["FENCEGATE_BIN"], "hold", "--strict", *lock, *way, "--")
        job = Job(f"{self.label}-{len(self._jobs) + 1}-{verb}-{route.name.lower()}")
        environment = {"ADDRESS": self.address, **self.client.variables, **variables}
        await job.start(hold, [*self.client.command(), verb, name], environment)
        self._jobs.append(job)
        return job

    async def successor_reads(self, name: str, route: Route = Route.CAUGHT) -> list[str]:
        """Waits for the lock, and returns the sorted records."""
        job = await self.start("read", name, route, successor=True)
        return sorted(await job.result())

    async def successor_waits(self, name: str, *, claim: bool = False) -> Job:
        """Starts a successor's read, and checks that the gate holds it back for some seconds."""
        job = await self.start("read", name, successor=True, claim=claim)
        sockets = self.hosts.gate.command("ss", "-Htn", f"dst {self.hosts.successor.address}")
        async with asyncio.timeout(PATIENCE):
            while job.process.returncode is None and not await call(sockets):
                await asyncio.sleep(0.3)
        await asyncio.sleep(5)
        if job.printed() or job.process.returncode is not None:
            raise job.failure("has not waited for the old holder's write")
        return job

    async def stored(self, name: str) -> list[str]:
        return sorted(await self.store.stored(name))

    async def revoke_lease(self) -> None:
        await self.stage.revoke(self.label)

    async def together(self, action: Callable[[list[str]], Awaitable[None]]) -> None:
        """Waits for the other clients. Then the action runs once, with the names of all. At most once in a scene."""
        await self._meeting.attend(self.client, action)

    async def direct_connections(self) -> int:
        """Those of this trial's jobs under hold."""
        return await self.stage.direct_connections(self.client) - self._direct_before

    async def expect_no_direct_connection(self) -> None:
        count = await self.direct_connections()
        expect(count == 0, f"the store has seen {count} direct connections")

    async def _check_gate_listens_or_has_ended(self) -> None:
        if self.gate.process.returncode is None:
            listeners = await call(self.hosts.gate.command("ss", "-Hltn", f"sport = {GATE_PORT}"))
            expect(bool(listeners), "the gate doesn't listen")

    async def _end_gate(self) -> None:
        if self.gate:
            await self.gate.end(signal.SIGKILL)


def expect(claim: bool, otherwise: str) -> None:
    if not claim:
        raise Failure(otherwise)
