"""What the scenes of one store share: the hosts and their names, etcd, and the nodes' counters of direct connections."""

import json
import socket
from dataclasses import dataclass

from network import SUBNET, Host, Network
from process import Daemon, Failure, call, insist
from setting import DATA
from store import Client, Store


@dataclass(frozen=True)
class Hosts:
    """Each client has its own, so that clients can play side by side."""

    gate: Host
    holder: Host
    successor: Host


class Stage:
    def __init__(self, name: str, kind: type[Store], clients: list[Client]) -> None:
        self.name = name
        self.network = Network()
        self.store = kind(self.network)
        self.etcd = self.network.add("etcd")
        self.hosts = {
            client.name: Hosts(*(self.network.add(f"{role}{number}") for role in ("gate", "holder", "successor")))
            for number, client in enumerate(clients)
        }

    async def start(self) -> None:
        await self.network.build()
        await self._name_hosts()
        await self._count_connections()
        url = f"http://{self.etcd.address}:2379"
        await Daemon("etcd", self.etcd.command("etcd", "--listen-client-urls", url, "--advertise-client-urls", url)).start()
        await self.store.start()
        await insist(lambda: self._etcdctl("get", "nothing"))

    async def direct_connections(self, client: Client) -> int:
        """How many SYN packets the nodes have got from the hosts of this client's jobs."""
        total = 0
        for node in self.store.hosts:
            listing = await call(node.command("nft", "-j", "list", "counter", "ip", "direct", f"of-{client.name}"))
            total += json.loads(listing)["nftables"][-1]["counter"]["packets"]
        return total

    async def revoke(self, lock: str) -> None:
        keys = json.loads(await self._etcdctl("get", "--prefix", f"{lock}/", "--write-out=json")).get("kvs", [])
        if len(keys) != 1:
            raise Failure(f"the lock {lock} has {len(keys)} keys, not one")
        await self._etcdctl("lease", "revoke", f"{keys[0]['lease']:x}")

    async def _etcdctl(self, *words: str) -> str:
        return await call(["etcdctl", f"--endpoints={self.etcd.address}:2379", "--command-timeout=30s", *words])

    async def _name_hosts(self) -> None:
        lines = [f"127.0.0.1 localhost {socket.gethostname()}", f"{SUBNET}.1 bridge"]
        lines += [f"{host.address} {host.name}" for host in self.network.hosts]
        (DATA / "hosts").write_text("\n".join(lines) + "\n")
        await call(["mount", "--bind", str(DATA / "hosts"), "/etc/hosts"])

    async def _count_connections(self) -> None:
        steps = ["add table ip direct", "add chain ip direct arriving { type filter hook input priority -1; }"]
        for client, hosts in self.hosts.items():
            senders = f"{{ {hosts.holder.address}, {hosts.successor.address} }}"
            steps.append(f"add counter ip direct of-{client}")
            steps.append(f"add rule ip direct arriving ip saddr {senders} tcp flags syn counter name of-{client}")
        for node in self.store.hosts:
            await call(node.command("nft", "-f", "-"), "\n".join(steps) + "\n")
