"""HDFS with two NameNodes, and three workers that each have a JournalNode and a DataNode. A record is a line of a file.

The jobs have one more verb. `stream` appends its whole input with one open stream or one WebHDFS request. It prints
each line that it has given to the library.
"""

import json
from pathlib import Path

import install
from hdfs import election, faults
from network import Host
from process import Daemon, call, insist
from setting import DATA
from store import Client, Store
from trial import expect

HERE = Path(__file__).parent
RPC = {"variables": {"SECOND_ADDRESS": "name2:8020"}}
WEB = {"variables": {"SECOND_ADDRESS": "name2:9870"}, "address": "name1:9870"}


class Cluster(Store):
    host_names = ("name1", "name2", "worker1", "worker2", "worker3")
    clients = (
        Client("java", lambda: install.java_job("hdfs-java", HERE / "java/pom.xml", HERE / "java/Job.java"), **RPC),
        Client("go", lambda: install.go_job("hdfs-go", HERE / "go"), **RPC),
        Client("python", lambda: install.python_job("hdfs-python", HERE / "python/requirements.txt", HERE / "python/job.py"), **WEB),
        Client("node", lambda: install.node_job("hdfs-node", HERE / "node/job.cjs"), **WEB),
    )
    # The election comes last, because it ends nodes for good.
    scenes = (*faults.SCENES, election.SCENE)
    address = "name1:8020"
    catch = "*:8020,*:9870,*:9866,*:9867,*:9864"
    resource = "hdfs"

    @staticmethod
    def install() -> str:
        """Returns the class path."""
        jars = f"{install.maven('hdfs-server', HERE / 'server/pom.xml')}/*"
        return f"{HERE / 'server'}:{install.javac('hdfs-server-Node', jars, HERE / 'server/Node.java')}:{jars}"

    async def start(self) -> None:
        self.active, self.standby, *self.workers = self.hosts
        self.daemons: dict[Host, Daemon] = {}
        await self._start_nodes(self.workers, 8485)
        await self._start_nodes([self.active], 8020)
        await self.order(self.active, "active")
        await self._start_nodes([self.standby], 8020)
        await insist(self._check_datanodes)
        await self.webhdfs("PUT", "/tmp", "MKDIRS&permission=1777")
        # WebHDFS starts with its first request, which takes seconds.
        await self.http(self.standby, "/webhdfs/v1/?op=GETHOMEDIRECTORY")

    def gate_variables(self) -> dict[str, str]:
        return {"SETTLE_AFTER": "5s"}

    async def prepare(self, name: str) -> None:
        await self.webhdfs("PUT", f"/jobs/{name}", "CREATE")

    async def change_leader(self, names: list[str]) -> None:
        await self.order(self.active, "standby")
        await self.promote_standby()

    async def stored(self, name: str) -> list[str]:
        return (await self.webhdfs("GET", f"/jobs/{name}", "OPEN")).splitlines()

    async def promote_standby(self) -> None:
        await self.order(self.standby, "active")
        self.active, self.standby = self.standby, self.active

    async def order(self, namenode: Host, order: str) -> None:
        """Node.java lists the orders."""
        daemon, done = self.daemons[namenode], f"order done: {order}"
        before = daemon.log.read_text().count(done)
        daemon.process.stdin.write(f"{order}\n".encode())

        async def check() -> None:
            expect(daemon.log.read_text().count(done) > before, f"{namenode.name} has not carried out the order {order}")

        await insist(check)

    async def webhdfs(self, method: str, path: str, operation: str) -> str:
        return await self.http(self.active, f"/webhdfs/v1{path}?user.name=root&op={operation}", method)

    @staticmethod
    async def http(namenode: Host, target: str, method: str = "GET") -> str:
        return await call(["curl", "-sSfL", "-m", "120", "-X", method, f"http://{namenode.name}:9870{target}"])

    @staticmethod
    def on(host: Host, *words: str) -> list[str]:
        """As `Host.command`, and the program sees that host's name as its own."""
        return host.command("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host.name, *words)

    async def _start_nodes(self, hosts: list[Host], port: int) -> None:
        for host in hosts:
            (DATA / host.name).mkdir()
            java = ["java", *install.JVM_OPTIONS, "-Xmx384m", "--add-opens=java.base/java.lang=ALL-UNNAMED"]
            java += [f"-Djava.io.tmpdir={DATA / host.name}", "-cp", self.install()]
            self.daemons[host] = Daemon(host.name, self.on(host, *java, "Node", host.name))
            await self.daemons[host].start()

        async def check() -> None:
            for host in hosts:
                log = self.daemons[host].log.read_text()
                expect(f"IPC Server listener on {port}: starting" in log, f"{host.name} has not started\n{log[-1500:]}")

        await insist(check)

    async def _check_datanodes(self) -> None:
        for namenode in (self.active, self.standby):
            state = json.loads(await self.http(namenode, "/jmx?qry=Hadoop:service=NameNode,name=NameNodeInfo"))
            nodes = json.loads(state["beans"][0]["LiveNodes"]).values()
            expect(sum(node["capacity"] > 0 for node in nodes) == len(self.workers), f"{namenode.name} lacks a DataNode")
