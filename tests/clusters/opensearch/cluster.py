"""An OpenSearch cluster of three nodes. All clients find the nodes by sniffing.

Each node has its own address for clients. But they share a host, and talk to each other over its loopback device.
Otherwise OpenSearch would insist on the kernel limits of a production machine.
"""

import asyncio
import json
import os
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import install
from network import SUBNET
from process import Daemon, Failure, call, insist
from sandbox import NOT_AS_ROOT
from scenes import expect_same
from setting import DATA, PATIENCE
from store import Client, Scene, Store
from trial import GATE_PORT, Trial, expect

HERE = Path(__file__).parent
NODES = {f"search{number}": f"{SUBNET}.{200 + number}" for number in (1, 2, 3)}


async def waiting(trial: Trial) -> str:
    """A write waits for its shards when its connection closes. With the example, the successor waits for it."""
    await trial.start_gate(SETTLE_AFTER="20s")
    name = await trial.new_name()
    async with _waiting_write(trial, name) as records:
        successor = await trial.successor_waits(name, claim=True)
    expect_same(records, sorted(await successor.result()), "the successor has not seen the old write")
    return "the successor has waited for the old write"


async def settled(trial: Trial) -> str:
    """As `waiting`, but the gate takes the close for the end of the write. The write must land late."""
    await trial.start_gate(trial.example().replace("after_close: in_doubt", "after_close: settled"), SETTLE_AFTER="90s")
    name = await trial.new_name()
    async with _waiting_write(trial, name) as records:
        expect_same(records[:-1], await trial.successor_reads(name), "the write has not waited")
    await insist(lambda: trial.store.expect_writes(False))
    expect_same(records, await trial.stored(name), "the write has not landed late")
    return "the damage: 1 late record"


async def init(trial: Trial) -> str:
    """With the file of `init`, a new holder's write by /_bulk shuts the old holder out of the index's own path."""
    name, file, program = await trial.new_name(), DATA / f"{trial.label}.yaml", os.environ["FENCEGATE_BIN"]
    words = f"init --name nightly -o {file} http://{trial.address}"
    await call(trial.hosts.gate.command(program, *words.split()))
    await trial.start_gate(file.read_text().replace(":8080", f":{GATE_PORT}"))

    async def post(token: int, path: str, *lines: Any) -> str:
        hold = f"hold --strict --lock 'exec:echo {token}' --lock-name nightly --via URL=http://127.0.0.1:{GATE_PORT}"
        script = f""""$0" {hold} -- sh -c 'curl -fs --json @- $URL/{path}' 2>&1; echo " exit code $?" """
        return await call(trial.hosts.gate.command("sh", "-c", script, program), "".join(f"{json.dumps(line)}\n" for line in lines))

    early = await post(33, f"{name}/_doc/in%2Ftime", {})
    new = await post(34, "_bulk", {"index": {"_index": name, "_id": "1"}}, {"by": "new"})
    late = await post(33, f"{name}/_doc/1", {"by": "old"})
    stored = await trial.store.ask("GET", f"{name}/_doc/1")
    expect(stored["_source"] == {"by": "new"} and "stale-token" in late, f"the late write was not refused: {late}")
    expect("exit code 0" in early and "exit code 0" in new, f"a holder has failed: {early} {new}")
    return "1 record kept out"


@asynccontextmanager
async def _waiting_write(trial: Trial, name: str) -> AsyncIterator[list[str]]:
    """A holder loses its lock while its last record waits for a replica that has no node."""
    job = await trial.start("write", name)
    await job.write(5)
    await trial.store.ask("PUT", f"{name}/_settings", {"number_of_replicas": 3, "write.wait_for_active_shards": "all"})
    job.feed(1)
    await insist(lambda: trial.store.expect_writes(True))
    job.signal_hold(signal.SIGSTOP)
    job.signal_job(signal.SIGSTOP)
    await trial.revoke_lease()
    yield job.fed
    await trial.store.ask("PUT", f"{name}/_settings", {"number_of_replicas": 1})


