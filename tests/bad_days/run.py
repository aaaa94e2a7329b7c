"""Normal holders must not notice disturbances of the gate: `.ci/bad-days [SECONDS] [NAME…]`. The names
select disturbances, for example `reloads`.

First the holders run without disturbances, and the script measures their slowest request. Then it repeats all
disturbances. There must be no faults: a fault is a request that takes ten times as long as the slowest one, that gets no
answer, or that is refused without a reason. Time in which nginx itself lets a new connection wait does not count for HTTP.
Needs nginx, redis-server, h2load and a built gate (`FENCEGATE=PATH`, or target/release/fencegate).
"""

import json
import multiprocessing
import os
import random
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

from harness import free_port, wait_until

HERE = os.path.dirname(os.path.abspath(__file__))
GATE = os.environ.get("FENCEGATE", os.path.join(HERE, "../../target/release/fencegate"))
HTTP_HOLDERS, REDIS_HOLDERS, SESSION_HOLDERS = 6, 4, 2
QUIET_SECONDS = 30
# A stopping gate serves for `drain_delay`, and then while it waits for the TCP sessions, which never end by themselves.
STOP_SERVES_SECONDS = 1 + 13
TOKEN_CUT = "the gate has ended a connection that has just sent its token"
CLOSED = "the write has succeeded, and the gate has closed the connection"
# A faster request never counts as slow, because the machine may be busy with other work.
SLOW_SECONDS_MIN = 0.25
# The store counts as busy while it lets a new connection wait longer than this.
BUSY_SECONDS_MIN = 0.05


def connect(port, patience=10):
    sock = socket.create_connection(("127.0.0.1", port), patience)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def wait_for(port):
    wait_until(f"a program at port {port}", lambda: connect(port), 30, 0.02, (OSError,)).close()


# ---- holders: each runs in its own process, so that this script doesn't slow them down


def read_answer(sock):
    """Returns the status, the reason and whether the connection ends. Returns None if there was no answer."""
    data = b""
    while b"\r\n\r\n" not in data:
        more = sock.recv(65536)
        if not more:
            return None
        data += more
    head, body = data.split(b"\r\n\r\n", 1)
    fields = dict(line.lower().split(b":", 1) for line in head.split(b"\r\n")[1:])
    left = int(fields.get(b"content-length", b"0")) - len(body)
    while left > 0:
        left -= len(sock.recv(65536))
    reason = fields.get(b"fencegate-reason", b"").strip().decode()
    return int(head[9:12]), reason, fields.get(b"connection", b"").strip() == b"close"


def http_holder(number, port, report):
    sock, token, raised_at = None, 1, time.monotonic()
    while True:
        if sock is None:
            try:
                sock = connect(port)
            except OSError:
                # The gate is restarting. The request was not sent.
                time.sleep(0.02)
                continue
        raises = time.monotonic() - raised_at > 2
        if raises:
            token, raised_at = token + 1, time.monotonic()
        body = b"x" * random.choice([10, 1000, 50000])
        head = f"PUT /holder{number}/file HTTP/1.1\r\nHost: h\r\nFencing-Token: {token}\r\nContent-Length: {len(body)}\r\n\r\n"
        start = time.monotonic()
        try:
            sock.sendall(head.encode() + body)
            answer = read_answer(sock)
        except OSError as error:
            answer, why = None, repr(error)
        else:
            why = "no answer"
        took = time.monotonic() - start
        if answer is None:
            report.put(("http", start, took, why, raises))
            sock.close()
            sock = None
            continue
        status, reason, ends = answer
        why = CLOSED if ends else ""
        report.put(("http", start, took, why if status < 300 else f"{status} {reason}", raises))
        if ends:
            sock.close()
            sock = None
        time.sleep(0.005)


