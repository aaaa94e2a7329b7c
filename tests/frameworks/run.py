"""Sends each request of rows.py through a gate to real services. A service's own record says which orders it has written.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/frameworks/run.py [SERVICE…]

Each service appends a line such as `order/7` to the file `$WRITTEN` before it answers. Without names, all but `go` run.
The exit code is 77 if a part is missing.
"""

import itertools
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import rows
from harness import free_port, is_healthy, listens, start_server

HERE = Path(__file__).resolve().parent
SOURCES = HERE / "services"
INSTALLED = Path(os.environ.get("FRAMEWORKS_PROGRAMS", HERE.parents[1] / "target/tmp")).resolve()
LIBRARIES = {"PYTHONPATH": INSTALLED / "frameworks-python", "NODE_PATH": INSTALLED / "frameworks-node/node_modules"}
PATIENCE = 120
CANNOT_RUN = 77

# The command, and one that succeeds if its parts are installed.
SERVICES = {
    "flask": ([sys.executable, "-B", SOURCES / "with_flask.py"], ["test", "-e", INSTALLED / "frameworks-python/installed"]),
    "xmlrpc": ([sys.executable, "-B", SOURCES / "with_xmlrpc.py"], ["true"]),
    "express": (["node", SOURCES / "with-express.mjs"], ["test", "-e", INSTALLED / "frameworks-node/installed"]),
    "php": (["php", "-S", "127.0.0.1:{PORT}", "-t", SOURCES / "php"], ["php", "--ri", "simplexml"]),
    "sinatra": (
        ["puma", "-e", "production", "-b", "tcp://127.0.0.1:{PORT}", SOURCES / "with_sinatra.ru"],
        ["ruby", "-e", "gem 'sinatra'"],
    ),
    "go": (["go", "run", SOURCES / "with_go.go"], ["go", "version"]),
}


class Result(NamedTuple):
    # The gate's reason and text. Empty if the service has answered.
    refusal: str
    written: list[str]


class Shop:
    """One service, and a gate in front of it."""

    def __init__(self, stack, name, rules):
        self.name = name
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"frameworks-{name}-")))
        self.port, self.gate, admin = free_port(), free_port(), free_port()
        self.record = stack.enter_context((self.folder / "written").open("w+"))
        # The token below each of these is still higher than all earlier ones.
        self.tokens = itertools.count(10, 10)
        own = {"PORT": self.port, "GATE": self.gate, "ADMIN": admin, "WRITTEN": self.record.name, **LIBRARIES}
        options = {"env": os.environ | {key: str(value) for key, value in own.items()}, "start_new_session": True}
        service = [str(word).replace("{PORT}", str(self.port)) for word in SERVICES[name][0]]
        start_server(stack, service, self.folder / "service.log", lambda: listens(self.port), PATIENCE, **options)
        gate = [Path(os.environ["FENCEGATE_BIN"]).resolve(), "serve", "-c", HERE / rules]
        ready = f"http://127.0.0.1:{admin}/readyz"
        start_server(stack, gate, self.folder / "gate.log", lambda: is_healthy(ready), PATIENCE, **options)

    def send(self, request, token=None, more=None, port=None):
        fields = dict(request.fields) | ({"Fencing-Token": str(token)} if token else {}) | (more or {})
        body = iter([request.body[:4], request.body[4:]]) if request.is_chunked else request.body or None
        with closing(HTTPConnection("127.0.0.1", port or self.gate, timeout=PATIENCE)) as connection:
            connection.request(request.method, request.target, body, fields)
            answer = connection.getresponse()
            text, reason = answer.read().decode(errors="replace"), answer.getheader("Fencegate-Reason")
        return Result(f"{reason} {text.strip()}" if reason else "", self.record.read().split())

    def claim(self, resource, token):
        """Returns the gate's refusal. The path has the service's own spelling of the id."""
        return self.send(rows.request(f"HEAD /{resource.replace('/', 's/')}"), token, {"Fencegate-Claim": "PUT"}).refusal

    def unfenced(self, request):
        """Returns the result for the newest holder, and those of its written resources that a late write can still change."""
        token = next(self.tokens)
        result = self.send(request, token)
        missed = set()
        for resource in result.written:
            if not self.claim(resource, token - 1).startswith("stale-token"):
                missed.add(resource)
            assert not self.claim(resource, token + 1), f"{self.name}: a new holder can't claim {resource}"
            missed |= {resource} & set(self.send(request, token).written)
        return result, missed

    def under_locks(self, request, locks):
        token = next(self.tokens)
        if len(locks) == 1:
            return self.send(request, token, {"Fencing-Lock": locks[0]})
        return self.send(request, "by-lock", {"Fencing-Tokens": ",".join(f"{lock}={token}" for lock in locks)})


