"""Uses a fencegate program as other programs do, and prints a fact on each line: tour.py PROGRAM

The tour leaves out what the program doesn't have, so it also runs with older releases.
"""

import json
import re
import signal
import socketserver
import struct
import subprocess
import sys
from contextlib import suppress

import configs
import facts
from harness import free_port
from stage import Gate, Stage, ask, connect, until

# The log lines that say what happened to a resource or to the gate. The others are for people.
RECORDS = ("raised", "refused", "observed:", "an operator has reset", "the store's answer", "listening", "ready")


class Tour:
    def __init__(self, stage, log_format="json"):
        self.stage = stage
        self.facts = set(facts.commands(stage))
        self.facts.update(facts.keys(json.loads(stage.run("schema").stdout)))
        self.backend, self.redis = stage.backend(), stage.redis()
        listeners = configs.first_protocols(self.backend, self.redis, free_port())
        if "key .listeners[](postgres): object" in self.facts:
            listeners += configs.databases(free_port(), stage.backend(MysqlStub))
        self.gate = Gate(stage, "gate", {"log": {"format": log_format}, "listeners": listeners})

    def has(self, command):
        return f"command fencegate {command}" in self.facts

    def run(self, line, *more, case=""):
        """Notes the exit code, and the members of an output in JSON. `more` are words that differ between runs."""
        words = line.split()
        if not self.has(words[0]) and words[0] != "--version":
            return ""
        done, name = self.stage.run(*words, *more), f"`{line}`{case and ' ' + case}"
        self.facts.add(f"exit {name}: {done.returncode}")
        if done.stdout.startswith("{") and words[0] != "schema":
            for text in [done.stdout] if "--json" in words else done.stdout.splitlines():
                self.facts.update(facts.members(f"output {name}", json.loads(text)))
        return done.stdout

    def api(self, line, body=None, case="", gate=None, fields=None):
        answer = ask((gate or self.gate).admin, *line.split(), fields, body)
        if answer.status != 404 or case:
            self.facts.update(facts.answer(f"admin {line}{case and ' ' + case}", answer))
        return answer

    def with_a_folder(self):
        self.gate.start()
        events = connect(self.gate.admin, b"GET /api/v1/events HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").makefile()
        next(line for line in events if line.startswith("data:"))
        for part in [self.http, self.redis_replies, self.tcp, self.databases, self.operator, self.admin, self.hold]:
            part()
        self.events(events)
        self.run("store inspect -c gate.yaml", case="while the gate runs")
        self.run("serve -c gate.yaml", case="twice")
        self.facts.add(f"exit serve after a lost answer: {self.hurry(self.gate)}")

    def hurry(self, gate):
        """Repeats the signal, so that the gate doesn't wait for the lost answers."""
        until("the end", lambda: gate.process.send_signal(signal.SIGTERM) or gate.process.poll() is not None)
        return gate.process.returncode

    def http(self):
        gate = self.gate
        for listener, path in [("http", "/http/a"), ("s3", "/s3/a"), ("http", "/http-observed/a")]:
            for case, token in [("raised", 34), ("current", 34), ("stale", 33), ("missing", None), ("malformed", "x")]:
                self.facts.update(facts.answer(f"answer {path} {case}", gate.put(path, token, listener)))
        gate.put("/step/a", 1)
        # On a busy disk, a client's raise could outlast this rule's drain_timeout.
        ask(gate.admin, "POST", "/api/v1/fences/raise", body={"resource": "hasty/lost", "token": "1"})
        cases = [("/step/a", 99), ("/open/a", None), ("/far/a", 1), ("/denied", 1), ("/other", 1), ("/http/../a", 1)]
        for path, token in [*cases, ("/http/lost", 1), ("/hasty/lost", 1), ("/hasty/lost", 2)]:
            self.facts.update(facts.answer(f"answer {path} {token}", gate.put(path, token)))
        self.facts.update(facts.answer("answer /down/a", gate.put("/down/a", 1, "down")))
        stale = {"Fencing-Token": "33"}
        for method, more in [("HEAD", {}), ("PUT", {"If-Match": "*"}), ("POST", {"X-HTTP-Method-Override": "PUT"})]:
            self.facts.update(
                facts.answer(f"answer {method} {list(more)}", ask(gate.ports["http"], method, "/http/a", stale | more))
            )
        self.facts.update(
            f"forwarded header {name.lower()}" for name in re.findall(r"(?m)^([\w-]+):", gate.put("/http/a", 34).text)
        )

    def redis_replies(self):
        cases = [(34, "SET redis:a 1"), (33, "SET redis:a 1"), ("x", "SET redis:a 1"), (None, "SET redis:a 1")]
        cases += [(34, "SET other 1"), (34, "FLUSHALL"), (34, "SET redis-observed:a 1"), (33, "SET redis-observed:a 1")]
        for token, command in cases:
            name = "PING" if token is None else f"CLIENT SETNAME fencing-token={token}"
            with connect(self.gate.ports["redis"], f"{name}\r\n{command}\r\n".encode()) as connection:
                replies = connection.makefile()
                reply = [replies.readline(), replies.readline()][1]
            self.facts.add(f"redis {token} {command}: {' '.join(reply.split()[:3])}")

    def tcp(self):
        for name in ["tcp", "tcp-observed"]:
            for token in [34, 33]:
                reply = b""
                first = f"FENCE {name} {token}\nGET / HTTP/1.1\r\n\r\n".encode()
                with suppress(ConnectionError), connect(self.gate.ports[name], first) as connection:
                    reply = connection.recv(4096)
                self.facts.add(f"{name} {token}: {'forwarded' if reply else 'closed'}")

    def databases(self):
        if "postgres" not in self.gate.ports:
            return
        for name, login in [("postgres", postgres_error), ("mysql", mysql_error)]:
            ask(
                self.gate.admin,
                "POST",
                "/api/v1/fences/raise",
                body={"resource": name, "token": "34", "format": "integer"},
            )
            self.facts.update(f"{name} {token}: {login(self.gate.ports[name], token)}" for token in ["33", "x"])

    def operator(self):
        for line in [
            "raise http/b 7 --new --json",
            "raise http/b 6",
            "raise http/b x",
            "raise http/typo 1",
            "raise http/b 99999999",
            "reset http/a 30 --reason typo",
            "reset http/a 30 --reason typo --yes --json",
            "list --limit 1 --json",
            "list --all --json",
            "show http/a --json",
            "show http/typo",
            "audit --json",
        ]:
            self.run(f"fences -c gate.yaml {line}")
        for line in ["health", "health --ready", "reload"]:
            self.run(f"{line} -c gate.yaml")

    def admin(self):
        gets = "healthz readyz api/v1/fences api/v1/fences?limit=1 api/v1/fences?resource=http/a api/v1/audit api/v1/status"
        gets += " api/v1/fences/search?text=http api/v1/fences/waiting api/v1/refusals api/v1/timelines api/v1/rules"
        for path in ["", *gets.split()]:
            self.api(f"GET /{path}")
        self.api("POST /api/v1/fences/raise", {"resource": "http/c", "token": "5"})
        self.api("POST /api/v1/fences/reset", {"resource": "http/c", "token": "4", "reason": "typo"})
        self.api(
            "POST /api/v1/explain", {"listener": "http", "words": ["PUT", "/http/a"], "headers": ["Fencing-Token: 1"]}
        )
        self.api("POST /api/v1/upstreams/check", {})
        self.api("POST /api/v1/config/reload", {})
        self.api("POST /api/v1/fences/raise", {"resource": "http/c", "token": "3"}, "lower")
        self.api("POST /api/v1/fences/raise", {"resource": "http/lost", "token": "3", "timeout": "50ms"}, "in doubt")
        self.api("POST /api/v1/fences/raise", {}, "empty")
        self.api("GET /api/v1/fences?resource=typo", case="unknown")
        self.api("GET /api/v1/fences", case="of another site", fields={"Host": "other.test"})
        self.api("GET /typo", case="unknown")
        self.api("DELETE /api/v1/fences")
        # These come with the first question for the role of Redis, some seconds after the start.
        until("the upstream's metrics", lambda: "upstream_primary{" in ask(self.gate.admin, "GET", "/metrics").text)
        self.facts.update(facts.metrics(self.api("GET /metrics").text))
        self.api("GET /metrics", case="as OpenMetrics", fields={"Accept": "application/openmetrics-text"})
        self.facts.update(facts.values("config", json.loads(ask(self.gate.admin, "GET", "/api/v1/config").text)))

    def hold(self):
        url = f"http://127.0.0.1:{self.gate.ports['http']}"
        held = self.run(
            "hold", "--lock", "exec:echo 5", "--", "sh", "-c", "env; exit 3", case="with a job that exits with 3"
        )
        self.facts.update(f"hold sets {line}" for line in held.splitlines() if line.startswith("FENCING_"))
        for case, words in {
            "without the command": ["--lock", "exec:echo 5", "--", "./typo"],
            "with a command that can't be run": ["--lock", "exec:echo 5", "--", "./gate.yaml"],
            "with a job that is killed": ["--lock", "exec:echo 5", "--", "sh", "-c", "kill -9 $$"],
            "without the lock": ["--lock", "exec:false", "--try", "--", "true"],
            "with a stale claim": ["--lock", "exec:echo 5", "--claim", f"{url}/http/a", "--", "true"],
            "with a wrong URL": ["--lock", "typo://", "--", "true"],
        }.items():
            self.run("hold", *words, case=case)
        self.run("bypass", "--store", f"redis://127.0.0.1:{self.redis}", case="at an open store")
        self.run("bypass", "--store", f"{url}/http", case="at a gate")

    def events(self, stream):
        """Reads up to the event of one more raise."""
        self.gate.put("/http/last", 1)
        for line in stream:
            if line.startswith("data:"):
                event = json.loads(line.removeprefix("data:"))
                self.facts.update(facts.members(f"event {event['type']} {event.get('listener', '-')}", event))
                if event.get("resource") == "http/last":
                    return

    def without_a_gate(self):
        (self.stage.folder / "wrong.yaml").write_text("version: 1\ntypo: 1\n")
        Gate(self.stage, "copy", {**self.gate.config, "store": {"path": "copy"}})
        for line in [
            "check -c gate.yaml",
            "check -c wrong.yaml",
            "check -c typo.yaml",
            "serve -c wrong.yaml",
            "explain -c gate.yaml PUT /http/a",
            "explain -c gate.yaml --listener typo PUT /http/a",
            "explain -c gate.yaml --listener tcp --resource a --token 1",
            "fences typo",
            "store inspect -c gate.yaml --json",
            "store export -c gate.yaml",
            "store export -c gate.yaml marks.jsonl",
            "store import -c copy.yaml marks.jsonl",
            "store import -c copy.yaml wrong.yaml",
            "store adopt -c gate.yaml --reason typo",
            "generate completions bash",
        ]:
            self.run(line)
        self.run("--version")
        for line in ["health", "reload", "fences list"]:
            self.run(f"{line} -c gate.yaml", case="without a gate")
        if self.has("fences history"):
            self.run("fences history http/a --log gate.log --json")
            self.run("fences history http/a --log typo.log")
        for line in map(json.loads, self.gate.log().splitlines()):
            # Whether refusals are summed up depends on the speed of the tour.
            if (message := line["message"]).startswith(RECORDS) and "again and again" not in message:
                source = line.get("rule" if message.startswith("observed") else "listener", "-")
                self.facts.update(facts.members(f'log "{message}" {source}', line))

    def with_etcd(self):
        certificate = (
            "req -x509 -newkey ed25519 -nodes -subj /CN=a -addext subjectAltName=DNS:a -keyout key.pem -out cert.pem"
        )
        subprocess.run(["openssl", *certificate.split()], cwd=self.stage.folder, capture_output=True, check=True)
        (self.stage.folder / "secret").write_text("a-secret-that-is-long-enough")
        config, etcd = (
            configs.many_keys(self.backend, self.redis, port := self.stage.etcd()),
            f"etcd://127.0.0.1:{port}",
        )
        if "key .locks: array" in self.facts:
            config["locks"] = [{"name": "jobs", "url": etcd, "lock": "locks/{key}", "resource": "plain/{key}"}]
        active = Gate(self.stage, "active", config).start()
        standby = Gate(self.stage, "standby", config).start(503)
        until("the standby's first look", lambda: json.loads(ask(standby.admin, "GET", "/readyz").text)["owner"])
        token = {"Authorization": "Bearer a-secret-that-is-long-enough"}
        self.api("GET /readyz", case="with etcd", gate=active)
        self.api("GET /readyz", case="of a standby", gate=standby)
        self.api("GET /api/v1/fences", case="without the token", gate=active)
        self.api("GET /api/v1/fences", case="of a standby", gate=standby, fields=token)
        self.facts.update(facts.answer("answer of a standby", standby.put("/plain/a", 1, "plain")))
        self.run("health --ready -c standby.yaml")
        self.facts.update(
            facts.values("config with etcd", json.loads(ask(active.admin, "GET", "/api/v1/config", token).text))
        )
        with suppress(ConnectionError), connect(active.ports["tls"], b"GET / HTTP/1.1\r\n\r\n") as connection:
            connection.makefile("rb").read()
        awaited = ["tls_handshake_failures_total{", *["lock_service_up{"] * ("locks" in config)]
        until("the metrics", lambda: all(name in ask(active.admin, "GET", "/metrics", token).text for name in awaited))
        self.facts.update(facts.metrics(ask(active.admin, "GET", "/metrics", token).text))
        self.facts.add(f"exit serve after SIGTERM: {standby.stop()}")


