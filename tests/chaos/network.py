"""Hosts, each in a network namespace of its own, on one bridge. The holders are on the bridge itself."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from process import call
from setting import DATA

# Reserved for examples (RFC 5737).
SUBNET = "192.0.2"

_FILTER = """
table inet chaos {
    set unheard { type ipv4_addr; }
    chain arriving { type filter hook input priority 0; ip saddr @unheard drop; }
}
"""


@dataclass(frozen=True)
class Host:
    name: str
    address: str

    @property
    def domain(self) -> str:
        return f"{self.name}.test"

    def command(self, *words: str) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.name}", *words]


# A sender and a receiver.
Way = tuple[Host, Host]


class Network:
    def __init__(self) -> None:
        self.hosts: list[Host] = []
        self._cuts: Counter[Way] = Counter()
        self._changing = asyncio.Lock()

    def add(self, name: str) -> Host:
        self.hosts.append(Host(name, f"{SUBNET}.{len(self.hosts) + 11}"))
        return self.hosts[-1]

    async def build(self) -> None:
        steps = ["link set lo up", "link add name hub up type bridge", f"address add {SUBNET}.1/24 dev hub"]
        for host in self.hosts:
            steps.append(f"netns add {host.name}")
            steps.append(f"link add name to-{host.name} up master hub type veth peer name eth0 netns {host.name}")
        await call(["ip", "-batch", "-"], "\n".join(steps))
        await asyncio.gather(*map(self._connect, self.hosts))

    async def name_hosts(self) -> None:
        """Only the sandbox sees this mount."""
        lines = ["127.0.0.1 localhost", *(f"{host.address} {host.domain}" for host in self.hosts)]
        (DATA / "hosts").write_text("\n".join(lines) + "\n")
        await call(["mount", "--bind", str(DATA / "hosts"), "/etc/hosts"])

    @asynccontextmanager
    async def cut(self, ways: list[Way]) -> AsyncIterator[None]:
        """Drops all packets on these ways, silently. Cuts may overlap."""
        self._cuts.update(ways)
        try:
            await self._apply(ways)
            yield
        finally:
            self._cuts.subtract(ways)
            await self._apply(ways)

    async def _connect(self, host: Host) -> None:
        steps = f"link set lo up\naddress add {host.address}/24 dev eth0\nlink set eth0 up"
        await call(host.command("ip", "-batch", "-"), steps)
        await call(host.command("nft", "-f", "-"), _FILTER)

    async def _apply(self, ways: Iterable[Way]) -> None:
        async with self._changing:
            await asyncio.gather(*map(self._filter, {receiver for _, receiver in ways}))

    async def _filter(self, host: Host) -> None:
        senders = [sender for sender, receiver in +self._cuts if receiver == host]
        steps = ["flush set inet chaos unheard"]
        steps += [f"add element inet chaos unheard {{ {sender.address} }}" for sender in senders]
        await call(host.command("nft", "-f", "-"), "\n".join(steps) + "\n")
