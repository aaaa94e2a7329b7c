"""The three members of etcd, and what an operator can do to them."""

import asyncio
import base64
import json
import re
import sys
from contextlib import closing, suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Any

from network import Host, Network
from process import Daemon, Failure, call, insist
from setting import EPISODES_PREFIX, ETCD_PASSWORD, ETCD_USER, PREFIX

PROGRAMS = ["etcd", "etcdctl"]
QUOTA = 16 << 20
BALLAST = "x" * (1 << 20)
# Gates connect to the relay. The member's own port is for the relay and the operator.
PORT = 2379
RELAY_PORT = 2479
ROOT_LOGIN = "root:operator"


class Member(Daemon):
    """Its relay ends and freezes with it, so a gate sees what it would see without one."""

    def __init__(self, host: Host, cluster: list[Host]) -> None:
        self.host = host
        self.url = f"http://{host.address}:{PORT}"
        self.relay_url = f"http://{host.address}:{RELAY_PORT}"
        relay = [str(Path(__file__).with_name("etcd_relay.py")), str(RELAY_PORT), str(PORT)]
        self.relay = Daemon(f"{host.name}-relay", host.command(sys.executable, "-B", *relay))
        self._delays: dict[Host, float] = {}
        options = {
            "name": host.name,
            "listen-client-urls": f"http://0.0.0.0:{PORT}",
            "advertise-client-urls": self.url,
            "listen-peer-urls": _peer_url(host),
            "initial-advertise-peer-urls": _peer_url(host),
            "initial-cluster": ",".join(f"{peer.name}={_peer_url(peer)}" for peer in cluster),
            "quota-backend-bytes": QUOTA,
            # A member that was away for long then gets a snapshot, and the log stays small.
            "snapshot-count": 5000,
            "logger": "zap",
            # The cheapest. The relay makes logins slow, without using the CPU.
            "bcrypt-cost": 4,
        }
        super().__init__(host.name, host.command("etcd", *(f"--{key}={value}" for key, value in options.items())))

    async def start(self) -> None:
        await super().start()
        # After a crash of the member, its relay is still there.
        if hasattr(self.relay, "process"):
            await self.relay.end(SIGKILL)
        await self.relay.start()
        for gate, seconds in self._delays.items():
            self.delay(gate, seconds)

    async def end(self, number: Signals) -> bool:
        has_obeyed = await super().end(number)
        await self.relay.end(SIGKILL)
        return has_obeyed

    def tell(self, number: Signals) -> None:
        super().tell(number)
        if number in (SIGSTOP, SIGCONT):
            self.relay.tell(number)

    def delay(self, gate: Host, seconds: float) -> None:
        """In each direction."""
        self._delays[gate] = seconds
        self.relay.say(f"{gate.address} {seconds}")

    async def ping(self) -> None:
        """A member is healthy if it has no alarm, and a majority answers it."""
        reader, writer = await asyncio.open_connection(self.host.address, PORT)
        with closing(writer):
            writer.write(b"GET /health HTTP/1.0\r\n\r\n")
            if b'"health":"true"' not in await reader.read():
                raise Failure(f"{self.name} is not healthy")

    def logins(self) -> int:
        return self.relay.log.read_text().count(" login of ")


class Etcd:
    def __init__(self, network: Network, has_logins: bool) -> None:
        self.has_logins = has_logins
        self._login: list[str] = []
        hosts = [network.add(f"etcd{number}") for number in (1, 2, 3)]
        self.members = [Member(host, hosts) for host in hosts]

    async def start(self) -> None:
        for member in self.members:
            await member.start()
        await insist(self._revision)
        if self.has_logins:
            await self._demand_logins()

    async def leader(self) -> Member:
        """Any member, if there is no leader."""
        for member in self.members:
            with suppress(Failure):
                status = (await self._ask("endpoint", "status", at=member))[0]["Status"]
                if status.get("leader") == status["header"]["member_id"]:
                    return member
        return self.members[0]

    async def compact(self) -> None:
        try:
            await self._control("compact", "--physical", str(await self._revision()))
        except Failure as failure:
            if "has been compacted" not in str(failure):
                raise

    async def fill(self, over: asyncio.Event) -> bool:
        """Writes until etcd raises its alarm. False if the faults are over first: on a busy machine it takes minutes."""
        for _ in range(4 * QUOTA // len(BALLAST)):
            if over.is_set():
                return False
            try:
                await self._control("put", "ballast", text=BALLAST)
            except Failure as failure:
                if "space exceeded" in str(failure):
                    return True
                raise
        raise Failure("etcd doesn't get full")

    async def cure(self) -> None:
        await self._control("del", "ballast")
        await self.compact()
        for member in self.members:
            await self._control("defrag", "--command-timeout=30s", at=member)
        await self._control("alarm", "disarm")
        await self._control("put", "ballast", "")

    async def is_full(self) -> bool:
        return "NOSPACE" in await self._control("alarm", "list")

    async def leases(self, pid: int | None = None) -> set[int]:
        """Those of all gates, or of one process."""
        keys = (await self._ask("get", "--prefix", PREFIX)).get("kvs", [])
        leases = {_name(key): key["lease"] for key in keys if key.get("lease")}
        if pid is not None:
            # A gate's record and its key with the lease have the same last part, or are the same key.
            who = re.compile(rb'"who":"[^"]*\b%d\b' % pid)
            names = {_name(key) for key in keys if who.search(base64.b64decode(key.get("value", "")))}
            leases = {name: lease for name, lease in leases.items() if name in names}
        if not leases:
            raise Failure("there is no such lease")
        return set(leases.values())

    async def revoke(self, leases: set[int]) -> None:
        """etcd does this by itself after a pause of its leader."""
        await asyncio.gather(*(self._control("lease", "revoke", f"{lease:x}") for lease in leases))

    async def delete(self, prefix: str) -> None:
        await self._control("del", "--prefix", prefix)

    async def dump(self) -> str:
        return await self._control("get", "--prefix", PREFIX)

    async def _demand_logins(self) -> None:
        for command in (
            f"user add {ROOT_LOGIN}",
            "role add root",
            "user grant-role root root",
            f"user add {ETCD_USER}:{ETCD_PASSWORD}",
            "role add gates",
            f"role grant-permission gates --prefix readwrite {PREFIX}",
            f"role grant-permission gates --prefix readwrite {EPISODES_PREFIX}",
            f"user grant-role {ETCD_USER} gates",
            "auth enable",
        ):
            await self._control(*command.split(), "--dial-timeout=30s", "--command-timeout=30s")
        self._login = [f"--user={ROOT_LOGIN}"]

    async def _revision(self) -> int:
        return int((await self._ask("get", "nothing"))["header"]["revision"])

    async def _ask(self, *words: str, at: Member | None = None) -> Any:
        return json.loads(await self._control(*words, "--write-out=json", at=at))

    async def _control(self, *words: str, at: Member | None = None, text: str = "") -> str:
        urls = ",".join(member.url for member in ([at] if at else self.members))
        return await call(["etcdctl", f"--endpoints={urls}", "--command-timeout=3s", *self._login, *words], text)


def _peer_url(host: Host) -> str:
    return f"http://{host.address}:2380"


def _name(key: dict[str, Any]) -> bytes:
    return base64.b64decode(key["key"]).rpartition(b"/")[2]
