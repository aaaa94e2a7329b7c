"""Plays `rows.py` for one protocol, with a job under `--via` and one under `--catch` side by side.
They take turns in having `--exact`.

Arguments: the protocol, a folder that isn't used, and fencegate. `SCENARIO=TEXT` chooses rows by name.
Without that, or `FENCEGATE_LONG=1`, a row for several protocols is played with only one of them.
The exit code is 77 if this machine has no sandbox.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rows
import sandbox
import servers
from job import CLIENTS
from servers import GATE_PORT, HIDDEN_PORT, STORE_PORT, Server, until
from setting import DATA, PATIENCE

JOB = Path(__file__).resolve().with_name("job.py")
PROTOCOL = sys.argv[1]
FENCEGATE = str(Path(sys.argv[3]).resolve())
WAYS = {"via": "--via=STORE", "catch": f"--catch=127.0.0.1:{STORE_PORT}"}
BEFORE_JOBS = ["LENIENT", "TWO_GATES", "FOLLOW"]


class Job:
    def __init__(self, name, options):
        self.name = name
        self.log = Path(f"{name}.log")
        self.is_exact = "--exact" in options
        self.unanswered = 1
        command = [FENCEGATE, "hold", *options, "--", sys.executable, "-B", JOB, PROTOCOL, str(STORE_PORT)]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def begin(self, step):
        print(step.replace("#", self.name), file=self.process.stdin, flush=True)
        self.unanswered += 1

    def wait(self):
        while self.unanswered:
            assert self.process.stdout.readline(), self.log.read_text()
            self.unanswered -= 1

    def end(self):
        self.process.communicate(timeout=PATIENCE)
        return self.process.returncode


class Scene:
    def __init__(self):
        self.store = servers.start_store(PROTOCOL)
        self.gate = None
        self.etcd = None

    def play(self, number, steps):
        """Returns the ended jobs."""
        self.listener = servers.listener(PROTOCOL)
        self.start_gate()
        self.start_jobs(number, steps)
        for step in steps:
            verb, *rest = step.split(maxsplit=1)
            if not verb.isupper():
                self.let_jobs(step)
            elif verb not in BEFORE_JOBS:
                getattr(self, verb.lower())(*rest)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Job.end, self.jobs))
        self.start_store()
        return self.jobs

    def start_jobs(self, number, steps):
        url = servers.URLS[PROTOCOL].format(("127.0.0.1:9," if "TWO_GATES" in steps else "") + f"127.0.0.1:{GATE_PORT}")
        options = ["--lock=exec:echo 7", "--ttl=10m"]
        if "FOLLOW" in steps:
            self.etcd = self.etcd or Server("etcd", lambda: socket.create_connection(("127.0.0.1", 2379)))
            options = [f"--follow=etcd://127.0.0.1:2379/row{number}", "--identity=me"]
        levels = [[], []] if "LENIENT" in steps else [["--strict"], ["--strict", "--exact"]]
        self.jobs = [
            Job(f"{name}{number}-", [*options, *levels[turn % 2], f"{way}={url}"]) for turn, (name, way) in enumerate(WAYS.items(), number)
        ]
        for job in self.jobs:
            job.wait()
        if "FOLLOW" in steps:
            subprocess.Popen(["etcdctl", "elect", f"row{number}", "me"], stdout=subprocess.DEVNULL)
            self.says("the command leads")

    def let_jobs(self, step):
        for job in self.jobs:
            job.begin(step.removeprefix("&"))
        if step.startswith("&"):
            # If the request isn't on its way by then, it fails in another way, with the same exit code.
            time.sleep(0.3)
            return
        for job in self.jobs:
            job.wait()

    def start_store(self):
        if not self.store.is_running():
            self.store = servers.start_store(PROTOCOL)

    def kill_store(self):
        self.store.kill()

    def freeze_store(self):
        self.store.signal(signal.SIGSTOP)

    def start_gate(self, port=GATE_PORT):
        """The new gate has no marks, so it waits for nothing."""
        self.kill_gate()
        shutil.rmtree("marks", ignore_errors=True)
        self.serve(self.listener, port)

    def serve(self, listener, port=GATE_PORT):
        listener = listener | {"bind": f"127.0.0.1:{port}"}
        config = {"store": {"kind": "file", "path": "marks"}, "shutdown_timeout": "10s", "listeners": [listener]}
        Path("gate.yaml").write_text(json.dumps(config))
        self.gate = Server(f"{FENCEGATE} serve -c gate.yaml", lambda: socket.create_connection(("127.0.0.1", port)))

    def kill_gate(self):
        if self.gate:
            self.gate.kill()

    def stop_gate(self):
        """Begins a clean stop, in which the gate itself ends the sessions."""
        def is_closed():
            return not subprocess.check_output(["ss", "-Hlt", f"sport = {GATE_PORT}"])

        if not is_closed():
            self.gate.process.terminate()
        until(is_closed, "the gate's stop")

    def restart_gate(self):
        self.stop_gate()
        self.gate.process.wait(PATIENCE)
        self.start_gate()

    def freeze_gate(self):
        self.gate.signal(signal.SIGSTOP)

    def resume_gate(self):
        self.gate.signal(signal.SIGCONT)

    def crash(self, drain_timeout):
        """The gate has crashed after an older holder's write."""
        # After a reset, `hold` checks its token at the gate. That must not come before the older holder.
        self.start_gate(HIDDEN_PORT)
        older = start_other(1, HIDDEN_PORT)
        older.wait()
        self.kill_gate()
        older.end()
        self.serve(self.listener | {"rules": [rule | {"drain_timeout": drain_timeout} for rule in self.listener["rules"]]})

    def other_holder(self, token):
        other = start_other(token)
        other.wait()
        other.end()

    def older_write(self):
        self.freeze_store()
        start_other(1)
        until(lambda: subprocess.check_output(["ss", "-Ht", f"sport = {STORE_PORT}"]).count(b"ESTAB"), "the older write")

    def overload(self):
        self.listener["limits"] = {"max_waiting": 1}
        self.crash("99s")
        other = start_other(7)
        until(other.log.read_text, "the other job's wait, or its refusal by a full queue")

    def logins(self):
        self.listener["clients"] = [servers.client(PROTOCOL, name) for name in ("job", "reader")]
        self.start_gate()

    def impatient(self):
        self.listener["upstream"]["response_timeout"] = "2s"
        self.start_gate()

    def says(self, words):
        until(lambda: all(words in job.log.read_text() for job in self.jobs), words)

    def logs(self, words):
        until(lambda: words in Path("log").read_text(), words)

    def block(self, step):
        """The jobs begin a step that waits for an advisory lock."""
        self.blocker = CLIENTS[PROTOCOL](STORE_PORT)
        self.blocker.send("SELECT pg_advisory_lock(1)")
        self.let_jobs(f"&{step}")
        question = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        until(lambda: self.blocker.send(question).fetchone()[0] == len(self.jobs), "the jobs' statements")

    def unblock(self):
        self.blocker.connection.close()

    def stays_silent(self):
        time.sleep(4)
        self.store.signal(signal.SIGCONT)
        assert [job.log.read_text() for job in self.jobs] == ["", ""]


