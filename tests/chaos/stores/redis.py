"""Redis, behind a listener for its protocol or for plain TCP. Each resource is a stream."""

from contextlib import closing
from typing import Any, ClassVar

from network import Host
from process import Failure
from records import Effect, Order, Work, family_of
from setting import DATA

from stores.store import (
    SCOPES,
    SERVER_PORT,
    SESSION,
    Address,
    Client,
    Json,
    Refusal,
    Resources,
    Store,
    StoreError,
    fences,
    forgetting_rule,
    label,
)

SETTINGS = {
    "port": SERVER_PORT,
    "protected-mode": "no",
    "save": "",
    "appendonly": "yes",
    "appendfsync": "always",
    # A rewrite has a process of its own, which would outlive a kill.
    "auto-aof-rewrite-percentage": 0,
}
# A large value, which belongs to the resource of the pipelines.
FILLER = "redis_piped_filler"
FILLER_BYTES = 40_000


class PlainClient(Client):
    """Sends no token."""

    async def write(self, number: int, pause: float) -> None:
        commands = [f"XADD {resource} * write #{number}#" for resource in self.resources]
        await (self.transact(commands, pause) if pause or len(commands) > 1 else self.run(*commands))

    async def read(self, number: int) -> int:
        return int(await self.run(f"XLEN {self.resources[0]}"))

    async def transact(self, commands: list[str], pause: float) -> Any:
        await self.run("MULTI", *commands)
        await self.rest(pause)
        return (await self.run("EXEC"))[-1]

    async def run(self, *commands: str) -> Any:
        """The last reply."""
        self.send(b"".join(map(self.encode, commands)))
        return [await self.reply() for _ in commands][-1]

    @staticmethod
    def encode(command: str) -> bytes:
        words = command.split()
        return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()

    async def reply(self) -> Any:
        line = (await self.reader.readuntil(b"\r\n")).decode()
        kind, text = line[0], line[1:-2]
        if kind == "-":
            if text.startswith(("FENCED upstream failed", "FENCED upstream timeout")):
                raise Failure(text)
            raise (Refusal if "FENCED" in text else StoreError)(text)
        if kind == "*":
            return [await self.reply() for _ in range(int(text))]
        if kind == "$":
            return (await self.reader.readexactly(int(text) + 2))[:-2].decode()
        return text


class SessionClient(PlainClient):
    async def open(self) -> None:
        await super().open()
        await self.run(f"FENCE {self.token}")


class TransactionClient(PlainClient):
    async def write(self, number: int, pause: float) -> None:
        commands = [f"XADD {resource} * write #{number}#" for resource in self.resources]
        await self.transact([f"FENCE {self.token}", *commands], pause)

    async def read(self, number: int) -> int:
        return int(await self.transact([f"FENCE {self.token}", f"XLEN {self.resources[0]}"], 0))


class PrefaceClient(PlainClient):
    async def open(self) -> None:
        await super().open()
        self.send(b"FENCE - %d\n" % self.token)


class Redis(Store):
    name = "redis"
    programs = ("redis-server",)
    port = 6380
    lowered = "redis_lowered/"
    families: ClassVar[tuple[str, ...]] = ("redis_orders/", lowered)
    has_pool = True
    has_pipelines = True
    scopes: ClassVar[tuple[str, ...]] = SCOPES
    gives_proof = True

    async def start(self) -> None:
        await super().start()
        if self.has_pipelines:
            with closing(PlainClient(self.host.address, SERVER_PORT, (), 0)) as client:
                await client.open()
                await client.run(f"SET {FILLER} {'x' * FILLER_BYTES}")

    async def start_server(self) -> None:
        folder = DATA / self.name
        folder.mkdir()
        settings = SETTINGS | {"dir": folder}
        await self.serve("redis-server", *(word for key, value in settings.items() for word in (f"--{key}", str(value))))

    async def ping(self) -> None:
        with closing(PlainClient(self.host.address, SERVER_PORT, (self.rare,), 0)) as client:
            await client.open()
            await client.read(0)

    async def read_order(self) -> Order:
        client, order = PlainClient(self.host.address, SERVER_PORT, (), 0), Order()
        await client.open()
        for resource in (*self.resources, *self.data.values(), *self.short_lived):
            entries = await client.run(f"XRANGE {resource} - +")
            order.writes[resource] = [
                Effect(int(write.strip("#")), int(at.split("-")[0]) / 1000) for at, (_, write) in entries
            ]
        client.close()
        return order

    def listeners(self, gate: Host) -> list[Json]:
        rules = [
            {
                "name": resource,
                "match": {"keys": f"{resource}*" if resource == self.piped else resource},
                "scope": "transaction" if resource == self.busy[1] else "session",
            }
            | fences((resource,), {"connection": True})
            for resource in self.resources
        ]
        for family in self.families:
            rules.append(forgetting_rule(family, {"keys": family + "{id}"}, "{id}", {"connection": True}))
        return [self.listener(gate, rules, response_timeout="5s")]

    def client(self, gate: Host, resources: Resources, token: int) -> Client:
        kind = TransactionClient if self.busy[1] in resources or family_of(resources[0]) else SessionClient
        return kind(gate.address, self.port, resources, token)

    def matching(self, data: str, scope: str) -> Json:
        return {"match": {"keys": data}, "scope": scope, "token": {"connection": True}}

    def client_at(self, address: Address, data: str, token: int, scope: str) -> Client:
        with_token = SessionClient if scope == SESSION else TransactionClient
        return (with_token if token else PlainClient)(*address, (data,), token)

    def via(self, port: int) -> str:
        return f"redis://127.0.0.1:{port}"


class Tcp(Redis):
    name = "tcp"
    port = 7100
    lowered = ""
    families = ()
    has_pipelines = False
    scopes = (SESSION,)
    gives_proof = False

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.claims.remove(self.busy)

    def listeners(self, gate: Host) -> list[Json]:
        return [
            self.listener(gate, [{"name": label(claim), "resource": claim[0], "token": {"preface": True}}])
            | {"name": f"tcp-{label(claim)}", "bind": f"{gate.address}:{self.port + index}"}
            for index, claim in enumerate(self.claims)
        ]

    def client(self, gate: Host, resources: Resources, token: int) -> Client:
        return PrefaceClient(gate.address, self.port + self.claims.index(resources), resources, token)

    def address_for(self, work: Work, gate: Host) -> Address:
        return gate.address, self.port + len(self.claims) + list(Work).index(work)

    def listeners_with(self, works: list[Work], gate: Host) -> list[Json]:
        return self.listeners(gate) + [
            self.listener(gate, [self.rule_for(work, SESSION)])
            | {"name": self.data[work], "bind": "{}:{}".format(*self.address_for(work, gate))}
            for work in works
        ]

    def response_timeout(self, span: str) -> Json:
        return {}

    def matching(self, data: str, scope: str) -> Json:
        return {"token": {"preface": True}}

    def client_at(self, address: Address, data: str, token: int, scope: str) -> Client:
        return (PrefaceClient if token else PlainClient)(*address, (data,), token)

    def via(self, port: int) -> str:
        return f"tcp://127.0.0.1:{port}/{self.data[Work.JOB]}"
