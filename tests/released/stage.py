"""Runs one fencegate program, and the servers that it needs, in a scratch folder on loopback."""

import base64
import http.client
import json
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path

from harness import free_port, listens, start_server, wait_until

PATIENCE = 60


def until(what, look):
    """Asks until `look` returns something. A server that doesn't listen yet counts as nothing."""
    return wait_until(what, look, PATIENCE, 0.02, (OSError,))


def ask(port, method, path, fields=None, body=None):
    """The answer to one HTTP request, with its body in `text`. A `body` is sent as JSON."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    fields = dict(fields or {})
    if body is not None:
        body, fields["Content-Type"] = json.dumps(body), "application/json"
    connection.request(method, path, body, fields)
    answer = connection.getresponse()
    answer.text = answer.read().decode()
    connection.close()
    return answer


def connect(port, first=b""):
    connection = socket.create_connection(("127.0.0.1", port), PATIENCE)
    connection.sendall(first)
    return connection


class Backend(socketserver.StreamRequestHandler):
    """Answers each HTTP request with 200 and the request's head. To a path with `lost` it gives no answer."""

    def handle(self):
        head = b""
        try:
            for line in self.rfile:
                head += line
                if line == b"\r\n":
                    if b"lost" in head:
                        return
                    self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(head), head))
                    head = b""
        except ConnectionError:
            pass


class Stage(ExitStack):
    """Ends all its processes when the `with` block ends."""

    def __init__(self, program):
        super().__init__()
        self.program = str(Path(program).resolve())
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))

    def run(self, *words):
        return subprocess.run(
            [self.program, *words],
            cwd=self.folder,
            input="",
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )

    def spawn(self, command, log, **options):
        with open(self.folder / log, "ab") as out:
            process = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, **options
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def backend(self, handler=Backend):
        server = self.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.callback(server.shutdown)
        return server.server_address[1]

    def redis(self):
        port = free_port()
        command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
        start_server(self, command, self.folder / "redis.log", lambda: listens(port), PATIENCE)
        return port

    def etcd(self):
        port = free_port()
        client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
        options = f"""--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}
            --initial-advertise-peer-urls {peer} --initial-cluster default={peer} --data-dir etcd"""
        command = ["etcd", *options.split()]
        start_server(self, command, self.folder / "etcd.log", lambda: "true" in ask(port, "GET", "/health").text, PATIENCE)
        return port


def etcd_keys(port, prefix):
    """The cluster's id, and the keys below `prefix` that outlast their writer: those without a lease."""
    key, end = (base64.b64encode(text.encode()).decode() for text in [prefix, prefix + "~"])
    found = json.loads(ask(port, "POST", "/v3/kv/range", body={"key": key, "range_end": end}).text)
    lasting = [[one["key"], one.get("value", "")] for one in found["kvs"] if "lease" not in one]
    return int(found["header"]["cluster_id"]), [[base64.b64decode(text).decode() for text in one] for one in lasting]


class Gate:
    """A configuration `NAME.yaml` with ports from the system, and its process. The log is `NAME.log`."""

    def __init__(self, stage, name, config):
        self.stage, self.name, self.file, self.process = stage, name, f"{name}.yaml", None
        self.admin = free_port()
        self.ports = {listener["name"]: free_port() for listener in config["listeners"]}
        listeners = [{**one, "bind": f"127.0.0.1:{self.ports[one['name']]}"} for one in config["listeners"]]
        admin = {**config.get("admin", {}), "bind": f"127.0.0.1:{self.admin}"}
        self.config = {"version": 1, **config, "listeners": listeners, "admin": admin}
        self.write()

    def write(self):
        (self.stage.folder / self.file).write_text(json.dumps(self.config, indent=1))

    def start(self, status=200, **options):
        """Returns when `/readyz` has this status, which is 503 for a standby."""
        self.process = self.stage.spawn([self.stage.program, "serve", "-c", self.file], f"{self.name}.log", **options)

        def is_ready():
            assert self.process.poll() is None, self.log()
            return ask(self.admin, "GET", "/readyz").status == status

        until(f"the gate {self.name}", is_ready)
        return self

    def stop(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        return self.process.wait(PATIENCE)

    def log(self):
        return (self.stage.folder / f"{self.name}.log").read_text()

    def put(self, path, token, listener="http"):
        return ask(self.ports[listener], "PUT", path, {} if token is None else {"Fencing-Token": str(token)})
