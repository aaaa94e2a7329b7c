"""PostgreSQL. The trigger runs at the commit, so a paused transaction locks nothing."""

import asyncio
import os
import struct
from contextlib import suppress
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGSTOP

import harness
from process import Failure, insist
from sandbox import NOT_AS_ROOT
from setting import DATA

from stores.sql import ADMIN, LATCH, SqlClient, SqlStore, error
from stores.store import SERVER_PORT

SETTINGS = {
    "max_connections": 300,
    "shared_buffers": "16MB",
    "max_wal_size": "64MB",
    # The default would leave files in /dev/shm.
    "dynamic_shared_memory_type": "mmap",
}
BLOCKED = "pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'DO%latch%'"
SCHEMA = """
CREATE TABLE counters (resource text PRIMARY KEY, places bigint);
CREATE TABLE writes (resource text, number text);
CREATE TABLE effects (resource text, number text, place bigint, moment numeric);
CREATE FUNCTION take_place() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    WITH counter AS (UPDATE counters SET places = places + 1 WHERE resource = NEW.resource RETURNING places)
    INSERT INTO effects SELECT NEW.resource, NEW.number, places, extract(epoch FROM clock_timestamp()) FROM counter;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON writes INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION take_place();
"""


class PostgresClient(SqlClient):
    async def open(self) -> None:
        await super().open()
        words = ["user", self.user, "database", "postgres"]
        if self.token and self.scope == "session":
            words += ["options", f"-c fencegate.token={self.token}"]
        body = "\0".join([*words, "", ""]).encode()
        self.send(struct.pack("!IHH", len(body) + 8, 3, 0) + body)
        await self._rows()

    def present(self) -> str:
        return f"SET LOCAL fencegate.token = '{self.token}'"

    async def write_behind_lock(self, number: int) -> None:
        # As if the gate's requests to cancel got lost.
        wait = "LOOP BEGIN PERFORM FROM latch FOR UPDATE; EXIT; EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP"
        insert = self.insert(f"('{self.resources[0]}', '#{number}#')")
        await self.query(f"DO $$ BEGIN {wait}; {insert}; END $$")

    async def query(self, text: str) -> list[list[str]]:
        self.send(self.encode(text))
        return await self._rows()

    @staticmethod
    def encode(text: str) -> bytes:
        return struct.pack("!cI", b"Q", len(text) + 5) + text.encode() + b"\0"

    async def _rows(self) -> list[list[str]]:
        rows: list[list[str]] = []
        while True:
            kind, length = struct.unpack("!cI", await self.reader.readexactly(5))
            body = await self.reader.readexactly(length - 4)
            if kind == b"Z":
                return rows
            if kind == b"D":
                rows.append(_values(body[2:]))
            if kind == b"E":
                fields = {part[:1]: part[1:] for part in body.decode().split("\0")}
                raise error(fields["M"], code_says_try_again=fields["C"] == "57P03")
            if (kind, body) == (b"C", b"ROLLBACK\0"):
                raise Failure("the commit was a rollback")


class Postgres(SqlStore):
    name = "postgres"
    programs = (str(harness.POSTGRES_PROGRAMS / "postgres"),)
    port = 5433
    families = ("postgres_orders/",)
    client_kind = PostgresClient
    token_source = ("startup_option", "fencegate.token")
    resource_source = ("startup_option", "fencegate.resource")
    database = "postgres"
    no_idle_limit = "SET idle_in_transaction_session_timeout = 0"
    count_blocked = f"SELECT count(*) FROM {BLOCKED}"
    batch_table = "CREATE TABLE {table} (value text); GRANT SELECT ON {table} TO PUBLIC"
    slow_insert = "INSERT INTO {table} SELECT '{value}' FROM pg_sleep({seconds})"
    stop_signal = SIGINT

    async def start_server(self) -> None:
        options = [f"--{key}={value}" for key, value in SETTINGS.items()]
        server = harness.Postgres(DATA / "postgres", ADMIN, SERVER_PORT, options, address="*", prefix=NOT_AS_ROOT)
        await asyncio.to_thread(server.create, "--no-locale", access="host all all all trust\n")
        await self.serve(*server.command())
        await insist(self.ping)
        await self.administer(SCHEMA, *LATCH, self.counters(), *(f"CREATE USER {user} SUPERUSER" for user in self.users()))
        await self.administer(f"CREATE USER {self.guest}")

    async def add(self, resource: str) -> None:
        user = resource.removeprefix(self.families[0])
        # A restart can have taken the answer to an earlier attempt.
        if not await self.administer(f"SELECT 1 FROM counters WHERE resource = '{resource}'"):
            await self.administer(f"CREATE USER {user} SUPERUSER; INSERT INTO counters VALUES ('{resource}', 0)")
        await super().add(resource)

    async def freeze_blocked(self) -> None:
        """The sessions that wait for the latch then stay, whoever ends them, until the server is killed."""
        for (pid,) in await self.administer(f"SELECT pid FROM {BLOCKED}"):
            with suppress(ProcessLookupError):
                os.kill(int(pid), SIGSTOP)

    async def kill(self) -> None:
        """Each session has a process of its own, which would go on without the server."""
        await self.server.suspend()
        children = _children(self.server.process.pid)
        for pid in children:
            os.kill(pid, SIGKILL)
        await super().kill()
        # The first process of the sandbox inherits them.
        for pid in children:
            await asyncio.to_thread(os.waitpid, pid, 0)


def _children(parent: int) -> list[int]:
    children = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            if f"\nPPid:\t{parent}\n" in Path(f"/proc/{name}/status").read_text():
                children.append(int(name))
    return children


def _values(row: bytes) -> list[str]:
    values = []
    while row:
        end = 4 + int.from_bytes(row[:4])
        values.append(row[4:end].decode())
        row = row[end:]
    return values