def faults_of(shop, request):
    """What is wrong for this row."""
    result, missed = shop.unfenced(request)
    known = {rows.EXCEPTIONS.get((shop.name, request))} - {None}
    if missed != known:
        yield f"it has written {result.written}, without a fence for {sorted(missed)}. Known: {sorted(known)}"
    without_token = shop.send(request)
    if without_token.written:
        yield f"it has written {without_token.written} without a token"
    if request in rows.READS and without_token.refusal:
        yield f"the read is refused: {without_token.refusal}"
    if request in rows.REFUSED and not result.refusal:
        yield f"it is not refused, and has written {result.written}"
    if locks := rows.ORDINARY.get(request):
        held, direct = shop.under_locks(request, locks), shop.send(request, port=shop.port)
        if held != direct:
            yield f"the holder of {locks} has got {held}. Without a gate, the service writes {direct.written}"


def try_service(name):
    """Returns the faults, and the ordinary requests that have written something."""
    with ExitStack() as stack:
        shop = Shop(stack, name, "typed.yaml")
        requests = [*rows.ORDINARY, *rows.READS, *rows.REFUSED, *rows.UNUSUAL]
        if name == "xmlrpc":
            # At other paths it closes the connection with the body unread, and that reset can overtake its answer.
            requests = [request for request in requests if request.target == "/RPC2"]
        faults = [f"{name}: {request}: {fault}" for request in requests for fault in faults_of(shop, request)]
        landed = {request for request in rows.ORDINARY.keys() & requests if shop.send(request, next(shop.tokens)).written}
    print(f"{name}: {len(requests)} requests, {len(landed)} ordinary ones have written, {len(faults)} faults", flush=True)
    return faults + [f"{name} has written nothing"] * (not landed), landed


def try_without_types(name):
    """Shows that the check can see a missing fence."""
    with ExitStack() as stack:
        shop = Shop(stack, name, "untyped.yaml")
        unseen = [request for request in rows.MISSED_WITHOUT_TYPES if "order/7" not in shop.unfenced(request)[1]]
    return [f"{name}: {request}: the check misses the late write under untyped.yaml" for request in unseen]


def is_installed(name):
    command, probe = SERVICES[name]
    if not (shutil.which(command[0]) and shutil.which(probe[0])):
        return False
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0


def main(chosen):
    names = chosen or [name for name in SERVICES if name != "go"]
    if missing := [name for name in names if not is_installed(name)]:
        print(f"The parts for {', '.join(missing)} are missing. `.ci/setup{' --long' * ('go' in missing)}` installs them")
        return CANNOT_RUN
    if "go" in names:
        # With an empty cache, `go run` would compile the standard library in the time that the service has for its start.
        subprocess.run(["go", "build", "-o", os.devnull, SOURCES / "with_go.go"], check=True)
    with ThreadPoolExecutor(2) as threads:
        faults, landed = zip(*threads.map(try_service, names))
    faults = list(itertools.chain(*faults))
    if not chosen:
        faults += [f"no service takes {request}" for request in rows.ORDINARY.keys() - set().union(*landed)]
        faults += try_without_types("php")
    print(*faults, sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= SERVICES.keys():
        sys.exit(f"The services are: {', '.join(SERVICES)}")
    sys.exit(main(sys.argv[1:]))