def redis_holder(number, port, report):
    sock, token, raised_at = None, 1, time.monotonic()
    while True:
        fresh = sock is None
        if fresh:
            try:
                sock = connect(port)
            except OSError:
                time.sleep(0.02)
                continue
        raises = time.monotonic() - raised_at > 2
        if raises:
            token, raised_at = token + 1, time.monotonic()
        fence = f"FENCE {token}\r\n" if raises or fresh else ""
        start = time.monotonic()
        try:
            sock.sendall(f"{fence}SET holder{number}:key value\r\n".encode())
            data = b""
            while data.count(b"\r\n") < (2 if fence else 1):
                more = sock.recv(65536)
                if not more:
                    raise OSError("no answer")
                data += more
            why = "" if data.endswith(b"+OK\r\n") else data.decode().strip()
        except OSError as error:
            why = TOKEN_CUT if fence and not isinstance(error, TimeoutError) else repr(error)
            sock.close()
            sock = None
        report.put(("redis", start, time.monotonic() - start, why, raises))
        time.sleep(0.005)


def session_holder(number, port, report):
    """Uses one TCP session until it ends, and then opens the next one."""
    sock = None
    while True:
        start = time.monotonic()
        try:
            if sock is None:
                sock = connect(port)
                sock.sendall(f"FENCE session{number} 1\n".encode())
            sock.sendall(b"PING\r\n")
            why = "" if sock.recv(65536) == b"+PONG\r\n" else "no answer"
        except ConnectionRefusedError:
            # The gate is restarting.
            time.sleep(0.02)
            continue
        except OSError as error:
            why = repr(error)
        report.put(("session", start, time.monotonic() - start, why, False))
        if why:
            sock = sock and sock.close()
        time.sleep(0.005)


def probe_store(port, report):
    """Reports the periods in which the store is busy. It does not use the gate.

    Readers can take all idle connections of the gate. A holder then needs a new one, and nginx accepts it after theirs.
    """
    while True:
        start = time.monotonic()
        with connect(port) as sock:
            sock.sendall(b"HEAD /large HTTP/1.0\r\n\r\n")
            sock.recv(65536)
        end = time.monotonic()
        if end - start > BUSY_SECONDS_MIN:
            report.put((start, end))
        time.sleep(0.01)


# ---- the gate and its backends


class World:
    def __init__(self):
        self.folder = tempfile.mkdtemp(prefix="fencegate-bad-days-")
        self.http, self.redis, self.tcp, self.admin = (free_port() for _ in range(4))
        self.store_http, self.store_redis, self.silent = (free_port() for _ in range(3))
        self.children = []
        self.stops = []
        self.full = []
        self.start_stores()
        self.write_config("gate.yaml", f"{{ file: {self.folder}/gate.log }}")
        self.write_config("stderr.yaml", "{ level: info }")
        self.gate = None
        self.log = None
        self.start_gate()

    def path(self, name):
        return os.path.join(self.folder, name)

    def start_stores(self):
        os.chmod(self.folder, 0o755)
        www = self.path("www")
        os.mkdir(www)
        os.chmod(www, 0o777)
        with open(os.path.join(www, "large"), "wb") as large:
            large.truncate(1 << 20)
        temporary = "".join(
            f"{kind}_temp_path {self.folder}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        with open(self.path("nginx.conf"), "w") as config:
            config.write(
                f"daemon off; master_process off; pid {self.folder}/pid; error_log {self.folder}/error.log;"
                f"events {{ worker_connections 4096; }} http {{ access_log off; {temporary}"
                f"server {{ listen 127.0.0.1:{self.store_http}; root {www}; client_max_body_size 0;"
                "dav_methods PUT DELETE; create_full_put_path on; } }"
            )
        self.spawn("nginx", "-c", self.path("nginx.conf"))
        self.spawn("redis-server", "--port", str(self.store_redis), "--save", "", "--dir", self.folder)
        wait_for(self.store_http)
        wait_for(self.store_redis)

    def spawn(self, *command):
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.children.append(child)

    def write_config(self, name, log):
        with open(self.path(name), "w") as config:
            config.write(f"""\
store: {{ kind: file, path: {self.folder}/marks }}
admin: {{ bind: "127.0.0.1:{self.admin}" }}
log: {log}
listeners:
  - name: http
    bind: "127.0.0.1:{self.http}"
    upstream: {{ url: "http://127.0.0.1:{self.store_http}", settle_after: 3s, response_timeout: 3s, max_connections: 256 }}
    rules:
      - {{ name: files, match: {{ path: "/{{share}}/{{*key}}" }}, resource: "files/{{share}}", token: {{ header: Fencing-Token }} }}
  - name: redis
    bind: "127.0.0.1:{self.redis}"
    protocol: redis
    upstream: {{ url: "tcp://127.0.0.1:{self.store_redis}", settle_after: 3s, response_timeout: 3s }}
    rules:
      - {{ name: keys, match: {{ keys: "{{id}}:*" }}, resource: "keys/{{id}}", token: {{ connection: true }} }}
  - name: tcp
    bind: "127.0.0.1:{self.tcp}"
    protocol: tcp
    upstream: {{ url: "tcp://127.0.0.1:{self.store_redis}", settle_after: 3s }}
    rules:
      - {{ name: sessions, resource: {{ preface: true }}, token: {{ preface: true }} }}
""")

    def start_gate(self, log="file", full=False):
        """`log` is `file`, or a pipe whose reader no longer reads (`stalled`) or has closed it (`closed`)."""

        def limit():
            resource.setrlimit(resource.RLIMIT_NOFILE, (6000, 6000))
            if full:
                resource.setrlimit(resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))

        config = self.path("gate.yaml" if log == "file" else "stderr.yaml")
        out = None if log == "file" else subprocess.PIPE
        if self.log:
            self.log.close()
        self.gate = subprocess.Popen(
            [GATE, "serve", "-c", config], cwd=self.folder, stdin=subprocess.DEVNULL, stderr=out, preexec_fn=limit
        )
        self.log = self.gate.stderr
        if log == "closed":
            self.log.close()
        wait_for(self.http)

    def set_full(self, full):
        bytes_max = 4096 if full else resource.RLIM_INFINITY
        resource.prlimit(self.gate.pid, resource.RLIMIT_FSIZE, (bytes_max, resource.RLIM_INFINITY))

    def ask_admin(self, path):
        return urllib.request.urlopen(f"http://127.0.0.1:{self.admin}{path}", timeout=5).read()

    def end(self):
        for child in [self.gate, *self.children]:
            child.kill()
            child.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


