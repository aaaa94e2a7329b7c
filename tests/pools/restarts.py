"""Runs a real worker under `hold --strict`, and restarts Redis and the gate while it waits for a job."""

import json
import signal
import subprocess
from contextlib import ExitStack

import redis
import servers
from harness import free_port, listens, start_server, wait_until
from programs import PROGRAMS
from queues import QUEUES, variables_for

# Each has its options. Celery doesn't repeat a lost heartbeat, so `--strict` would count it as a lost write.
WORKERS = {"celery": ["--without-heartbeat", "--without-gossip"], "rq": []}
PATIENCE = 90


class Scene:
    """It has its own servers, because other checks keep connections to the shared ones."""

    def __init__(self, stack, site, name):
        self.stack = stack
        self.program = site.program
        self.folder = site.folder / f"{name}-restarts"
        self.folder.mkdir()
        self.redis_port = free_port()
        self.gate_port = free_port()
        self.store = redis.Redis("127.0.0.1", self.redis_port, retry=None)
        self.start_redis()
        self.start_gate()
        hold = [self.program, "hold", "--strict", "--signals=command", "--lock=exec:echo 7", "--ttl=10m"]
        hold.append(f"--via=V=redis://127.0.0.1:{self.gate_port}")
        worker = [*QUEUES[name], "work", *WORKERS[name]]
        self.worker = self.start("worker", [*hold, "--", "sh", "-c", 'PORT=${V##*:} exec "$@"', "sh", *worker])
        self.producer = self.start("producer", [*QUEUES[name], "add"])
        self.jobs = 0

    def start(self, name, command):
        with (self.folder / f"{name}.log").open("w") as log:
            variables = variables_for(self.redis_port)
            return servers.start(self.stack, command, cwd=self.folder, env=variables, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def start_redis(self):
        command = [PROGRAMS["redis-server"], "--bind", "127.0.0.1", "--port", self.redis_port]
        log = self.folder / "redis.log"
        self.redis = start_server(self.stack, command, log, self.store.ping, PATIENCE, tolerate=(redis.ConnectionError,))

    def start_gate(self):
        listener = {
            "name": "queues",
            "protocol": "redis",
            "bind": f"127.0.0.1:{self.gate_port}",
            "upstream": {"url": f"tcp://127.0.0.1:{self.redis_port}", "settle_after": "2s"},
            "rules": [{"name": "all", "match": {}, "resource": "queues", "token": {"connection": True}}],
        }
        config = {"store": {"path": "marks"}, "admin": {"bind": f"127.0.0.1:{free_port()}"}, "listeners": [listener]}
        (self.folder / "gate.yaml").write_text(json.dumps(config))
        command = [self.program, "serve", "-c", "gate.yaml"]
        self.gate = start_server(self.stack, command, self.folder / "gate.log", lambda: listens(self.gate_port), PATIENCE)

    def log(self):
        return (self.folder / "worker.log").read_text()

    def until(self, is_so):
        wait_until(self.log, lambda: self.worker.poll() is not None or is_so(), PATIENCE)
        assert self.worker.poll() is None, self.log()

    def run_job(self):
        print(self.jobs, file=self.producer.stdin, flush=True)
        self.jobs += 1
        self.until(lambda: self.store.llen("done") == self.jobs and self.is_idle())

    def is_idle(self):
        """Celery acknowledges a job after it has begun its next pop."""
        return self.store.info("clients")["blocked_clients"] and not self.store.exists("unacked")


def check(site, name):
    with ExitStack() as stack:
        scene = Scene(stack, site, name)
        scene.run_job()
        stop(scene.redis)
        scene.until(lambda: "upstream unreachable" in scene.log())
        scene.start_redis()
        scene.run_job()
        stop(scene.gate)
        scene.until(lambda: "can't be reached" in scene.log())
        scene.start_gate()
        scene.run_job()
        stop(scene.gate, signal.SIGKILL)
        scene.start_gate()
        scene.run_job()
        assert stop(scene.worker) == 0, scene.log()
        assert [int(job) for job in scene.store.lrange("done", 0, -1)] == list(range(scene.jobs))


def stop(process, how=signal.SIGTERM):
    process.send_signal(how)
    return process.wait(PATIENCE)
