"""What all stores and their clients have in common."""

import asyncio
import sys
from abc import ABC, abstractmethod
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from typing import Any, ClassVar

from network import Host
from process import Daemon, Failure, insist
from records import Order, Work
from setting import DRAIN_TIMEOUT, FORGET_AFTER, LOGS, SETTLE_AFTER

# Gates connect to the relay. The server's own port is for the relay and the checker.
RELAY_PORT = 7000
SERVER_PORT = 7001
# One resource covers all stores.
SHARED = "shared"
NO_TOKEN = 0
SESSION, TRANSACTION = SCOPES = ("session", "transaction")

Json = dict[str, Any]
Resources = tuple[str, ...]
Address = tuple[str, int]

# What the rule for a kind of work has besides its resource and its token.
RULE_KEYS: dict[Work, Json] = {Work.UNLOCKED: {"missing": "pass"}, Work.OBSERVED: {"mode": "observe"}}


class Refusal(Exception):
    """The gate says that the request has had no effect. The text has its reason."""


class StoreError(Failure):
    """The store itself has answered with an error."""


class Client(ABC):
    """One connection of one holder. After an exception it is closed."""

    reader: StreamReader
    writer: StreamWriter | None = None

    def __init__(self, address: str, port: int, resources: Resources, token: int) -> None:
        self.address = address
        self.port = port
        self.resources = resources
        self.token = token
        # What happens during the pause in a write.
        self.rest: Callable[[float], Awaitable[None]] = asyncio.sleep

    async def open(self) -> None:
        self.reader, self.writer = await asyncio.open_connection(self.address, self.port)

    def send(self, data: bytes) -> None:
        assert self.writer
        self.writer.write(data)

    def close(self) -> None:
        if self.writer:
            self.writer.close()

    @abstractmethod
    async def write(self, number: int, pause: float) -> None:
        """Writes `#number#` to all resources. The holder is paused in the middle of it."""

    @abstractmethod
    async def read(self, number: int) -> int | None:
        """How many writes the resource has had, if the answer says so."""


