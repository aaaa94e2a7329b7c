"""Runs one fencegate program, and the servers that it needs, in a scratch folder on loopback."""

import base64
import http.client
import json
import os
import re
import shutil
import signal
import socketserver
import subprocess
import tempfile
import threading
from contextlib import ExitStack, suppress
from http.server import ThreadingHTTPServer
from pathlib import Path

from harness import (
    POSTGRES_PROGRAMS,
    Postgres,
    free_port,
    listens,
    start_server,
    wait_until,
)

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


class Backend(socketserver.StreamRequestHandler):
    """Answers each HTTP request with 200. To a path with `lost` it gives no answer."""

    def handle(self):
        with suppress(ConnectionError):
            while line := self.rfile.readline():
                self.rfile.read(int(http.client.parse_headers(self.rfile).get("Content-Length", 0)))
                if b"lost" in line:
                    return
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


class Stage(ExitStack):
    """Ends all its processes when the `with` block ends.

    `ports` has the port of each server that was started. Programs get them as variables, such as `${REDIS}`.
    """

    def __init__(self, program):
        super().__init__()
        self.program = str(Path(program).resolve())
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        # PostgreSQL runs as another user.
        self.folder.chmod(0o777)
        self.ports = {}

    def environment(self, **more):
        usual = {"PATH": f"{POSTGRES_PROGRAMS}:/usr/bin:/bin", "HOME": self.folder, "PGHOST": "127.0.0.1"}
        return {name: str(value) for name, value in (usual | self.ports | more).items()}

    def attempt(self, command, text="", **variables):
        options = {"capture_output": True, "text": True, "timeout": PATIENCE}
        return subprocess.run(command, cwd=self.folder, env=self.environment(**variables), input=text, check=False, **options)

    def output(self, command, text="", **variables):
        done = self.attempt(command, text, **variables)
        assert done.returncode == 0, done
        return done.stdout

    def fencegate(self, *words, **variables):
        return self.output([self.program, *words], **variables)

    def spawn(self, command, log, variables=None, **options):
        environment = self.environment(**variables or {})
        with open(self.folder / log, "wb") as out:
            process = subprocess.Popen(command, cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=out, stderr=out, **options)
        self.callback(process.wait)
        self.callback(process.stdin.close)
        self.callback(process.kill)
        return process

    def start(self, *names):
        for name in names:
            self.ports[name.upper()] = port = free_port()
            getattr(self, f"_start_{name}")(port)

    def _start_http(self, port):
        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", port), Backend))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.callback(server.shutdown)

    def _start_redis(self, port):
        command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
        start_server(self, command, self.folder / "redis.log", lambda: listens(port), PATIENCE)

    def _start_etcd(self, port):
        client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
        options = f"""--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}
            --initial-advertise-peer-urls {peer} --initial-cluster default={peer} --data-dir etcd"""
        command = ["etcd", *options.split()]
        start_server(self, command, self.folder / "etcd.log", lambda: "true" in ask(port, "GET", "/health").text, PATIENCE)

    def _start_postgres(self, port):
        server = Postgres(self.folder / "postgres", "job", port)
        server.create(sql="CREATE DATABASE app\n")
        server.start(self, self.folder / "postgres.log", PATIENCE)

    def _start_mariadb(self, port):
        options = ["--no-defaults", f"--datadir={self.folder}/mariadb", f"--tmpdir={self.folder}", "--innodb-log-file-size=4M"]
        options += ["--user=root"] * (os.geteuid() == 0)
        self.output(["mariadb-install-db", *options, "--skip-test-db", "--debug-no-sync"])
        users = self.folder / "users.sql"
        users.write_text("CREATE DATABASE app;\nCREATE USER job;\nGRANT ALL ON *.* TO job WITH GRANT OPTION;\n")
        options += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={self.folder}/mariadb.socket", "--skip-name-resolve"]
        command = ["/usr/sbin/mariadbd", *options, f"--init-file={users}"]
        start_server(self, command, self.folder / "mariadb.log", lambda: self.attempt(self.client("mariadb")).returncode == 0, PATIENCE)

    def client(self, server):
        """The command that runs its input at `postgres`, `mariadb` or `redis`."""
        port = self.ports[server.upper()]
        return {
            "postgres": f"psql -XAtq -v ON_ERROR_STOP=1 -p {port} -U job app",
            "mariadb": f"mariadb --no-defaults -N -h 127.0.0.1 -P {port} -u job app",
            "redis": f"redis-cli -e -p {port}",
        }[server].split()

    def send(self, server, text):
        return self.output(self.client(server), text).strip()

    def lock(self, server):
        """The arguments of `hold` and `status` for the lock `nightly` at this server."""
        start = {"postgres": "postgres://job@", "mariadb": "mysql://job@", "redis": "redis://"}[server]
        return ["--lock", f"{start}127.0.0.1:{self.ports[server.upper()]}{'/app' * (server != 'redis')}", "--name", "nightly"]

    def etcd_store(self, prefix, **more):
        return {"kind": "etcd", "endpoints": [f"http://127.0.0.1:{self.ports['ETCD']}"], "prefix": prefix, **more}

    def etcd_keys(self, prefix):
        """The keys below `prefix` that outlast their writer: those without a lease.

        A gate refuses the keys of another cluster, so `CLUSTER` stands for the cluster's id.
        """
        found = self._ask_etcd("range", key=prefix, range_end=prefix + "~")
        lasting = [(one["key"], one.get("value", "")) for one in found.get("kvs", []) if "lease" not in one]
        cluster = self._etcd_cluster()
        return {base64.b64decode(key).decode(): base64.b64decode(value).decode().replace(cluster, "CLUSTER") for key, value in lasting}

    def put_etcd_keys(self, keys):
        cluster = self._etcd_cluster()
        for key, value in keys.items():
            self._ask_etcd("put", key=key, value=value.replace("CLUSTER", cluster))

    def _etcd_cluster(self):
        return f"{int(self._ask_etcd('range', key='x')['header']['cluster_id']):016x}"

    def _ask_etcd(self, verb, **members):
        body = {name: base64.b64encode(text.encode()).decode() for name, text in members.items()}
        return json.loads(ask(self.ports["ETCD"], "POST", f"/v3/kv/{verb}", body=body).text)