# ---- disturbances: after each one, everything is as it was before


def full_log_disk(world):
    """The disk for the log is full for some seconds, while many requests are refused."""
    log = world.path("gate.log")
    os.rename(log, log + ".1")
    os.symlink("/dev/full", log)
    refused_flood(world, 3)
    os.remove(log)


def refused_flood(world, seconds=6):
    """A client sends requests without a token and with long paths, as fast as it can."""
    request = f"PUT /strangers/{'p' * 50000} HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n".encode()
    end = time.monotonic() + seconds
    sock = connect(world.http)
    while time.monotonic() < end:
        sock.sendall(request)
        answer = read_answer(sock)
        if answer is None or answer[2]:
            sock = connect(world.http)


def rotated_log(world):
    """The log file is renamed again and again."""
    log = world.path("gate.log")
    for _ in range(20):
        if os.path.exists(log):
            os.rename(log, log + ".1")
        world.gate.send_signal(random.choice([signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP]))
        time.sleep(0.1)


def many_fences(world):
    """Redis commands with the largest allowed number of resources, and with more."""
    sock = connect(world.redis, 30)
    sock.sendall(b"FENCE 1\r\n")
    assert sock.recv(100) == b"+OK\r\n"
    for count, first in ((2000, b"+"), (10000, b"+"), (10001, b"-"), (100000, b"-")):
        words = [b"MSET"]
        for number in range(count):
            words += [b"m%d:k" % number, b"v"]
        sock.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        answer = sock.recv(1000)
        assert answer[:1] == first, answer
        time.sleep(0.5)


def greedy_readers(world):
    """HTTP and Redis clients that request much data and don't read it."""
    socks = []
    # This is more than the number of connections to the store.
    for _ in range(400):
        sock = connect(world.http)
        sock.sendall(b"GET /large HTTP/1.1\r\nHost: h\r\n\r\n")
        socks.append(sock)
    # Each client causes megabytes of replies. More of them would keep the single thread of Redis busy,
    # and slow down all others.
    for _ in range(30):
        sock = connect(world.redis)
        sock.setblocking(False)
        try:
            while True:
                sock.send(b"ECHO %s\r\n" % (b"x" * 1000))
        except BlockingIOError:
            socks.append(sock)
    time.sleep(5)
    for sock in socks:
        sock.close()


