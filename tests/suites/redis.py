"""Runs the public test suites of Redis and of redis-py, directly against a server and through the gate. Each
run has new processes. Prints the differences, and fails if one of them is not in `expected.txt`.

`.ci/suites` downloads the sources and starts this script, which downloads nothing.
"""
import argparse
import collections
import contextlib
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import xml.etree.ElementTree

from harness import free_port, wait_until

RUNNING = set()
HERE = pathlib.Path(__file__).resolve().parent
RUN_SECONDS_MAX = 2400
START_SECONDS_MAX = 20
# If more tests than this differ, they are not tried again.
RETRIES_MAX = 30
# The ways to reach the server. `token` means through the gate, with a token on each connection.
WAYS = ["direct", "gate", "token"]
TOOLS = ["redis-server", "redis-cli", "redis-benchmark", "redis-check-aof", "redis-check-rdb"]

# These tests need other servers: with modules, in clusters, or with TLS.
OTHER_SERVERS = "bloom graph json search timeseries cluster sentinel sentinel_managed_connection ssl".split()
# These tests always connect to the ports 6379 and 6380.
FIXED_PORT_TESTS = [
    "tests/test_commands.py::TestRedisCommands::test_psync",
    "tests/test_connection.py::TestConnection::test_retry_connect_on_timeout_error",
    "tests/test_connection.py::test_create_single_connection_client_from_url",
    "tests/test_asyncio/test_connection_pool.py::TestConnectionPool::test_max_connections",
    "tests/test_asyncio/test_connection_pool.py::TestConnectionPool::test_multiple_connections",
    "tests/test_asyncio/test_connection_pool.py::TestConnectionPool::test_reuse_previously_released_connection",
]
# The tests of redis-py need `fork`, which is not Python's default.
RUN_PYTEST = "import multiprocessing, pytest; multiprocessing.set_start_method('fork'); raise SystemExit(pytest.main())"
PYTEST_INI = """[pytest]
asyncio_mode = auto
timeout = 60
markers =
    redismod: x
    pipeline: x
    onlycluster: x
    onlynoncluster: x
    ssl: x
    asyncio: x
    replica: x
    experimental: x
"""
GATE = """\
store: {{ kind: memory }}
admin: {{ bind: "127.0.0.1:{admin}" }}
listeners:
  - name: suite
    bind: "127.0.0.1:{gate}"
    protocol: redis
    upstream: {{ url: "tcp://127.0.0.1:{server}", response_timeout: 120s, settle_after: 120s }}
    unmatched: {{ reads: pass, writes: pass }}
    rules:
      - {{ name: all, match: {{ keys: "*" }}, resource: "all", token: {{ connection: true }}, missing: pass }}
"""


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--gate", required=True, help="the fencegate binary")
    parser.add_argument("--work", required=True, type=pathlib.Path, help="where the sources are and logs go")
    parser.add_argument("suites", nargs="*", default=list(SUITES), metavar="SUITE", help=f"of {', '.join(SUITES)}")
    for wanted in (signal.SIGTERM, signal.SIGINT):
        signal.signal(wanted, end_all)
    args = parser.parse_args()
    # pytest finds the fixtures of conftest.py files by their path, so the path must always be the same.
    args.work = args.work.resolve()
    wrong = [name for name in args.suites if name not in SUITES]
    if wrong:
        parser.error(f"no suite {wrong[0]!r}: there are {', '.join(SUITES)}")
    expected = read_expected(HERE / "expected.txt")
    differing = sum(compare(name, args, expected) for name in args.suites)
    print(f"suites: {differing} unexpected differences")
    return 1 if differing else 0


def compare(name, args, expected):
    """Runs one suite in all its ways. Returns the number of unexpected differences."""
    ways = SUITES[name][1]
    results = {}
    # Two runs at a time, because each machine has at least two cores.
    for pair in (ways[:2], ways[2:]):
        results |= run_in_parallel([(name, way, args, None) for way in pair])
    for way in ways:
        counts = collections.Counter(results[way].values())
        print(f"{name} {way}: {', '.join(f'{count} {word}' for word, count in sorted(counts.items()))}")
    return sum(report_differences(name, way, results, args, expected) for way in ways[1:])


def run_in_parallel(runs):
    results, failures = {}, []

    def one(name, way, args, only):
        try:
            results[way] = run(name, way, args, only)
        except Exception as error:  # reported below
            failures.append(f"{name} {way}: {error}")

    threads = [threading.Thread(target=one, args=each) for each in runs]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    if failures:
        sys.exit("suites: " + "; ".join(failures))
    return results