def start_other(token, port=GATE_PORT):
    url = servers.URLS[PROTOCOL].format(f"127.0.0.1:{port}")
    other = Job(f"other{token}", [f"--lock=exec:echo {token}", "--ttl=10m", f"--via=STORE={url}"])
    other.begin("connect")
    other.begin("write a/other")
    return other


def faults(scene, number, row):
    name, _, code, steps = row
    for job in scene.play(number, steps.split("; ")):
        store = CLIENTS[PROTOCOL](STORE_PORT)
        lacks = [key for key in re.findall(r"\w[/:]#\d", steps) if not store.read(key.replace("#", job.name))]
        wanted = (76 if job.is_exact else 0) if code == rows.ONLY_EXACT else code
        lacks_advice = code == rows.ONLY_EXACT and "--exact" not in job.log.read_text()
        if job.process.returncode != wanted or lacks_advice or (row in rows.COMPARED and bool(lacks) != bool(code)):
            yield f"{PROTOCOL}, {job.name} {name}: exit code {job.process.returncode}, the store lacks {lacks}\n{job.log.read_text()}"


def choose():
    """The protocols of a row take turns, so that a short run plays each row once."""
    plays_all = os.environ["FENCEGATE_LONG"] == "1" or os.environ["SCENARIO"]
    chosen = []
    for number, row in enumerate(rows.COMPARED + rows.OTHERS):
        protocols = row[1].split()
        if not plays_all:
            protocols = [protocols[number % len(protocols)]]
        if PROTOCOL in protocols and os.environ["SCENARIO"] in row[0]:
            chosen.append(row)
    return chosen


def main():
    sandbox.furnish()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.chdir(DATA)
    servers.install(PROTOCOL)
    scene = Scene()
    chosen = choose()
    found = [fault for number, row in enumerate(chosen) for fault in faults(scene, number, row)]
    print(*found, f"{len(chosen)} rows, {len(found)} faults", sep="\n")
    return bool(found)


if __name__ == "__main__":
    if os.getpid() == 1:
        sys.exit(main())
    kept = {name: os.environ.get(name, "") for name in ("FENCEGATE_LONG", "PYTHONPATH", "SCENARIO")}
    os.environ.clear()
    os.environ.update(kept, PATH=":".join([*map(str, Path("/usr/lib/postgresql").glob("*/bin")), "/usr/bin:/usr/sbin"]))
    if why := sandbox.obstacle([]):
        print(why)
        sys.exit(77)
    # Debian's Python has the drivers.
    sys.exit(sandbox.run(["/usr/bin/python3", "-B", *sys.argv]))
