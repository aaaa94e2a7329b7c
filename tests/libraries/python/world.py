"""The servers of these tests, and an order that another holder can take over."""

import re
import select
import socket
import socketserver
import subprocess
import threading
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2
import pymysql
import pytest
import redis
import servers
from fencegate import FencedError, Reason
from fencegate.redis import RedisLocks
from harness import free_port

README = (Path(__file__).resolve().parents[3] / "clients/python/README.md").read_text()


class World(servers.Site):
    """`port[store, way]` leads to a store: directly, through a rule (pass, deny, observe), or through a `Relay`."""

    def start_gate(self):
        self.port = {(store, "direct"): self.ports[usual] for store, usual in servers.STORE_PORTS.items()}
        self.port["http", "direct"] = self.run_in_thread(ThreadingHTTPServer(("127.0.0.1", 0), AcceptAll))
        self.port["s3", "direct"] = self.port["http", "direct"]
        self.port["redis", "deny"] = self.ports[6380]
        text = re.search(r"(?s)```yaml\n(.*?)```", README)[1]
        text = re.sub(r"\b63(79|80)\b", lambda usual: str(self.ports[int(usual[0])]), text)
        text += "".join(self.listener(store, way) for store in ("postgres", "mysql") for way in ("pass", "deny"))
        self.serve_gate("gate", text + self.listener("http", "deny") + self.listener("s3", "deny"))
        # One gate can't both enforce and observe a resource.
        observers = "".join(self.listener(store, "observe") for store in servers.STORE_PORTS)
        self.serve_gate("observer", "listeners:\n" + observers)
        self.relays = {store: Relay(self.port[store, "deny"]) for store in servers.STORE_PORTS}
        self.port |= {(store, "relay"): self.run_in_thread(relay) for store, relay in self.relays.items()}

    def serve_gate(self, name, text):
        admin = f"127.0.0.1:{free_port()}"
        (self.folder / f"{name}.yaml").write_text(text + f'admin: {{ bind: "{admin}" }}\nstore: {{ kind: file, path: {name} }}\n')
        self.run_gate(name, f"{name}.yaml", admin)

    def listener(self, store, way):
        port = self.port[store, way] = free_port()
        scheme = "http" if store in ("http", "s3") else "tcp"
        return f"""  - name: {store}-{way}
    bind: "127.0.0.1:{port}"
    {"s3: {}" if store == "s3" else f"protocol: {store}"}
    upstream: {{ url: "{scheme}://127.0.0.1:{self.port[store, "direct"]}", settle_after: 30s }}
    rules: [{{ name: {store}-{way}, forget_after: 1h, {WAYS[way]}, {RULES[store]} }}]
"""

    def start_guards(self):
        for store, server in (("postgres", "postgres"), ("mysql", "mariadb")):
            guard = subprocess.check_output([self.program, "guard", server, "orders", "order/{id}"], text=True)
            if store == "postgres":
                self.sql(store, guard)
            else:
                client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{self.ports[3306]}", "-uapp", "-psecret", "shop"]
                subprocess.run(client, input=guard, text=True, check=True)
            self.sql(store, "CREATE TABLE payments (id serial PRIMARY KEY, order_id int, status varchar(20), amount int)")
            self.sql(store, "CREATE TABLE people (id serial PRIMARY KEY, boss_id int, points int, notes json)")
        pay = "UPDATE orders SET paid = paid + 1 WHERE id = wanted"
        self.sql("postgres", f"CREATE FUNCTION pay(wanted int) RETURNS void LANGUAGE sql AS '{pay}'")
        self.sql("postgres", "CREATE TABLE receipts (id int UNIQUE DEFERRABLE INITIALLY DEFERRED); CREATE SEQUENCE numbers")
        self.sql("mysql", f"CREATE PROCEDURE pay(wanted int) {pay}")
        self.sql("mysql", f"CREATE PROCEDURE pay_and_tell(wanted int) BEGIN {pay}; SELECT 7; END")

    def run_in_thread(self, server):
        self.stack.enter_context(server)
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        self.stack.callback(server.shutdown)
        return server.server_address[1]