def report_differences(name, way, results, args, expected):
    """Prints how one way differs from the direct one. Returns the number of unexpected differences."""
    direct, through = results["direct"], dict(results[way])
    known = {test: why for (suite, there, test), why in expected.items() if suite == name and there == way}
    possible = {test: why for (suite, there, test), why in expected.items() if suite == name and there == f"{way}?"}
    differing = [test for test in sorted(set(direct) | set(through)) if direct.get(test) != through.get(test)]
    try_again(name, way, [test for test in differing if test not in known | possible], direct, through, args)
    unexpected = 0
    for test in differing:
        before, now, why = direct.get(test, "not run"), through.get(test, "not run"), known.pop(test, possible.get(test))
        if before != now:
            print(f"  {way}: {test}: {before} directly, {now} through the gate: {why or 'NOT EXPECTED'}")
            unexpected += why is None
    for test in known:
        outcome = f"{direct[test]} either way" if test in direct else "not run"
        print(f"  {way}: {test}: expected to differ, but {outcome}")
    return unexpected + len(known)


def try_again(name, way, tests, direct, through, args):
    """Runs differing tests again on their own, because some have time limits of a few milliseconds.

    Only a difference in both runs counts.
    """
    if not 0 < len(tests) <= RETRIES_MAX:
        return
    only = sorted({without_number(test) for test in tests})
    print(f"{name} {way}: {len(only)} tests run again on their own", flush=True)
    before = run(name, "direct", args, only, "again-direct")
    now = run(name, way, args, only, f"again-{way}")
    for test in tests:
        # If the test fails both times, it may need the effects of other tests. Then this run says nothing.
        if before.get(test) == now.get(test) == "passed":
            direct[test] = through[test] = "passed"


def without_number(test):
    """The name of the test without the number that distinguishes tests with the same name."""
    return re.sub(r" ×\d+$", "", test)


def read_expected(path):
    """Reads lines `suite | ways | test | why`. `gate?` means that the result may differ, but need not."""
    expected = {}
    for suite, ways, test, why in read_rows(path):
        expected |= {(suite, way, test): why for way in ways.split()}
    return expected


def read_rows(path):
    """The four columns of each line that is no comment."""
    lines = [line for line in path.read_text().splitlines() if line.strip() and not line.startswith("#")]
    return [[part.strip() for part in line.split(" | ", 3)] for line in lines]


def run(name, way, args, only=None, label=None):
    """Runs one suite in one way, with its own server and gate. `only` limits the run to these tests."""
    folder = args.work / "runs" / f"{name}-{label or way}"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    with contextlib.ExitStack() as processes:
        server = free_port()
        flags = ["--bind", "127.0.0.1", "--save", "", "--dir", folder]
        flags += ["--enable-debug-command", "yes", "--enable-module-command", "yes"]
        command = ["redis-server", "--port", str(server), *flags]
        others = [processes.enter_context(process(folder, folder / "server.log", command))]
        port = server
        if way != "direct":
            port = free_port()
            config = GATE.format(admin=free_port(), gate=port, server=server)
            (folder / "gate.yaml").write_text(config)
            gate = [args.gate, "serve", "-c", folder / "gate.yaml"]
            others.append(processes.enter_context(process(folder, folder / "gate.log", gate)))
        wait_until(f"a server at port {port}", lambda: answers(port), START_SECONDS_MAX, tolerate=(OSError,))
        started = time.monotonic()
        found = SUITES[name][0](folder, port, way, args, only)
        print(f"{name} {label or way}: {time.monotonic() - started:.0f} s, log {folder}/suite.log", flush=True)
        if not found:
            raise RuntimeError(f"no test ran, see {folder}/suite.log")
        if any(other.poll() is not None for other in others):
            raise RuntimeError(f"the server or the gate has ended unexpectedly, see {folder}")
        return found


def redis_suite(folder, port, way, args, only):
    """Runs the test suite of Redis against a running server."""
    tree = folder / "tree"
    shutil.copytree(args.work / "redis", tree)
    for tool in TOOLS:
        (tree / "src" / tool).unlink(missing_ok=True)
        (tree / "src" / tool).symlink_to(shutil.which(tool) or f"/usr/bin/{tool}")
    add_waits(tree)
    if way == "token":
        client = tree / "tests/support/redis.tcl"
        connected = "    fconfigure $fd -translation binary\n    set id [incr"
        text = client.read_text()
        assert text.count(connected) == 1, "the code that connects a client was not found"
        fence = connected.replace("\n", '\n    puts -nonewline $fd "FENCE 1\\r\\n"; flush $fd; gets $fd\n', 1)
        client.write_text(text.replace(connected, fence))
    # The suite looks for free ports from this port on.
    command = ["./runtest", "--host", "127.0.0.1", "--port", str(port), "--baseport", str(30000 + free_port() % 20000)]
    # Some slow tests need the process id of the server. The other tests take some minutes.
    command += ["--tags", "-slow", "--durable", "--dont-clean"]
    for test in only or []:
        command += ["--only", test]
    run_with_timeout(command, tree, folder / "suite.log")
    return tcl_results((folder / "suite.log").read_text(errors="replace"))


