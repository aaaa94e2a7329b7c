"""Compares the processor time of work that takes no lock, with the library's advised set-up and without the library.

Each side is a process that connects directly to the database. For each line with a kind of work, it does a fixed amount,
and answers with its time. The sides take turns. Two JVMs differ by what they happen to compile, so several pairs run.
"""

import os
import signal
import statistics
import subprocess
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path

import servers
import sources

WORKERS = Path(__file__).resolve().parent / "unlocked_workers"
FRAMEWORKS = {"spring": ["hibernate"], "django": ["django", "sqlalchemy"]}
# A transaction that loads 1,000 orders, and one that loads one order and saves it.
KINDS = ["many", "one"]
PAIRS = 3
# A turn takes about 20 ms, so that a machine whose speed drifts slows both sides.
TURNS_IN_ROUND = 10
WARM_UP_ROUNDS = {"spring": 25, "django": 1}


def measure(pair):
    shop = pair.shop("plain")
    shop.new_orders(1)
    shop.sql(f"INSERT INTO orders (paid) VALUES {', '.join(['(0)'] * 1000)}")
    results = []
    for framework in FRAMEWORKS[pair.service]:
        ratios = defaultdict(list)
        for _ in range(PAIRS):
            with ExitStack() as stack:
                sides = [start(stack, shop, framework, variant) for variant in ("fenced", "plain")]
                for kind in KINDS:
                    ratios[kind] += compare(sides, kind, WARM_UP_ROUNDS[pair.service], pair.options.rounds)
        for kind in KINDS:
            low, median, high = statistics.quantiles(ratios[kind], method="inclusive")
            results.append(f"{framework} {kind} {median:.2f} (quartiles {low:.2f} to {high:.2f})")
    return "; ".join(results)


def compare(sides, kind, warm_up_rounds, rounds):
    ratios = []
    for _ in range(warm_up_rounds + rounds):
        times = Counter()
        for turn in range(TURNS_IN_ROUND):
            times.update({side: time_of(side, kind) for side in (sides if turn % 2 else reversed(sides))})
        ratios.append(times[sides[0]] / times[sides[1]])
    return ratios[warm_up_rounds:]


def time_of(side, kind):
    print(kind, file=side.stdin, flush=True)
    answer = side.stdout.readline()
    assert answer, "a worker has ended"
    return int(answer)


def start(stack, shop, framework, variant):
    folder = sources.built(shop.pair.service, variant)
    port = shop.steady.database_port
    variables = {"PATH": os.environ["PATH"], "REDIS_URL": f"redis://127.0.0.1:{shop.steady.redis_port}"}
    if framework == "hibernate":
        driver = {"postgres": "postgresql", "mariadb": "mariadb"}[shop.pair.server]
        command = ["java", "-XX:+UseSerialGC", "-Xms256m", "-Xmx256m", "-cp", "unpacked/shop.jar:unpacked/lib/*", WORKERS / "Worker.java"]
        command.append(f"--spring.datasource.url=jdbc:{driver}://127.0.0.1:{port}/{shop.database}")
    else:
        command = [sys.executable, "-B", WORKERS / "worker.py", framework, variant]
        variables |= {
            "PYTHONPATH": f"{folder}:{folder / 'packages'}:{os.environ['PYTHONPATH']}",
            "DATABASE_ENGINE": {"postgres": "postgresql", "mariadb": "mysql"}[shop.pair.server],
            "DATABASE_PORT": str(port),
            "DATABASE_NAME": shop.database,
        }
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    return servers.start(stack, command, signal.SIGKILL, cwd=folder, env=variables, **pipes)