class Row:
    """A new order in one store."""

    def __init__(self, world, store):
        self.world, self.store = world, store
        [self.id] = world.new_orders(store, 1)
        self.name = f"order/{self.id}"
        self.key = f"orders:{self.id}"
        self.add_one = f"UPDATE orders SET paid = paid + 1 WHERE id = {self.id}"
        self.select = f"SELECT paid FROM orders WHERE id = {self.id}"

    @property
    def paid(self):
        return self.world.paid(self.store, [self.id])[0]

    def take_over(self):
        """Ends the lease. Then another holder pays 100."""
        self.world.redis.delete(self.name)
        port = self.world.port[self.store, "deny"]
        with RedisLocks(self.world.redis, timeout=600)(self.name, 0) as token:
            if self.store == "redis":
                with redis.Redis("127.0.0.1", port) as client:
                    client.pipeline().execute_command("FENCE", token).incrby(self.key, 100).execute()
                return
            login = {"host": "127.0.0.1", "port": port, "user": "app", "password": "secret", "database": "shop"}
            connection = psycopg2.connect(**login) if self.store == "postgres" else pymysql.connect(ssl_disabled=True, **login)
            with closing(connection), connection.cursor() as cursor:
                cursor.execute(FENCE[self.store], [self.name, str(token)])
                cursor.execute("UPDATE orders SET paid = paid + 100 WHERE id = %s", [self.id])
                connection.commit()


@contextmanager
def refused(reason=Reason.STALE_TOKEN):
    with pytest.raises(FencedError) as caught:
        yield
    assert caught.value.reason is reason, caught.value


class Relay(socketserver.ThreadingTCPServer):
    """Passes bytes to the gate. Once, it can close a connection in place of the answer to a request."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.port = port
        self.sent = b""
        self.losing = None

    def lose_answer(self, request, answer=b""):
        """Both are patterns."""
        self.losing = request, answer

    def finish_request(self, client, _):
        doomed = None
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.port)) as gate:
            while True:
                source = select.select([client, gate], [], [])[0][0]
                piece = source.recv(65536)
                if not piece or (source is gate and doomed is not None and re.search(doomed, piece)):
                    return
                if source is client:
                    self.sent += piece
                    if self.losing and re.search(self.losing[0], piece):
                        doomed, self.losing = self.losing[1], None
                (gate if source is client else client).sendall(piece)

    def lose_commit(self, store):
        self.lose_answer(rb"COMMIT\b", b"COMMIT" if store == "postgres" else b"")


class AcceptAll(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


WAYS = {"pass": "missing: pass", "deny": "missing: deny", "observe": "mode: observe"}
SQL_RULE = "scope: transaction, match: {{ user: app }}, resource: {{ {0}resource }}, token: {{ {0}token }}"
HTTP_RULE = 'match: { path: "/orders/{id}" }, resource: "order/{id}", token: { header: Fencing-Token }'
RULES = {
    "postgres": SQL_RULE.format("startup_option: fencegate."),
    "mysql": SQL_RULE.format("connection_attribute: fencing_"),
    "redis": 'scope: transaction, match: { keys: "orders:{id}*" }, resource: "order/{id}", token: { connection: true }',
    "http": HTTP_RULE,
    "s3": HTTP_RULE,
}
FENCE = {
    "postgres": "SELECT set_config('fencegate.resource', %s, true), fencegate.set_config('fencegate.token', %s, true)",
    "mysql": "SET fencegate = ON, @fencing_resource = %s, @fencing_token = %s",
}
WITHOUT_GUARD = {
    "postgres": {"options": "-c fencing.guard=off"},
    "asyncpg": {"server_settings": {"fencing.guard": "off"}},
    "mysql": {"init_command": "SET @fencing_guard = 'off'"},
}