class Store(ABC):
    name: ClassVar[str]
    programs: ClassVar[tuple[str, ...]]
    # Of the gates' listener.
    port: ClassVar[int]
    # The families of its short-lived resources, and the one whose floor an operator lowers.
    families: ClassVar[tuple[str, ...]] = ()
    lowered: ClassVar[str] = ""
    # Whether one connection can serve all of them.
    has_pool: ClassVar[bool] = False
    # Whether holders send long pipelines to it. These have a resource of their own.
    has_pipelines: ClassVar[bool] = False
    # The resources whose ids holders also send in a body, alone or several at once.
    batched: ClassVar[Resources] = ()
    scopes: ClassVar[tuple[str, ...]] = (SESSION,)
    gives_proof: ClassVar[bool] = False
    # The keys of `upstream` that give a gate its own user.
    gate_user: ClassVar[Json] = {}
    scheme: ClassVar[str] = "tcp"
    # What stops the server cleanly, without a wait for its clients.
    stop_signal: ClassVar[Signals] = SIGTERM

    # It keeps each acknowledged write and its order, also if it is killed.
    server: Daemon

    def __init__(self, host: Host) -> None:
        self.host = host
        self.busy = (f"{self.name}_a", f"{self.name}_b")
        self.rare = f"{self.name}_rare"
        self.steady = f"{self.name}_steady"
        # The resource of long statements, if the store has such.
        self.slow: Resources = ()
        self.piped = f"{self.name}_piped"
        self.resources = (*self.busy, self.rare, self.steady, SHARED, *self.batched, *[self.piped] * self.has_pipelines)
        # The file, key or rows of each other kind of work.
        self.data = {work: f"{self.name}_{work.value}" for work in Work if work is not Work.FENCED}
        self.short_lived: list[str] = []
        # What one request can name.
        self.claims: list[Resources] = [*((resource,) for resource in self.resources), self.busy]
        self._arrivals = LOGS / f"{self.name}-arrivals.log"
        relay = [str(Path(__file__).parents[1] / "relay.py"), str(RELAY_PORT), str(SERVER_PORT), str(self._arrivals)]
        self.relay = Daemon(f"{self.name}-relay", host.command(sys.executable, "-B", *relay))

    async def start(self) -> None:
        await self.relay.start()
        await self.start_server()
        await insist(self.order)

    async def add(self, resource: str) -> None:
        """Prepares a short-lived resource."""
        self.short_lived.append(resource)

    async def order(self) -> Order:
        order = await self.read_order()
        for line in whole_lines(self._arrivals):
            number, moment = line.split()
            order.arrivals.setdefault(int(number), []).append(float(moment))
        return order

    def treat(self, gate: Host, mode: str) -> None:
        """Tells the relay what to do with this gate's writes."""
        self.relay.say(f"{mode} {gate.address}")

    def delay(self, gate: Host, seconds: float) -> None:
        """In each direction."""
        self.relay.say(f"{seconds} {gate.address}")

    async def stop(self) -> None:
        await self.server.end(self.stop_signal)

    async def kill(self) -> None:
        await self.server.end(SIGKILL)

    async def serve(self, *command: str) -> None:
        self.server = Daemon(self.name, self.host.command(*command))
        await self.server.start()

    def listener(self, gate: Host, rules: list[Json], **upstream: str) -> Json:
        url = f"{self.scheme}://{self.host.address}:{RELAY_PORT}"
        return {
            "name": self.name,
            "protocol": self.name,
            "bind": f"{gate.address}:{self.port}",
            "upstream": {"url": url, "settle_after": f"{SETTLE_AFTER}s", **upstream},
            "rules": [rule | {"drain_timeout": f"{DRAIN_TIMEOUT}s"} for rule in rules],
        }

    def address_for(self, work: Work, gate: Host) -> Address:
        return gate.address, self.port

    def scope_for(self, work: Work) -> str:
        """Work without a lock is that of a pool."""
        return self.scopes[-1] if work is Work.UNLOCKED else SESSION

    def listeners_with(self, works: list[Work], gate: Host) -> list[Json]:
        """These kinds of work share the first listener with the holders."""
        listeners = self.listeners(gate)
        listeners[0]["rules"] += self.listener(gate, [self.rule_for(work, self.scope_for(work)) for work in works])["rules"]
        return listeners

    def rule_for(self, work: Work, scope: str) -> Json:
        data = self.data[work]
        return {"name": data, "resource": data} | self.matching(data, scope) | RULE_KEYS.get(work, {})

    def response_timeout(self, span: str) -> Json:
        return {"response_timeout": span}

    @abstractmethod
    def matching(self, data: str, scope: str) -> Json:
        """The keys of a rule that find the writes to this data, and their token."""

    @abstractmethod
    def client_at(self, address: Address, data: str, token: int, scope: str) -> Client:
        """For a rule with the keys of `matching`."""

    @abstractmethod
    def via(self, port: int) -> str:
        """A job's URL for a gate at this local port."""

    @abstractmethod
    async def start_server(self) -> None: ...

    @abstractmethod
    async def ping(self) -> None:
        """One small request on a new connection."""

    @abstractmethod
    async def read_order(self) -> Order: ...

    @abstractmethod
    def listeners(self, gate: Host) -> list[Json]:
        """Each rule names its resources or their family. A gate can then tell which store's proof a resource needs."""

    @abstractmethod
    def client(self, gate: Host, resources: Resources, token: int) -> Client: ...


def label(resources: Resources) -> str:
    return "_and_".join(resources)


def unlabel(text: str) -> Resources:
    return tuple(text.split("_and_"))


def fences(resources: Resources, token: Json) -> Json:
    return {"fences": [{"resource": resource, "token": token} for resource in resources]}


def forgetting_rule(family: str, match: Json, variable: str, token: Json) -> Json:
    rule = {"name": family.rstrip("/"), "match": match, "scope": "transaction", "forget_after": f"{FORGET_AFTER}s"}
    return rule | fences((family + variable,), token)


def whole_lines(file: Path) -> list[str]:
    """Without a line that is being written."""
    return file.read_text().split("\n")[:-1]
