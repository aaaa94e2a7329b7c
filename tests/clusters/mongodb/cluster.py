"""A MongoDB replica set of three. Three of the clients use TLS, and check each node's name."""

import asyncio
import importlib
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import install
from network import Host
from process import Daemon, Failure, call, insist
from scenes import expect_same
from setting import DATA
from store import Client, Scene, Store
from trial import Trial

HERE = Path(__file__).parent
PYTHON = ("mongodb-python", HERE / "requirements.txt")
AUTHORITY = DATA / "authority.pem"
PLAIN = {"OPTIONS": "replicaSet=shop"}
TLS = {"OPTIONS": f"replicaSet=shop&tls=true&tlsCAFile={AUTHORITY}"}


async def running(trial: Trial) -> str:
    """mongod keeps a half-closed connection open while its write runs. So the successor waits, and sees the write."""
    await trial.start_gate(SETTLE_AFTER="30s")
    name = await trial.new_name()
    job = await trial.start("write", name)
    await job.write(5)
    point = "hangDuringBatchInsert"
    before = await trial.store.admin("configureFailPoint", point, mode="alwaysOn", data={"nss": f"shop.{name}"})
    try:
        job.feed(1)
        await trial.store.admin("waitForFailPoint", point, timesEntered=before["count"] + 1, maxTimeMS=60_000)
        job.kill()
        await trial.revoke_lease()
        successor = await trial.successor_waits(name)
    finally:
        await trial.store.admin("configureFailPoint", point, mode="off")
    expect_same(job.fed, sorted(await successor.result()), "the successor has not seen the old write")
    return "the successor has waited for the old write"


class Cluster(Store):
    host_names = ("mongo1", "mongo2", "mongo3")
    clients = (
        Client("pymongo", lambda: install.python_job(*PYTHON, HERE / "job.py"), TLS),
        Client("node", lambda: install.node_job("mongodb-node", HERE / "job.cjs"), TLS),
        Client("java", lambda: install.java_job("mongodb-java", HERE / "pom.xml", HERE / "Job.java"), PLAIN),
        Client("go", lambda: install.go_job("mongodb-go", HERE / "go"), TLS),
    )
    scenes = (Scene("running", running, ["pymongo"]),)
    address = "mongo1:27017"
    catch = "*:27017"
    resource = "mongodb"

    @staticmethod
    def install() -> tuple[Path, Path]:
        return install.conda("mongodb", "mongodb=8.3.7") / "bin/mongod", install.pip(*PYTHON)

    async def start(self) -> None:
        mongod, packages = self.install()
        await _certify("authority")
        self._nodes = {host.name: await _start_node(mongod, host) for host in self.hosts}
        sys.path.append(str(packages))
        self._pymongo = importlib.import_module("pymongo")
        members = [{"_id": number, "host": name} for number, name in enumerate(self.host_names)]
        with self._pymongo.MongoClient("mongo3", directConnection=True) as node:
            config = {"_id": "shop", "members": members}
            await insist(lambda: self._ask(lambda: node.admin.command("replSetInitiate", config)))
        self._client = self._pymongo.MongoClient(list(self.host_names), replicaSet="shop", w=3)
        await insist(lambda: self._ask(lambda: self._client.shop.ready.insert_one({})))

    def gate_variables(self) -> dict[str, str]:
        return {"SETTLE_AFTER": "5s"}

    async def change_leader(self, names: list[str]) -> None:
        """Kills the primary."""
        primary = (await self.admin("hello"))["primary"].partition(":")[0]
        await self._nodes.pop(primary).end(signal.SIGKILL)
        self.address = f"{min(self._nodes)}:27017"
        await insist(lambda: self.admin("ping"))

    async def stored(self, name: str) -> list[str]:
        return await self._ask(lambda: [document["record"] for document in self._client.shop[name].find()])

    async def admin(self, *command: Any, **options: Any) -> dict[str, Any]:
        """Runs a command on the primary."""
        return await self._ask(lambda: self._client.admin.command(*command, **options))

    async def _ask(self, question: Callable[[], Any]) -> Any:
        try:
            return await asyncio.to_thread(question)
        except self._pymongo.errors.PyMongoError as error:
            raise Failure(f"MongoDB: {error}") from error


async def _start_node(mongod: Path, host: Host) -> Daemon:
    (DATA / host.name).mkdir()
    # 127.0.0.1 is for the local port of --via.
    extensions = ["-addext", f"subjectAltName=DNS:{host.name},IP:127.0.0.1", "-addext", "basicConstraints=CA:false"]
    await _certify(host.name, "-CA", str(AUTHORITY), "-CAkey", "authority.key", *extensions)
    both = DATA / f"{host.name}.both"
    both.write_text(both.with_suffix(".pem").read_text() + both.with_suffix(".key").read_text())
    options = f"""--replSet=shop --dbpath={host.name} --bind_ip={host.name} --nounixsocket --oplogSize=50
        --wiredTigerCacheSizeGB=0.25 --setParameter=diagnosticDataCollectionEnabled=false --setParameter=enableTestCommands=1
        --tlsMode=allowTLS --tlsCertificateKeyFile={both} --tlsCAFile={AUTHORITY} --tlsAllowConnectionsWithoutCertificates"""
    node = Daemon(host.name, host.command(str(mongod), *options.split()))
    await node.start()
    return node


async def _certify(name: str, *options: str) -> None:
    request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=shop/CN={name}"
    await call([*request.split(), "-keyout", f"{name}.key", "-out", f"{name}.pem", *options])
