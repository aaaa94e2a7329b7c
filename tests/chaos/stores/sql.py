"""What PostgreSQL and MariaDB have in common.

A trigger gives each write the next place of its resource. The counter's row stays locked until the commit, so the
places are the order of the commits. The user's name selects the rule, and with it the resources and the scope.
"""

from abc import abstractmethod
from contextlib import ExitStack
from typing import ClassVar

from network import Host
from process import Failure
from records import Effect, Order, Work, family_of
from setting import RESPONSE_TIMEOUT_MAX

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

ADMIN = "admin"
# Long statements wait for its only row.
LATCH = ["CREATE TABLE latch (n int PRIMARY KEY)", "INSERT INTO latch VALUES (0)"]


class SqlClient(Client):
    def __init__(self, address: str, port: int, resources: Resources, token: int) -> None:
        super().__init__(address, port, resources, token)
        self.scope = scope_of(token)
        self.user = user(resources, self.scope) if resources else ADMIN
        if resources and (family := family_of(resources[0])):
            self.scope, self.user = "transaction", resources[0].removeprefix(family)

    async def write(self, number: int, pause: float) -> None:
        rows = ", ".join(f"('{resource}', '#{number}#')" for resource in self.resources)
        await self._run(self.insert(rows), pause)

    async def read(self, number: int) -> int:
        return int((await self._run(f"SELECT places FROM counters WHERE resource = '{self.resources[0]}'", 0))[0][0])

    async def _run(self, statement: str, pause: float) -> list[list[str]]:
        if not self._presents() and not pause:
            return await self.query(statement)
        await self.begin()
        return await self.finish(statement, pause)

    def _presents(self) -> bool:
        return self.scope == "transaction" and bool(self.token)

    async def begin(self) -> None:
        await self.query("BEGIN")
        if self._presents():
            await self.query(self.present())

    async def finish(self, statement: str, pause: float) -> list[list[str]]:
        """Runs the statement in the open transaction, and commits it."""
        rows = await self.query(statement)
        await self.rest(pause)
        await self.query("COMMIT")
        return rows

    def insert(self, rows: str) -> str:
        return f"INSERT INTO writes (resource, number) VALUES {rows}"

    @abstractmethod
    async def write_behind_lock(self, number: int) -> None:
        """One statement that waits for the latch, however long, and then writes."""

    @abstractmethod
    def present(self) -> str:
        """The statement that gives a transaction its token."""

    @staticmethod
    @abstractmethod
    def encode(text: str) -> bytes: ...

    @abstractmethod
    async def query(self, text: str) -> list[list[str]]: ...


class SqlStore(Store):
    client_kind: type[SqlClient]
    scopes = SCOPES
    gives_proof = True
    gate_user: ClassVar[Json] = {"username": ADMIN}
    database: str
    token_source: tuple[str, str]
    resource_source: tuple[str, str]
    # What lets a transaction rest without a limit, and what counts the statements that wait for the latch.
    no_idle_limit: str
    count_blocked: str
    # What makes `{table}` for a batch, and what adds `{value}` to it in `{seconds}`.
    batch_table: str
    slow_insert: str
    # Whether that table takes the writes of a transaction at once.
    writes_before_commit = False

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.slow = (f"{self.name}_slow",)
        # This user can neither see nor end the sessions of others.
        self.guest = f"{self.data[Work.HANDOVER]}_guest"

    def users(self) -> list[str]:
        claims = (*self.claims, self.slow, *((data,) for data in self.data.values()))
        return [user(claim, scope) for claim in claims for scope in SCOPES]

    def counters(self) -> str:
        resources = (*self.resources, *self.slow, *self.data.values())
        return "INSERT INTO counters VALUES " + ", ".join(f"('{resource}', 0)" for resource in resources)

    async def administer(self, *statements: str) -> list[list[str]]:
        client = self.client_kind(self.host.address, SERVER_PORT, (), 0)
        try:
            await client.open()
            return [await client.query(statement) for statement in statements][-1]
        finally:
            client.close()

    async def lock_row(self) -> SqlClient:
        """Locks the latch until the client is closed."""
        client = self.client_kind(self.host.address, SERVER_PORT, (), 0)
        with ExitStack() as on_error:
            on_error.callback(client.close)
            await client.open()
            for statement in (self.no_idle_limit, "BEGIN", "SELECT n FROM latch FOR UPDATE"):
                await client.query(statement)
            on_error.pop_all()
        return client

    async def ping(self) -> None:
        await self.administer("SELECT 1")

    async def has_blocked(self) -> bool:
        return await self.administer(self.count_blocked) != [["0"]]

    async def read_order(self) -> Order:
        order = Order()
        for resource, number, at in await self.administer("SELECT resource, number, moment FROM effects ORDER BY place"):
            order.writes.setdefault(resource, []).append(Effect(int(number.strip("#")), float(at)))
        return order

    def listeners(self, gate: Host) -> list[Json]:
        # One gate has no user of its own, and needs the logins of holders for its proof.
        own_user = {} if gate.name.endswith("3") else self.gate_user
        # No gate has a user for this URL. It leads past the relay, so the checker excuses no late write as slow.
        direct = f"tcp://{self.host.address}:{SERVER_PORT}"
        # If clients named the resources, the floor and the need for this store's proof would cover those of all stores.
        token = dict([self.token_source])
        orders = [forgetting_rule(family, {"user": "order*"}, "{user}", token) for family in self.families]
        return [
            self.listener(gate, self._rules(self.claims) + orders, response_timeout="5s", **own_user),
            self.listener(gate, self._rules([self.slow]), response_timeout=f"{RESPONSE_TIMEOUT_MAX}s", url=direct)
            | {"name": f"{self.name}-slow", "bind": f"{gate.address}:{self.port + 1}"},
        ]

    def client(self, gate: Host, resources: Resources, token: int) -> Client:
        return self.client_kind(gate.address, self.port + (resources == self.slow), resources, token)

    def matching(self, data: str, scope: str) -> Json:
        return {"match": {"user": user((data,), scope)}, "scope": scope, "token": dict([self.token_source])}

    def client_at(self, address: Address, data: str, token: int, scope: str) -> Client:
        client = self.client_kind(*address, (data,), token)
        client.scope, client.user = scope, user((data,), scope)
        return client

    def via(self, port: int) -> str:
        return f"{self.name}://{user((self.data[Work.JOB],), SESSION)}@127.0.0.1:{port}/{self.database}"

    def _rules(self, claims: list[Resources]) -> list[Json]:
        return [
            {"name": user(claim, scope), "match": {"user": user(claim, scope)}, "scope": scope}
            | fences(claim, dict([self.token_source]))
            for claim in claims
            for scope in SCOPES
        ]


def scope_of(token: int) -> str:
    return SCOPES[token % 2]


def user(resources: Resources, scope: str) -> str:
    return f"{label(resources)}_{scope}"


def error(text: str, code_says_try_again: bool = False) -> Exception:
    if not text.startswith("fencegate"):
        return StoreError(text)
    is_unknown = text.startswith(("fencegate: upstream-failed", "fencegate: upstream-timeout"))
    is_refusal = code_says_try_again or (text.startswith("fencegate: ") and not is_unknown)
    return Refusal(text) if is_refusal else Failure(text)