def many_connections(world):
    """More idle connections than the gate may open files. Some of them go to the admin address."""
    socks = []
    for port, count in ((world.http, 3500), (world.admin, 400)):
        for _ in range(count):
            sock = socket.socket()
            sock.setblocking(False)
            sock.connect_ex(("127.0.0.1", port))
            socks.append(sock)
    time.sleep(2)
    for _ in range(5):
        assert world.ask_admin("/healthz") == b"alive\n"
    for sock in socks:
        sock.close()


def impatient_clients(world):
    """Clients that disconnect while they wait for a raise."""
    holder = connect(world.tcp)
    holder.sendall(b"FENCE slow 1\n")
    time.sleep(0.1)
    for number in range(200):
        sock = connect(world.tcp)
        sock.sendall(b"FENCE slow %d\n" % (number + 2))
        sock.close()
    holder.close()


def full_store_disk(world):
    """The disk for the marks is full. Raises wait, and holders whose token equals the mark continue."""
    start = time.monotonic()
    world.set_full(True)
    time.sleep(5)
    world.set_full(False)
    time.sleep(2)
    world.full.append((start, time.monotonic()))


def restart(world, **how):
    """The gate is stopped and started again."""
    # A client that doesn't read would delay the stop up to shutdown_timeout.
    time.sleep(1)
    stopped_at = time.monotonic()
    world.gate.send_signal(signal.SIGTERM)
    code = world.gate.wait(60)
    world.stops.append((stopped_at, time.monotonic()))
    assert code == 0, f"a stop ended with {code}"
    world.start_gate(**how)


def reloads(world, seconds=20):
    """Each second, the gate loads another configuration, with other times, rule names and listeners."""
    path, port = world.path("gate.yaml"), free_port()
    with open(path) as config:
        text = config.read()
    more = f"""  - name: guest
    bind: "127.0.0.1:{port}"
    upstream: {{ url: "http://127.0.0.1:{world.store_http}", settle_after: 3s, response_timeout: 3s }}
"""
    file = f"http://127.0.0.1:{world.store_http}/loaded/file"
    urllib.request.urlopen(urllib.request.Request(file, data=b"read again and again", method="PUT"), timeout=5).close()
    load = ["h2load", "-t1", "-c4", "-m8", f"-D{seconds}", "-H", "fencing-token: 1"]
    load = subprocess.Popen([*load, f"http://127.0.0.1:{world.http}/loaded/file"], stdout=subprocess.PIPE, text=True)
    for turn in range(seconds):
        other = text.replace("name: files", "name: documents").replace("settle_after: 3s", "settle_after: 2s") + more
        with open(path, "w") as config:
            config.write(text if turn % 2 else other)
        world.gate.send_signal(signal.SIGHUP)
        time.sleep(1)
        metrics = world.ask_admin("/metrics").decode()
        assert "fencegate_config_last_reload_successful 1" in metrics, "a reload was refused"
    with open(path, "w") as config:
        config.write(text)
    world.gate.send_signal(signal.SIGHUP)
    counts = next(line for line in load.communicate()[0].splitlines() if line.startswith("requests: "))
    assert " 0 failed, 0 errored, 0 timeout" in counts, counts
    print(f"HTTP/2 during {seconds} reloads: {counts}", flush=True)


def stalled_log(world):
    """The reader of the log has stopped reading, while many requests are refused."""
    restart(world, log="stalled")
    refused_flood(world)


def closed_log(world):
    """The reader of the log has closed the pipe."""
    restart(world, log="closed")
    refused_flood(world, 2)


def start_on_a_full_disk(world):
    """The disk for the marks is full at the start, and has space later."""
    start = time.monotonic()
    restart(world, full=True)
    time.sleep(4)
    world.set_full(False)
    time.sleep(2)
    world.full.append((start, time.monotonic()))


