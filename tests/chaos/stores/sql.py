"""What PostgreSQL and MariaDB have in common.

A trigger gives each write the next place of its resource. The counter's row stays locked until the commit, so the
places are the order of the commits. The user's name selects the rule, and with it the resources and the scope.
"""

import asyncio
from abc import abstractmethod

from network import Host
from process import Failure
from records import Effect, Order

from stores.store import (
    SERVER_PORT,
    Client,
    Json,
    Refusal,
    Resources,
    Store,
    fences,
    label,
)

ADMIN = "admin"
SCOPES = ("session", "transaction")


class SqlClient(Client):
    def __init__(self, address: str, port: int, resources: Resources, token: int) -> None:
        super().__init__(address, port, resources, token)
        self.scope = SCOPES[token % 2]
        self.user = user(resources, self.scope) if resources else ADMIN

    async def write(self, number: int, pause: float) -> None:
        rows = ", ".join(f"('{resource}', '#{number}#')" for resource in self.resources)
        await self._run(self.insert(rows), pause)

    async def read(self, number: int) -> int:
        return int((await self._run(f"SELECT places FROM counters WHERE resource = '{self.resources[0]}'", 0))[0][0])

    async def _run(self, statement: str, pause: float) -> list[list[str]]:
        if self.scope == "session" and not pause:
            return await self.query(statement)
        await self.query("BEGIN")
        if self.scope == "transaction":
            await self.query(self.present())
        return await self.finish(statement, pause)

    async def finish(self, statement: str, pause: float) -> list[list[str]]:
        """Runs the statement in the open transaction, and commits it."""
        rows = await self.query(statement)
        await asyncio.sleep(pause)
        await self.query("COMMIT")
        return rows

    def insert(self, rows: str) -> str:
        return f"INSERT INTO writes (resource, number) VALUES {rows}"

    @abstractmethod
    def present(self) -> str:
        """The statement that gives a transaction its token."""

    @abstractmethod
    async def query(self, text: str) -> list[list[str]]: ...


class SqlStore(Store):
    client_kind: type[SqlClient]
    token_source: tuple[str, str]

    def users(self) -> list[str]:
        return [user(claim, scope) for claim in self.claims for scope in SCOPES]

    def counters(self) -> str:
        return "INSERT INTO counters VALUES " + ", ".join(f"('{resource}', 0)" for resource in self.resources)

    async def administer(self, *statements: str) -> list[list[str]]:
        client = self.client_kind(self.host.address, SERVER_PORT, (), 0)
        try:
            await client.open()
            return [await client.query(statement) for statement in statements][-1]
        finally:
            client.close()

    async def read_order(self) -> Order:
        order = Order()
        for resource, number, at in await self.administer("SELECT resource, number, moment FROM effects ORDER BY place"):
            order.writes.setdefault(resource, []).append(Effect(int(number.strip("#")), float(at)))
        return order

    def listeners(self, gate: Host) -> list[Json]:
        rules = [
            {"name": user(claim, scope), "match": {"user": user(claim, scope)}, "scope": scope}
            | fences(claim, dict([self.token_source]))
            for claim in self.claims
            for scope in SCOPES
        ]
        # One gate has no user of its own, and needs the logins of holders for its proof.
        own_user = {} if gate.name.endswith("3") else {"username": ADMIN}
        return [self.listener(gate, rules, response_timeout="5s", **own_user)]

    def client(self, gate: Host, resources: Resources, token: int) -> Client:
        return self.client_kind(gate.address, self.port, resources, token)


def user(resources: Resources, scope: str) -> str:
    return f"{label(resources)}_{scope}"


def error(text: str) -> Exception:
    is_refusal = text.startswith("fencegate: ") and not text.startswith(
        ("fencegate: upstream-failed", "fencegate: upstream-timeout")
    )
    return Refusal(text) if is_refusal else Failure(text)