def add_waits(tree):
    """Adds the waits of `waits.txt` to this copy of the suite."""
    with open(tree / "tests/support/util.tcl", "a") as procedures:
        procedures.write((HERE / "waits.tcl").read_text())
    for file, test, before, wait in read_rows(HERE / "waits.txt"):
        path = tree / "tests" / f"{file}.tcl"
        # From the test's name to the end of the line. It never reaches into the next test.
        place = rf'test ["{{]{re.escape(test)}["}}].*\n(?:(?!\s*test ).*\n)*?.*{re.escape(before)}.*\n'
        text, count = re.subn(place, rf"\g<0>{wait}\n", path.read_text())
        if count != 1:
            raise RuntimeError(f"waits.txt: {file} has {count} tests {test!r} with {before!r}, not one")
        path.write_text(text)


def tcl_results(text):
    text = re.sub(r"\x1b\[[0-9;]*m", "", text)
    found = {}
    for line in text.splitlines():
        if line.startswith(("[exception]", "[TIMEOUT]")):
            # The suite has stopped at this point.
            raise RuntimeError(line)
        passed = re.match(r"\[ok\]: (.*) \(\d+ ms\)$", line)
        failed = re.match(r"\[err\]: (.*?) in tests/\S+$", line)
        if passed or failed:
            name = (passed or failed)[1]
            # Several tests in different files can have the same name.
            number, numbered = 1, name
            while numbered in found:
                number += 1
                numbered = f"{name} ×{number}"
            found[numbered] = "passed" if passed else "failed"
    return found


def python_suite(protocol):
    def suite(folder, port, way, args, only):
        tree = folder / "tree"
        shutil.copytree(args.work / "redis-py", tree)
        # This test starts its own proxy at a fixed port.
        delaying = tree / "tests/test_asyncio/test_cwe_404.py"
        delaying.write_text(delaying.read_text().replace("5380", str(free_port())))
        (folder / "pytest.ini").write_text(PYTEST_INI)
        url = f"redis://127.0.0.1:{port}/0"
        command = [args.work / "venv/bin/python", "-c", RUN_PYTEST, "-c", folder / "pytest.ini", "--rootdir", tree]
        command += ["-p", "no:cacheprovider", "-q", "--tb=native", f"--protocol={protocol}", f"--redis-url={url}"]
        command += ["-m", "not onlycluster and not redismod and not ssl", f"--junit-xml={folder}/results.xml"]
        command += ["-o", "junit_family=xunit1"]
        for name in OTHER_SERVERS:
            command += [f"--ignore-glob=*/test_{name}.py"]
        command += [f"--deselect={test}" for test in FIXED_PORT_TESTS]
        run_with_timeout([*command, *(only or ["tests"])], tree, folder / "suite.log")
        return junit_results(folder / "results.xml")

    return suite


def junit_results(path):
    found = {}
    for case in xml.etree.ElementTree.parse(path).iter("testcase"):
        # The name in the form that pytest accepts: file, class and test.
        module = case.get("file").removesuffix(".py").replace("/", ".")
        inside = case.get("classname").removeprefix(module).lstrip(".")
        name = "::".join(part for part in (case.get("file"), inside, case.get("name")) if part)
        outcome = {child.tag for child in case}
        worst = [word for word in ("error", "failure", "skipped") if word in outcome]
        found[name] = worst[0] if worst else "passed"
    return found


def run_with_timeout(command, folder, log):
    with process(folder, log, command) as running:
        try:
            running.wait(RUN_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            raise RuntimeError(f"the run took more than {RUN_SECONDS_MAX} s, see {log}") from None


@contextlib.contextmanager
def process(folder, log, command):
    """Runs a process. At the end, it is killed together with all its child processes."""
    with open(log, "wb") as out:
        started = subprocess.Popen(
            [str(part) for part in command],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"},
            start_new_session=True,
        )
    RUNNING.add(started)
    try:
        yield started
    finally:
        end(started)
        started.wait()
        RUNNING.discard(started)


def end(started):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(started.pid, signal.SIGKILL)


def end_all(*_signal):
    """Handles a signal to end: kills all child processes, and exits without waiting for the threads."""
    for started in list(RUNNING):
        end(started)
    os._exit(130)


def answers(port):
    with socket.create_connection(("127.0.0.1", port), 1) as probe:
        probe.settimeout(5)
        probe.sendall(b"PING\r\n")
        return probe.recv(7) == b"+PONG\r\n"


SUITES = {
    "redis": (redis_suite, WAYS),
    "redis-py-2": (python_suite(2), WAYS[:2]),
    "redis-py-3": (python_suite(3), WAYS[:2]),
}

if __name__ == "__main__":
    sys.exit(main())