class Gate:
    """A configuration `NAME.yaml` with ports from the system, and its process. The log is `NAME.log`."""

    def __init__(self, stage, name, config):
        self.stage, self.name, self.file, self.process = stage, name, f"{name}.yaml", None
        self.admin = free_port()
        self.ports = {listener["name"]: free_port() for listener in config["listeners"]}
        self.write(config)

    def write(self, config):
        self.config = config
        listeners = [{**one, "bind": f"127.0.0.1:{self.ports[one['name']]}"} for one in config["listeners"]]
        # 0.11.0 needs the key `version`.
        whole = {"version": 2, "drain_delay": "0s", **config, "listeners": listeners, "admin": {"bind": f"127.0.0.1:{self.admin}"}}
        (self.stage.folder / self.file).write_text(json.dumps(whole, indent=1))

    def start(self, **options):
        """Returns when the gate is ready."""
        self.process = self.stage.spawn([self.stage.program, "serve", "-c", self.file], f"{self.name}.log", **options)

        def is_ready():
            assert self.process.poll() is None, self.log()
            return ask(self.admin, "GET", "/readyz").status == 200

        until(self.log, is_ready)
        return self

    def stop(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        return self.process.wait(PATIENCE)

    def command(self, *words):
        return self.stage.fencegate(*words, "-c", self.file)

    def log(self):
        return (self.stage.folder / f"{self.name}.log").read_text()

    def about(self):
        """What the gate declares to the other active gates."""

        def look():
            gates = json.loads(self.command("fences", "gates", "--json"))["gates"]
            return next(one.get("id") for one in gates if one["this"])

        key = f"{self.config['store']['prefix']}about:{until('the id of the gate', look)}"
        return self.stage.etcd_keys(key)[key]

    def put(self, path, token):
        return ask(self.ports["http"], "PUT", path, {"Fencing-Token": str(token)})

    def assert_requests(self, recorded, token, passes):
        """Runs the scripts of a gate of `rules.py`. `passes` says whether those that are fenced must succeed."""
        for kind in ["fenced", "unfenced"]:
            for listener, scripts in recorded[kind].items():
                for script in scripts:
                    done = self.stage.attempt(["bash", "-ec", script], PORT=self.ports[listener], TOKEN=token)
                    assert (done.returncode == 0) == (passes or kind == "unfenced"), f"with the token {token}: {done}\n{self.log()}"


class LockedAccount:
    """The account `worker` of MariaDB, and its lock-down."""

    def __init__(self, stage):
        stage.send("mariadb", "CREATE USER worker; GRANT SELECT, INSERT ON app.* TO worker")
        rule = {"name": "job", "match": {"user": "worker"}, "resource": "app", "token": {"connection_attribute": "fencing_token"}}
        listener = {"name": "mysql", "protocol": "mysql", "upstream": {"url": "tcp://127.0.0.1:${MARIADB}"}, "rules": [rule]}
        self.gate = Gate(stage, "lock-down", {"listeners": [listener]})

    def step(self, *flags):
        """The SQL that `lock-down` prints."""
        printed = self.gate.command("lock-down", "--gate", "127.0.0.1", *flags)
        return "".join(re.findall(r"(?m)^    (.*\n)", printed))


def crashed_with_sessions(stage, recorded):
    """A gate of `rules.SESSIONS` that was killed after it had recorded the session of each holder."""
    stage.ports["ABSENT"] = free_port()
    stage.send("postgres", recorded["postgres"])
    gate = Gate(stage, "crashed", {**recorded["config"], "store": stage.etcd_store("/crashed/", owner_ttl="3s")}).start()
    for number, (listener, script) in enumerate(recorded["holders"]):
        stage.spawn(["bash", "-ec", script], "holder.log", {"PORT": gate.ports[listener], "TOKEN": 34})
        until(gate.log, lambda number=number: len(stage.etcd_keys("/crashed/session:")) > number)
    gate.stop(signal.SIGKILL)
    return gate


def renamed(config, start):
    """The configuration with other names for all resources that its rules name."""
    return json.loads(re.sub(r'(?<="resource": ")', start, json.dumps(config)))


def write_keys(file, keys):
    file.write_text("".join(f"{key}\n{value}\n" for key, value in keys.items()))


def read_keys(file):
    lines = file.read_text().splitlines()
    return dict(zip(lines[::2], lines[1::2], strict=True))


def copy_folder(stem, folder):
    """A snapshot has each file NAME of a folder as STEM.NAME, and the folder's export as STEM.jsonl."""
    folder.mkdir()
    for file in stem.parent.glob(f"{stem.name}.*"):
        if file.suffix != ".jsonl":
            shutil.copyfile(file, folder / file.suffix[1:])
