"""Runs a real worker without a token under `missing: pass`. A new holder comes before each job, while the worker waits."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

import redis
import servers
from programs import HERE, NODE_MODULES, PYTHON_PACKAGES

# With `work`, a program appends the number of each job to the list `done`. With `add`, it adds a job for each line.
QUEUES = {
    "celery": [sys.executable, HERE / "with_celery.py"],
    "rq": [sys.executable, HERE / "with_rq.py"],
    "bullmq": ["node", HERE / "with-bullmq.mjs"],
}
JOBS = 10


def check(site, name):
    site.need("redis", "gate")
    site.redis.delete("done")
    port = site.ports[servers.GATE_PORTS["redis"]]
    with ExitStack() as stack:
        log = stack.enter_context((site.folder / f"{name}.log").open("w"))
        options = {"cwd": site.folder, "env": variables_for(port), "stdin": subprocess.PIPE, "stdout": log, "stderr": log}
        worker, producer = (servers.start(stack, [*QUEUES[name], role], **options) for role in ("work", "add"))
        holder = stack.enter_context(redis.Redis("127.0.0.1", port))

        def wait_until_idle(jobs):
            while site.redis.llen("done") < jobs or not site.redis.info("clients")["blocked_clients"]:
                assert worker.poll() is None and producer.poll() is None and "FENCED" not in site.log(name), site.log(name)
                time.sleep(0.01)

        for job in range(JOBS):
            wait_until_idle(job)
            holder.pipeline().execute_command("FENCE", site.redis.incr("holders")).set("leader", job).execute()
            print(job, file=producer.stdin, flush=True)
        wait_until_idle(JOBS)
    assert [int(job) for job in site.redis.lrange("done", 0, -1)] == list(range(JOBS))
    assert "FENCED" not in site.log(name), site.log(name)


def variables_for(port):
    variables = {"PATH": os.environ["PATH"], "PORT": str(port), "NODE_PATH": NODE_MODULES, "PYTHONPATH": PYTHON_PACKAGES}
    variables["PYTHONPYCACHEPREFIX"] = PYTHON_PACKAGES / "compiled"
    return variables
