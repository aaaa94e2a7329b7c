"""Redis or the gate restarts under the workers of Celery, RQ and BullMQ.

An attempt is a job, which a producer adds at Redis itself. When their connections end, the workers are waiting for a
job, or are in the middle of one. During its own bookkeeping, a worker's fate would depend on the moment, also without a
gate. A holder with redis-py writes all the time.
"""

import signal
import sys
import time
from collections import Counter
from functools import partial

import fronts
import load
import redis
from daemons import Daemon, start_etcd
from harness import free_port, listens, wait_until
from jobs import CLIENTS, AnsweringJob, Job
from setting import DATA, PATIENCE
from stage import NEWER_TOKEN

DOWN_SECONDS = 5
JOB_PAUSE = 1
JOB_SECONDS_MAX = 60
# One job runs, and the others wait in the queue.
JOBS_AT_ONCE = 3
KEEP_BUSY = DATA / "keep-busy"
LIBRARIES = {
    "Celery": [sys.executable, CLIENTS / "celery_queue.py"],
    "RQ": [sys.executable, CLIENTS / "rq_queue.py"],
    "BullMQ": ["node", CLIENTS / "bullmq-queue.mjs"],
}


def redis_restarts(stage):
    queues = Queues(stage)
    with stage.event():
        queues.run_empty()
        with queues.server.stopped():
            queues.add_jobs()
            time.sleep(DOWN_SECONDS)
    queues.check()


def gate_restarts(stage):
    queues = Queues(stage)
    with stage.event():
        queues.run_empty()
        with queues.front.restarting():
            queues.add_jobs()
    queues.check()
    queues.check_repetitions()


def gate_restarts_in_jobs(stage):
    queues = Queues(stage)
    with stage.event():
        queues.run_empty()
        KEEP_BUSY.touch()
        for worker in queues.workers:
            # Celery 5.7 dies if a connection is refused while it has prefetched jobs, also without a gate.
            worker.start(JOB_PAUSE, 1 if worker.name == "Celery" else JOBS_AT_ONCE)
        wait_until("busy workers", lambda: all(is_in_job(worker.program) for worker in queues.workers), PATIENCE)
        queues.front.restart()
        KEEP_BUSY.unlink()
    queues.check()
    queues.check_repetitions()
    stage.must_have_no_errors(queues.workers)


class Queues:
    """Each worker has its own database. Under `hold`, it also has its own listener and resource."""

    def __init__(self, stage):
        self.stage, self.port, self.workers = stage, free_port(), []
        command = ["redis-server", "--bind", "127.0.0.1", "--port", self.port, "--appendonly", "yes"]
        self.server = Daemon("redis", command, lambda: listens(self.port)).start()
        self.front = fronts.one_gate(stage, [self.listener("shared", "pass"), *(self.listener(name, "deny") for name in LIBRARIES)])
        for port in self.front.ports.values():
            stage.stale_holder(partial(write_once, port))
        lock = start_etcd()[0] if stage.has_gate else None
        for library in LIBRARIES:
            self.start_worker(library, library, "shared", None)
            self.start_worker(f"{library} under `hold --strict`", library, library, lock)
        connection = connect(self.front.ports["shared"], NEWER_TOKEN)
        self.holder = stage.client("redis-py with a token", partial(connection.rpush, "writes")).start(0.05)
        self.add_jobs()

    def listener(self, name, missing):
        rule = {"name": name, "match": {}, "resource": name, "token": {"connection": True}, "missing": missing}
        return {"name": name, "protocol": "redis", "upstream": {"url": f"tcp://127.0.0.1:{self.port}"}, "rules": [rule]}

    def start_worker(self, name, library, listener, lock):
        database, command = len(self.workers), LIBRARIES[library]
        url = f"redis://127.0.0.1:{self.front.ports[listener]}/{database}"
        worker = AnsweringJob(f"{library}-{database}", [*command, "work"], url, lock)
        producer = Job(f"producer-{database}", [*command, "add"], f"redis://127.0.0.1:{self.port}/{database}")

        def run_job(write_id):
            # The producer's own retries must not count as the worker's time.
            wait_until("Redis", redis.Redis("127.0.0.1", self.port, retry=None).ping, PATIENCE, 0.1, (redis.RedisError,))
            producer.tell(write_id)
            worker.wait_for(write_id, JOB_SECONDS_MAX)

        self.workers.append(self.stage.client(name, run_job, worker))

    def add_jobs(self):
        for worker in self.workers:
            worker.start(JOB_PAUSE)

    def run_empty(self):
        load.stop(self.workers)
        store = redis.Redis("127.0.0.1", self.port)
        wait_until("idle workers", lambda: store.info("clients")["blocked_clients"] == len(self.workers), PATIENCE)

    def written(self):
        databases = [redis.Redis("127.0.0.1", self.port, number) for number in range(len(self.workers))]
        return [write_id.decode() for database in databases for write_id in database.lrange("writes", 0, -1)]

    def check(self):
        # `hold` must not blame a run that has lost no write. The other workers end with the sandbox: RQ's stop can take a minute.
        for worker in self.workers:
            if worker.program.is_held:
                worker.program.finish(signal.SIGTERM)
        self.stage.check_store(self.written())
        self.stage.must("ResponseError" not in self.holder.errors(), "redis-py has got an error reply, which it doesn't retry")

    def check_repetitions(self):
        # redis-py repeats a write whose reply the gate has not delivered.
        twice = repeated(self.written(), [write_id for client in self.stage.clients for write_id in client.acknowledged()])
        self.stage.must(not twice, f"these writes have landed twice: {twice}")
        for worker in self.workers:
            twice = repeated(worker.program.begun, [attempt.id for attempt in worker.attempts])
            self.stage.must(not twice, f"{worker.name}: these jobs have run twice: {twice}")


def repeated(found, write_ids):
    counts = Counter(found)
    return [write_id for write_id in write_ids if counts[write_id] > 1]


def is_in_job(program):
    return any(write_id not in program.answers for write_id in program.begun)


def connect(port, token, **options):
    return redis.Redis("127.0.0.1", port, client_name=f"fencing-token={token}", **options)


def write_once(port, token, write_id):
    with connect(port, token, retry=None) as connection:
        connection.rpush("writes", write_id)
