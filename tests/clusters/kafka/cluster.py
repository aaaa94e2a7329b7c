"""Three Kafka nodes. Each is a broker and a KRaft controller, and leads one partition of each new topic."""

import asyncio
import json
import signal
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

from kafka import elections, programs, replication
from network import Host
from process import Daemon, call, insist
from setting import DATA
from store import Store
from trial import expect

_PORTS = {"CLIENTS": 9092, "CONTROLLER": 9093, "REPLICATION": 9094}
_CLUSTER_ID = "ZmVuY2VnYXRlLWthZmthIQ"
_SETTINGS = """
process.roles=broker,controller
node.id={node}
log.dirs={folder}
listeners=CLIENTS://:{CLIENTS},CONTROLLER://:{CONTROLLER},REPLICATION://:{REPLICATION}
advertised.listeners=CLIENTS://{name}:{CLIENTS},CONTROLLER://{name}:{CONTROLLER},REPLICATION://{name}:{REPLICATION}
listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICATION:PLAINTEXT
controller.listener.names=CONTROLLER
inter.broker.listener.name=REPLICATION
controller.quorum.voters=1@kafka1:{CONTROLLER},2@kafka2:{CONTROLLER},3@kafka3:{CONTROLLER}
min.insync.replicas=2
auto.create.topics.enable=false
# Only a scene changes a leader, also on a busy machine.
auto.leader.rebalance.enable=false
broker.session.timeout.ms=30000
controller.quorum.fetch.timeout.ms=10000
controller.quorum.election.timeout.ms=3000
initial.broker.registration.timeout.ms=180000
# These save time and memory.
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
log.cleaner.dedupe.buffer.size=4000000
num.network.threads=1
num.io.threads=2
"""


class Cluster(Store):
    host_names = ("kafka1", "kafka2", "kafka3")
    clients = programs.CLIENTS
    scenes = (*replication.SCENES, *elections.SCENES)
    address = "kafka1:9092"
    catch = "*:9092"
    resource = "events"

    @staticmethod
    def install() -> None:
        programs.jars()
        programs.python_packages()

    async def start(self) -> None:
        self.nodes = dict(enumerate(self.hosts, 1))
        self._servers: dict[int, Daemon] = {}
        await asyncio.gather(*(self._start_node(node, host) for node, host in self.nodes.items()))
        admin = [*programs.python("admin.py"), *self.host_names]
        self._admin = await asyncio.create_subprocess_exec(*admin, stdin=PIPE, stdout=PIPE)
        self._admin_turn = asyncio.Lock()
        await self.prepare("first")
        # The first transaction and the first group make the brokers create their own topics.
        await insist(lambda: self._run_job("work", "first"))

    def gate_variables(self) -> dict[str, str]:
        return {"SETTLE_AFTER": "3s"}

    async def prepare(self, name: str) -> None:
        await self.ask("create", name, [self._replicas(leader) for leader in self.nodes])
        await self.wait_until_in_sync([name])

    async def change_leader(self, names: list[str]) -> None:
        async def leaders() -> set[int]:
            return {partition["leader_id"] for partition in await self.ask("partitions", names)}

        # A new controller would make the node wait for the end of its old session before it can return.
        node = max(self.nodes.keys() - {await self.ask("controller")})
        expect(node in await leaders(), f"node {node} leads no partition")
        async with self.stopped(node):
            expect(await leaders() == self.nodes.keys() - {node}, "the other nodes have not taken over")

    async def stored(self, name: str) -> list[str]:
        return (await self._run_job("read", name)).splitlines()

    def log_bytes(self, name: str) -> int:
        """The size of the topic's files on all nodes. It includes records that no reader sees yet."""
        return sum(file.stat().st_size for file in DATA.glob(f"kafka?/{name}-?/*.log"))

    def checkpointed_epoch(self, topic: str, node: int) -> int:
        """The last epoch of partition 0 in this node's files."""
        return int((DATA / f"kafka{node}/{topic}-0/leader-epoch-checkpoint").read_text().split()[-2])

    async def elect(self, topic: str, leader: int) -> None:
        """For partition 0."""
        await self.ask("elect", topic, self._replicas(leader))

    async def ask(self, *request: object) -> Any:
        """Calls a function of python/admin.py."""

        async def attempt() -> Any:
            async with self._admin_turn:
                self._admin.stdin.write(f"{json.dumps(request)}\n".encode())
                answer = json.loads(await self._admin.stdout.readline())
            expect("result" in answer, f"{request} has failed: {answer}")
            return answer["result"]

        return await insist(attempt)

    async def wait_until_in_sync(self, topics: list[str] | None = None) -> None:
        async def check() -> None:
            sizes = {len(partition["isr_nodes"]) for partition in await self.ask("partitions", topics)}
            expect(sizes == {len(self.nodes)}, "some replicas are not in sync")

        await insist(check)

    @asynccontextmanager
    async def stopped(self, node: int) -> AsyncIterator[None]:
        await self._servers[node].end(signal.SIGTERM)
        try:
            yield
        finally:
            await self._start_server(node)
            await self.wait_until_in_sync()

    @asynccontextmanager
    async def cut_off(self, nodes: Iterable[int], listener: str) -> AsyncIterator[None]:
        """These nodes can't reach this listener of the others."""
        hosts = [self.nodes[node] for node in nodes]
        steps = f"""add table ip cut
            add chain ip cut arriving {{ type filter hook input priority 0; }}
            add rule ip cut arriving iifname eth0 tcp sport {_PORTS[listener]} drop
        """
        await asyncio.gather(*(call(host.command("nft", "-f", "-"), steps) for host in hosts))
        try:
            yield
        finally:
            await asyncio.gather(*(call(host.command("nft", "delete table ip cut")) for host in hosts))

    async def _start_node(self, node: int, host: Host) -> None:
        file = DATA / f"{host.name}.properties"
        file.write_text(_SETTINGS.format(node=node, name=host.name, folder=DATA / host.name, **_PORTS))
        await call(programs.java("kafka.tools.StorageTool", "format", "--cluster-id", _CLUSTER_ID, "--config", str(file)))
        server = programs.java("kafka.Kafka", str(file))
        self._servers[node] = Daemon(host.name, host.command(*server))
        await self._start_server(node)

    async def _start_server(self, node: int) -> None:
        await self._servers[node].start()
        _, connection = await insist(lambda: asyncio.open_connection(self.nodes[node].address, _PORTS["CLIENTS"]))
        connection.close()

    async def _run_job(self, verb: str, name: str) -> str:
        return await call(["timeout", "100", "env", f"ADDRESS={self.address}", *programs.python("with_confluent.py"), verb, name])

    def _replicas(self, leader: int) -> list[int]:
        return [leader, *(node for node in self.nodes if node != leader)]