def postgres_error(port, token):
    """The SQLSTATE that refuses this login."""
    body = b"\0\3\0\0user\0a\0database\0a\0" + f"fencegate.token\0{token}\0\0".encode()
    with connect(port, struct.pack(">I", len(body) + 4) + body) as connection:
        return re.search(rb"\0C(\w{5})\0", connection.makefile("rb").read())[1].decode()


# PROTOCOL_41, SECURE_CONNECTION, PLUGIN_AUTH and CONNECT_ATTRS.
MYSQL_FLAGS = 0x200 | 0x8000 | 0x80000 | 0x100000


def mysql_packet(number, body):
    return len(body).to_bytes(3, "little") + bytes([number]) + body


class MysqlStub(socketserver.StreamRequestHandler):
    """Greets, and says OK to every packet. The gate refuses a token only after the server has accepted the login."""

    def handle(self):
        flags = struct.pack("<HBHHB10x", MYSQL_FLAGS & 0xFFFF, 33, 2, MYSQL_FLAGS >> 16, 21)
        with suppress(ConnectionError):
            self.request.sendall(
                mysql_packet(0, b"\n8.0.0\0\1\0\0\0saltsalt\0" + flags + b"saltsaltsalt\0mysql_native_password\0")
            )
            while head := self.rfile.read(4):
                self.rfile.read(int.from_bytes(head[:3], "little"))
                self.request.sendall(mysql_packet(head[3] + 1, b"\0\0\0\2\0\0\0"))


def mysql_error(port, token):
    """The number and the SQLSTATE of the error that refuses this login."""
    attributes = b"\rfencing_token" + bytes([len(token)]) + token.encode()
    login = (
        struct.pack("<IIB23x", MYSQL_FLAGS, 1 << 24, 33) + b"a\0\0mysql_native_password\0" + bytes([len(attributes)])
    )
    with connect(port) as connection:
        packets = connection.makefile("rb")
        packets.read(int.from_bytes(packets.read(4)[:3], "little"))
        connection.sendall(mysql_packet(1, login + attributes))
        number, state = struct.unpack("<5xHx5s", packets.read(13))
    return f"{number} {state.decode()}"


def all_facts(program):
    with Stage(program) as stage:
        tour = Tour(stage)
        tour.with_a_folder()
        tour.without_a_gate()
        tour.with_etcd()
        return "".join(f"{fact}\n" for fact in sorted(tour.facts))


if __name__ == "__main__":
    sys.stdout.write(all_facts(sys.argv[1]))