class Cluster(Store):
    host_names = ("search",)
    clients = (
        Client("opensearch-py", lambda: install.python_job("opensearch-python", HERE / "requirements.txt", HERE / "job.py")),
        Client("node", lambda: install.node_job("opensearch-node", HERE / "job.cjs")),
        Client("java", lambda: install.java_job("opensearch-java", HERE / "pom.xml", HERE / "Job.java"), needs_claim=True),
        Client("go", lambda: install.go_job("opensearch-go", HERE / "go")),
    )
    scenes = tuple(Scene(play.__name__, play, ["opensearch-py"]) for play in (waiting, settled, init))
    address = f"{NODES['search1']}:9200"
    catch = "*:9200"
    resource = "opensearch"

    @staticmethod
    def install() -> Path:
        return install.conda("opensearch", "opensearch=3.5.0", "openjdk=21")

    async def start(self) -> None:
        self._nodes = {name: await self._start_node(name) for name in NODES}
        # On a busy machine, three JVMs need minutes.
        async with asyncio.timeout(5 * PATIENCE):
            for node in self._nodes.values():
                while "] started" not in (log := node.log.read_text()):
                    expect(node.process.returncode is None, f"{node.name} has ended: {log[-1500:]}")
                    await asyncio.sleep(1)
        await insist(lambda: self.ask("GET", "_cluster/health?wait_for_nodes=3"))

    def gate_variables(self) -> dict[str, str]:
        return {"SETTLE_AFTER": "3s"}

    async def prepare(self, name: str) -> None:
        settings = {"number_of_shards": 1, "number_of_replicas": 1, "unassigned.node_left.delayed_timeout": "1h"}
        await self.ask("PUT", f"{name}?wait_for_active_shards=all&timeout=100s", {"settings": settings})

    async def change_leader(self, names: list[str]) -> None:
        """Kills the cluster manager, which also has shards."""
        manager = (await self.ask("GET", "_cat/cluster_manager?format=json"))[0]["node"]
        await self._nodes.pop(manager).end(signal.SIGKILL)
        self.address = f"{NODES[min(self._nodes)]}:9200"
        await insist(lambda: self.ask("GET", "_cluster/health?wait_for_nodes=2&wait_for_status=yellow"))

    async def stored(self, name: str) -> list[str]:
        await self.ask("POST", f"{name}/_refresh")
        return [hit["_id"] for hit in (await self.ask("GET", f"{name}/_search?size=10000"))["hits"]["hits"]]

    async def expect_writes(self, are_running: bool) -> None:
        nodes = (await self.ask("GET", "_tasks?actions=indices:data/write/*"))["nodes"]
        expect(bool(nodes) == are_running, f"the running writes are {nodes}")

    async def ask(self, method: str, path: str, body: Any = None) -> Any:
        content = body and json.dumps(body).encode()
        request = Request(f"http://{self.address}/{path}", content, {"Content-Type": "application/json"}, method=method)
        try:
            return await asyncio.to_thread(lambda: json.load(urlopen(request, timeout=PATIENCE)))
        except HTTPError as error:
            raise Failure(f"OpenSearch: {method} /{path}: {error.read().decode()}") from error

    async def _start_node(self, name: str) -> Daemon:
        """For a short start: with only the module for HTTP, and without the start script and the security agent."""
        host, prefix, home = self.hosts[0], self.install(), DATA / name
        await call(host.command("ip", "address", "add", f"{NODES[name]}/24", "dev", "eth0"))
        package = prefix / "libexec/opensearch"
        for part in ("config", "modules/transport-netty4"):
            shutil.copytree(package / part, home / part)
        for folder in ("plugins", "logs", "tmp", "bin", "lib"):
            (home / folder).mkdir()
        settings = {
            "node.name": name,
            "http.host": NODES[name],
            "transport.host": "127.0.0.1",
            "discovery.seed_hosts": [f"127.0.0.1:{port}" for port in (9300, 9301, 9302)],
            "cluster.initial_cluster_manager_nodes": list(NODES),
            "cluster.routing.allocation.disk.threshold_enabled": False,
        }
        (home / "config/opensearch.yml").write_text(json.dumps(settings))
        options = f"""-Xms512m -Xmx512m -Dopensearch.path.home={home} -Dopensearch.path.conf={home}/config
            -Dopensearch.distribution.type=tar -Djava.io.tmpdir={home}/tmp -Dlog4j2.disable.jmx=true""".split()
        options += ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote", "-cp", f"{package}/lib/*"]
        options += [f"-Xbootclasspath/a:{jar}" for jar in package.glob("agent/*bootstrap*.jar")]
        java = [str(prefix / "bin/java"), *install.JVM_OPTIONS, *options, "org.opensearch.bootstrap.OpenSearch"]
        node = Daemon(name, host.command(*NOT_AS_ROOT, *java))
        await node.start()
        return node
