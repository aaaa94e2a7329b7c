"""MariaDB. The trigger runs with the statement, so a transaction locks its resource from its write to its commit."""

import struct

from process import call, insist
from sandbox import NOT_AS_ROOT
from setting import DATA

from stores.sql import ADMIN, LATCH, SqlClient, SqlStore, error
from stores.store import SERVER_PORT

FOLDER = DATA / "mysql"
OPTIONS = ["--no-defaults", f"--datadir={FOLDER}", f"--tmpdir={DATA}", "--skip-name-resolve", "--innodb-log-file-size=8M"]
SERVER_OPTIONS = [
    f"--port={SERVER_PORT}",
    f"--socket={FOLDER}/socket",
    "--max-connections=300",
    "--max-connect-errors=1000000",
    # A statement must end within `settle_after`, also behind the lock of a frozen gate's transaction.
    "--innodb-lock-wait-timeout=1",
    "--idle-write-transaction-timeout=3",
]
SCHEMA = [
    "CREATE TABLE counters (resource varchar(64) PRIMARY KEY, places bigint)",
    "CREATE TABLE effects (resource text, number text, place bigint, moment decimal(20, 6))",
    """CREATE TRIGGER take_place BEFORE INSERT ON effects FOR EACH ROW BEGIN
        UPDATE counters SET places = places + 1 WHERE resource = NEW.resource;
        SET NEW.place = (SELECT places FROM counters WHERE resource = NEW.resource), NEW.moment = unix_timestamp(sysdate(6));
    END""",
]
# LONG_PASSWORD, CONNECT_WITH_DB, PROTOCOL_41, TRANSACTIONS, SECURE_CONNECTION, PLUGIN_AUTH and CONNECT_ATTRS
CAPABILITIES = 0x1 | 0x8 | 0x200 | 0x2000 | 0x8000 | 0x80000 | 0x100000
OK, END, ERROR = 0x00, 0xFE, 0xFF


class MysqlClient(SqlClient):
    async def open(self) -> None:
        await super().open()
        await self._packet()
        has_token = self.token and self.scope == "session"
        attributes = _counted(b"fencing_token") + _counted(b"%d" % self.token) if has_token else b""
        login = f"{self.user}\0\0chaos\0mysql_native_password\0".encode()
        self.send(_framed(1, struct.pack("<IIB23x", CAPABILITIES, 1 << 24, 45) + login + _counted(attributes)))
        await self._packet()

    def present(self) -> str:
        return f"SET @fencing_token = '{self.token}'"

    def insert(self, rows: str) -> str:
        return f"INSERT INTO effects (resource, number) VALUES {rows}"

    async def write_behind_lock(self, number: int) -> None:
        await self.query("SET innodb_lock_wait_timeout = 3600")
        row = f"'{self.resources[0]}', '#{number}#'"
        await self.query(f"INSERT INTO effects (resource, number) SELECT {row} FROM latch FOR UPDATE")

    async def finish(self, statement: str, pause: float) -> list[list[str]]:
        if not self.token:
            return await super().finish(statement, pause)
        # A paused holder must not keep its successor from the counter's row.
        await self.rest(pause)
        return await super().finish(statement, 0)

    async def query(self, text: str) -> list[list[str]]:
        self.send(self.encode(text))
        return await self.result()

    @staticmethod
    def encode(text: str) -> bytes:
        return _framed(0, b"\x03" + text.encode())

    async def result(self) -> list[list[str]]:
        if (await self._packet())[0] == OK:
            return []
        await self._packets()
        return [_values(row) for row in await self._packets()]

    async def _packets(self) -> list[bytes]:
        packets = []
        while (packet := await self._packet())[0] != END:
            packets.append(packet)
        return packets

    async def _packet(self) -> bytes:
        head = await self.reader.readexactly(4)
        body = await self.reader.readexactly(int.from_bytes(head[:3], "little"))
        if body[0] == ERROR:
            raise error(body[9 if body[3:4] == b"#" else 3 :].decode())
        return body


class Mysql(SqlStore):
    name = "mysql"
    programs = ("mariadb-install-db", "mariadbd")
    port = 3307
    has_pipelines = True
    client_kind = MysqlClient
    token_source = ("connection_attribute", "fencing_token")
    resource_source = ("connection_attribute", "fencing_resource")
    database = "chaos"
    no_idle_limit = "SET idle_write_transaction_timeout = 0"
    count_blocked = "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%latch%'"
    batch_table = "CREATE TABLE {table} (value text, slept int) ENGINE = MyISAM"
    slow_insert = "INSERT INTO {table} VALUES ('{value}', sleep({seconds}))"
    writes_before_commit = True

    async def start_server(self) -> None:
        await call(
            [*NOT_AS_ROOT, "mariadb-install-db", *OPTIONS, "--skip-test-db", "--auth-root-authentication-method=normal"]
        )
        users = ", ".join([ADMIN, *self.users()])
        first = FOLDER / "first.sql"
        grants = f"GRANT ALL ON *.* TO {users};\nGRANT SELECT ON chaos.* TO {self.guest};\n"
        first.write_text(f"CREATE DATABASE chaos;\nCREATE USER {users}, {self.guest};\n{grants}")
        await self.serve(*NOT_AS_ROOT, "mariadbd", *OPTIONS, *SERVER_OPTIONS, f"--init-file={first}")
        await insist(self.ping)
        # Each start runs this file.
        first.write_text("")
        await self.administer(*SCHEMA, *LATCH, self.counters())


def _framed(sequence: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "little") + bytes([sequence]) + body


def _counted(text: bytes) -> bytes:
    return bytes([len(text)]) + text


def _values(row: bytes) -> list[str]:
    """All values here are shorter than 251 bytes."""
    values = []
    while row:
        values.append(row[1 : 1 + row[0]].decode())
        row = row[1 + row[0] :]
    return values