DISTURBANCES = [
    full_log_disk,
    refused_flood,
    rotated_log,
    many_fences,
    greedy_readers,
    many_connections,
    impatient_clients,
    full_store_disk,
    stalled_log,
    closed_log,
    start_on_a_full_disk,
    reloads,
    restart,
]


def has_allowed_reason(world, start, took, why, raises):
    """Whether a failed request has an allowed reason."""
    end = start + took
    # New holders are refused while the disk for their marks is full. Those of Redis lose their connection.
    is_disk_full = any(begun <= end and start <= ended for begun, ended in world.full)
    if is_disk_full and ("store-unavailable" in why or why == TOKEN_CUT):
        return True
    for stopped_at, ended in world.stops:
        # During a stop, each answer closes its connection.
        if why == CLOSED and stopped_at <= end and start <= ended:
            return True
        # The request was sent at the end of the stop, or on a session that a stop has ended.
        if stopped_at + STOP_SERVES_SECONDS - 0.1 <= end and start <= ended and not why[:1].isdigit():
            return True
    return False


def seconds_within(periods, start, end):
    return sum(max(0, min(end, ended) - max(start, begun)) for begun, ended in periods)


def drain(report, into):
    while not report.empty():
        into.append(report.get())


def main():
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else 1800
    chosen = sys.argv[2:]
    disturbances = [disturb for disturb in DISTURBANCES if not chosen or disturb.__name__ in chosen]
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    world = World()
    report = multiprocessing.Queue()
    holders = [(http_holder, number, world.http) for number in range(HTTP_HOLDERS)]
    holders += [(redis_holder, number, world.redis) for number in range(REDIS_HOLDERS)]
    holders += [(session_holder, number, world.tcp) for number in range(SESSION_HOLDERS)]
    processes = [
        multiprocessing.Process(target=work, args=(number, port, report), daemon=True) for work, number, port in holders
    ]
    probes, busy = multiprocessing.Queue(), []
    processes.append(multiprocessing.Process(target=probe_store, args=(world.store_http, probes), daemon=True))
    try:
        for process in processes:
            process.start()
        quiet, end = [], time.monotonic() + QUIET_SECONDS
        while time.monotonic() < end:
            time.sleep(0.1)
            drain(report, quiet)
        assert all(not why for _, _, _, why, _ in quiet), "there were faults without a disturbance"
        slowest = max(took for _, _, took, _, _ in quiet)
        bound = max(10 * slowest, SLOW_SECONDS_MIN)
        print(f"undisturbed: {len(quiet)} requests, the slowest took {slowest * 1000:.0f} ms", flush=True)
        faults, total, rounds, end = [], 0, 0, time.monotonic() + seconds
        while time.monotonic() < end:
            for disturb in disturbances:
                seen = []
                disturb(world)
                # Late effects still belong to this disturbance.
                time.sleep(1)
                drain(report, seen)
                drain(probes, busy)
                total += len(seen)
                for kind, start, took, why, raises in seen:
                    own = took - seconds_within(busy, start, start + took) if kind == "http" else took
                    if why and not has_allowed_reason(world, start, took, why, raises):
                        faults.append((disturb.__name__, kind, round(took, 3), why))
                    elif not why and own > bound and not any(a <= start + took and start <= b for a, b in world.full):
                        faults.append((disturb.__name__, kind, round(took, 3), "slow"))
                worst = max((took for _, _, took, why, _ in seen if not why), default=0)
                print(f"{disturb.__name__}: {len(seen)} requests, slowest {worst * 1000:.0f} ms, faults so far {len(faults)}", flush=True)
            rounds += 1
        print(f"the store was busy {len(busy)} times, for {sum(ended - begun for begun, ended in busy):.1f} s in all")
        for fault in faults[:50]:
            print("fault:", json.dumps(fault))
        print(f"{rounds} rounds, {total} requests during disturbances, {len(faults)} faults (slow is more than {bound * 1000:.0f} ms)")
        return 1 if faults else 0
    finally:
        for process in processes:
            process.terminate()
        world.end()


if __name__ == "__main__":
    sys.exit(main())
