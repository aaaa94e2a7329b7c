"""A real gate with a listener for each protocol, and the traffic of an incident. Client N is 127.0.0.N."""

import contextlib
import http.client
import http.server
import pathlib
import socket
import struct
import subprocess
import threading

from browser import PATIENCE
from harness import free_port, wait_until

TOKEN = "the-admin-token-of-this-test"
# Nothing listens on port 1.
CONFIG = """
store: { kind: file, path: %(folder)s/marks }
admin: { bind: "127.0.0.1:%(admin)d", token_file: %(folder)s/token }
log: { level: error }
locks:
  - { name: jobs, url: "etcd://127.0.0.1:1", lock: "locks/{id}", resource: "backup/{id}" }
  - { name: terms, url: "exec:echo 5", lock: term, resource: share/restored }
  - { name: tables, lock: "tables/{id}", resource: "share/table-{id}" }
listeners:
  - name: files
    bind: "127.0.0.1:%(http)d"
    upstream: { url: "http://127.0.0.1:%(backend)d", settle_after: 10m }
    rules:
      - { name: backups, match: { path: "/backup/{id}" }, resource: "backup/{id}", token: { query: token } }
      - { name: logs, match: { path: "/logs/{id}" }, resource: "logs/{id}", token: { header: Fencing-Token }, mode: observe }
      - { name: share, match: { path: "/{share}/{*rest}" }, resource: "share/{share}", token: { header: Fencing-Token } }
  - name: cache
    bind: "127.0.0.1:%(redis)d"
    protocol: redis
    upstream: { url: "unix:%(folder)s/redis" }
    unmatched: { writes: pass }
    rules: [{ name: orders, match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true } }]
  - name: ledger
    bind: "127.0.0.1:%(postgres)d"
    protocol: postgres
    upstream: { url: "tcp://127.0.0.1:1", settle_after: 5s }
    rules: [{ name: all, match: { database: ledger }, resource: "pg/{database}", token: { startup_option: fencegate.token } }]
  - name: shop
    bind: "127.0.0.1:%(mysql)d"
    protocol: mysql
    upstream: { url: "tcp://127.0.0.1:1", settle_after: 5s }
    rules: [{ name: all, match: { database: shop }, resource: "mysql/{database}", token: { connection_attribute: token } }]
  - name: queue
    bind: "127.0.0.1:%(tcp)d"
    protocol: tcp
    upstream: { url: "tcp://127.0.0.1:%(backend)d", settle_after: 5s }
    rules: [{ name: all, resource: queue, token: { preface: true } }]
  - name: watched
    bind: "127.0.0.1:%(watched)d"
    upstream: { url: "http://127.0.0.1:%(backend)d", settle_after: 10m }
    mode: observe
"""


class Backend(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        if not self.path.endswith("/lost"):
            self.wfile.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")

    do_GET = do_PUT


class Stage:
    def __init__(self, program, folder, cleanup):
        self.program, self.folder, self.cleanup = program, pathlib.Path(folder), cleanup
        backend = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend)
        threading.Thread(target=backend.serve_forever, daemon=True).start()
        self.ports = {name: free_port() for name in ("admin", "http", "redis", "postgres", "mysql", "tcp", "watched")}
        (self.folder / "token").write_text(TOKEN)
        (self.folder / "fencegate.yaml").write_text(CONFIG % dict(self.ports, folder=folder, backend=backend.server_port))
        self.spawn("redis-server", "--port", "0", "--unixsocket", f"{folder}/redis", "--save", "")
        wait_until("Redis", (self.folder / "redis").exists, PATIENCE)
        self.start_gate()

    def spawn(self, *command):
        process = subprocess.Popen(command, cwd=self.folder, stdout=subprocess.DEVNULL)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start_gate(self):
        self.gate = self.spawn(self.program, "serve", "-c", "fencegate.yaml")
        wait_until("the gate", self.is_ready, PATIENCE)

    def is_ready(self):
        assert self.gate.poll() is None, "the gate has ended"
        with contextlib.suppress(ConnectionError):
            return self.status("admin", "GET", "/readyz") == 200

    def status(self, port, method, path, headers=None, client=1):
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[port], PATIENCE, (f"127.0.0.{client}", 0))
        with contextlib.closing(connection):
            connection.request(method, path, headers=headers or {})
            return connection.getresponse().status

    def put(self, client, path, token=None):
        return self.status("http", "PUT", path, token and {"Fencing-Token": str(token)}, client)

    def send(self, client, port, data):
        """The connection stays open, and its answer isn't read."""
        connection = socket.create_connection(("127.0.0.1", self.ports[port]), PATIENCE, (f"127.0.0.{client}", 0))
        self.cleanup.enter_context(connection).sendall(data)

    def play_incident(self):
        login = b"\0\3\0\0user\0app\0database\0ledger\0\0"
        self.send(31, "redis", b"SET orders:17 paid\r\n")
        self.send(32, "postgres", struct.pack("!I", len(login) + 4) + login)
        self.send(33, "mysql", b"")
        self.send(34, "tcp", b"FENCE queue x\n")
        for n in range(50):
            self.put(40, f"/team-{n:02}/a", 100 + n)
        for token in range(1, 6):
            self.put(21 + token % 2, "/billing/run", token)
        for token in (8, 8, 7):
            self.put(23, "/logs/web", token)
        self.put(24, "/photos/a", 2**53 + 1)
        assert self.put(25, "/exports/lost", 1) == 502
        self.send(26, "http", b"PUT /exports/a HTTP/1.1\r\nHost: a\r\nFencing-Token: 2\r\nContent-Length: 0\r\n\r\n")
        # Job 11 pauses, job 12 takes over, and job 11 wakes up.
        for client, token, status in [(11, 33, 204), (12, 34, 204)] + [(11, 33, 412)] * 3:
            assert self.put(client, "/docs/report.pdf", token) == status
