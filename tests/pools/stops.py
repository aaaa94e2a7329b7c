"""Sends one signal to `hold --signals command` while a real worker or server has a task. The task must finish."""

import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import servers
from harness import free_port, wait_until
from programs import HERE
from queues import variables_for

PATIENCE = 90
# Each has its command, the code that gives it a task, its signal, and what it logs then.
SERVICES = {
    "celery": (
        "celery -A slow_tasks worker --concurrency=1 --without-mingle --without-gossip",
        "import slow_tasks; slow_tasks.task.delay()",
        signal.SIGTERM,
        "Warm shutdown",
    ),
    "rq": (
        "rq.cli worker --url redis://127.0.0.1:{redis}/9",
        "import redis, rq; rq.Queue(connection=redis.Redis('127.0.0.1', {redis}, 9)).enqueue('slow_tasks.work')",
        signal.SIGTERM,
        "warm shut down",
    ),
    "gunicorn": (
        "gunicorn --bind 127.0.0.1:{web} --timeout 300 --graceful-timeout 300 slow_tasks:site",
        "import os; os.execlp('curl', 'curl', '-f', '--retry', '90', '--retry-connrefused', '--retry-delay', '1', '127.0.0.1:{web}')",
        signal.SIGHUP,
        "Handling signal: hup",
    ),
}


def check(site, name):
    site.need("redis")
    command, adding, number, logged = SERVICES[name]
    ports = {"redis": site.ports[servers.STORE_PORTS["redis"]], "web": free_port()}
    folder = site.folder / f"{name}-stop"
    folder.mkdir()
    variables = variables_for(ports["redis"]) | {"HOME": folder, "PYTHONUNBUFFERED": "1"}
    variables["PYTHONPATH"] = f"{variables['PYTHONPATH']}:{HERE}"
    lock = ["--lock", f"redis://127.0.0.1:{ports['redis']}", "--name", name, "--ttl=10m"]
    hold = [site.program, "hold", "--signals=command", "--no-via", *lock, "--"]

    def log():
        return (folder / "log").read_text()

    with ExitStack() as stack:
        output = stack.enter_context((folder / "log").open("w"))
        options = {"cwd": folder, "env": variables, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        service = servers.start(stack, [*hold, sys.executable, "-m", *command.format(**ports).split()], **options)
        client = servers.start(stack, [sys.executable, "-c", adding.format(**ports)], **options)
        wait_until(log, (folder / "began").exists, PATIENCE)
        service.send_signal(number)
        wait_until(log, lambda: logged in log(), PATIENCE)
        # A signal to the task's own process would have ended it by then.
        time.sleep(0.5)
        assert service.poll() is None and site.redis.exists(name), log()
        (folder / "go").touch()
        wait_until(log, (folder / "done").exists, PATIENCE)
        assert client.wait(PATIENCE) == 0, log()
        if number != signal.SIGTERM:
            service.terminate()
        assert service.wait(PATIENCE) == 0, log()
        assert not site.redis.exists(name)
