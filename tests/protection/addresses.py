"""`hold --catch` and `--direct`, with a DNS server whose answers change."""

import contextlib
import itertools
import socket
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from hosts import GATE, JOB1, attempt, main, sh, start, until
from setting import DATA, PATIENCE

# This process is the DNS server, and a web server at each address of a network.
HERE = "192.0.2.1"
SERVERS = "198.51.100"
CONFIG = f"""
store: {{ kind: file, path: marks }}
listeners:
  - name: web
    bind: ":9000"
    upstream: {{ url: "http://{SERVERS}.1:9000" }}
    rules: [{{ name: web, match: {{ path: "/{{name}}" }}, resource: web, token: {{ header: Fencing-Token }} }}]
  - name: nodes
    protocol: tcp
    bind: ":7000"
    upstream: {{ destinations: ["{SERVERS}.0/24:9000"] }}
    rules: [{{ name: nodes, resource: nodes, token: {{ preface: true }}, missing: deny }}]
"""
CATCH = "--catch store.test:9000=http://gate:9000"
# The last bytes of the addresses that a name gets, one for each answer. With None, the DNS server is silent.
NAMES = {}
WRITES = []


class Server(BaseHTTPRequestHandler):
    def do_PUT(self):
        WRITES.append("gate" if self.client_address[0] == GATE.address else "direct")
        self.send_response(204)
        self.end_headers()


def serve_names(server):
    while True:
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        addresses = NAMES.get(question[1 : 1 + question[0]].decode(), iter([]))
        if addresses is None:
            continue
        record = b""
        if question.endswith(b"\0\1\0\1") and (last := next(addresses, None)):
            record = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(f"{SERVERS}.{last}")
        server.sendto(query[:2] + b"\x81\x80\0\1\0" + bytes([bool(record), 0, 0, 0, 0]) + question + record, client)


def point(**names):
    NAMES.update({name: itertools.repeat(last) for name, last in names.items()})


def begin():
    subprocess.run(["ip", "route", "add", "local", f"{SERVERS}.0/24", "dev", "lo"], check=True)
    for host in [GATE, JOB1]:
        sh(host, f"ip route add {SERVERS}.0/24 via {HERE}")
    names = socket.socket(type=socket.SOCK_DGRAM)
    names.bind((HERE, 53))
    threading.Thread(target=serve_names, args=[names], daemon=True).start()
    # The file may be a link into /run, which the sandbox has emptied.
    script = "F=$(realpath -m /etc/resolv.conf); case $F in /run/*) install -D /dev/null $F;; esac; cat > dns; mount --bind dns $F"
    sh(JOB1, script, f"nameserver {HERE}\noptions timeout:30\n")
    threading.Thread(target=ThreadingHTTPServer(("", 9000), Server).serve_forever, daemon=True).start()
    (DATA / "gate/fence.yaml").write_text(CONFIG)
    start(GATE, "fencegate serve -c fence.yaml")
    until(GATE, "fencegate health --ready -c fence.yaml")
    point(store=1, other=2)


def put(*hosts):
    """The job ignores errors."""
    return "".join(f"curl -sg -XPUT http://{host}:9000/a; " for host in hosts) + "true"


def hold(options, script, ttl="10m"):
    WRITES.clear()
    return f"fencegate hold --lock 'exec:echo 1' --ttl {ttl} {options} -- sh -c '{script}'"


def expect(options, script, code, writes, text=""):
    done = attempt(JOB1, hold(options, script))
    assert (done.returncode, WRITES) == (code, writes), (done, WRITES)
    assert text in done.stderr if text else not done.stderr, done


def direct():
    begin()
    both = put("store.test", "other.test")
    expect(f"{CATCH} --strict", both, 0, ["gate", "direct"], "--direct none")
    for listed in ["none", "none --direct none", "other.test:9001", f"{SERVERS}.8/29:9000"]:
        expect(f"{CATCH} --direct {listed}", both, 76, ["gate"], f"{SERVERS}.2:9000 was refused")
    expect(f"{CATCH} --direct none", f"{both}; exit 3", 3, ["gate"], "was refused")
    mapped = f"[::ffff:{SERVERS}.2]"
    expect(f"{CATCH} --direct none", put("store.test", mapped), 76, ["gate"], "was refused")
    for listed in ["other.test", mapped, f"{SERVERS}.0/24", "*", "job2:9000,other.test", "other.test:9000 --direct job2"]:
        expect(f"{CATCH} --strict --direct {listed}:9000", put("store.test", "other.test", mapped), 0, ["gate", "direct", "direct"])
    expect(f"{CATCH} --direct {SERVERS}.1:9000", put("store.test"), 0, ["gate"], "still goes to the gate")
    for wrong, text in [("none,job2:1", "remove none"), ("job2", "HOST:PORT"), ("''", "HOST:PORT"), ("typo.test:9000", "resolved")]:
        expect(f"{CATCH} --direct {wrong}", both, 125, [], text)
    expect("--direct none", both, 125, [], "--catch")
    assert "remove none" in attempt(JOB1, f"fencegate verify --lock 'exec:echo 1' {CATCH} --direct none --direct job2:1").stderr

    # The gate has the store's port, and an inner hold belongs to the job.
    inner = put("store.test") + r'; fencegate hold --lock "exec:echo 1" --via V=http://gate:9000 -- sh -c "curl -s -XPUT \$V/a"; true'
    expect(f"{CATCH} --direct gate:9000", inner, 0, ["gate", "gate"])
    expect(f"{CATCH} --direct none", inner, 76, ["gate"], f"{GATE.address}:9000 was refused")

    # Each number that the local port can get is a caught port.
    sh(JOB1, "echo 9000 9019 > /proc/sys/net/ipv4/ip_local_port_range")
    all_ports = ",".join(f"store.test:{port}" for port in range(9000, 9020))
    options = f"--catch {all_ports}=http://gate:9000 --direct none --via V=http://gate:9000"
    expect(options, "curl -s -XPUT $V/a; " + put("store.test"), 0, ["gate", "gate"])


def changing():
    begin()
    NAMES["store"] = itertools.count(1)
    thrice = put(*["store.test"] * 3)
    expect(CATCH, thrice, 0, ["direct"] * 3, "not protected")
    expect(f"{CATCH} --direct none", thrice, 76, [], "use --via, or --catch '*:9000=tcp://GATE:PORT/RESOURCE'")
    expect("--strict --catch '*:9000=tcp://gate:7000/nodes' --direct none", thrice, 0, ["gate"] * 3)
    expect("--strict --via V=http://gate:9000", "curl -s -XPUT $V/a", 0, ["gate"])


@contextlib.contextmanager
def before(options, script, writes, text="", ttl="10m"):
    """The block runs after `hold` has resolved the names, and before the script."""
    point(store=1, other=2)
    command = JOB1.command("sh", "-c", hold(options, f"echo; cat; {script}", ttl))
    job = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    job.stdout.readline()
    yield
    said = job.communicate(timeout=PATIENCE)[1]
    assert (job.returncode, WRITES) == (0, writes), (job, WRITES, said)
    assert said.count(text) == 1 if text else not said, (job, said)


def moved():
    begin()
    warning = f"{SERVERS}.1:9000, an address that store.test:9000 no longer has"
    for more in ["", "--strict --direct none", "--direct other.test:9000"]:
        with before(f"{CATCH} {more}", put("other.test", "other.test"), ["gate"] * 2, warning):
            point(store=3, other=1)
    with before(CATCH, put(*["store.test"] * 30, "other.test"), ["gate"] * 31, warning):
        point(store=3, other=1)
    both = put("store.test", "other.test")
    with before(f"{CATCH} --direct other.test:9000", both, ["gate", "direct"]):
        point(store=3, other=4)
    with before("--catch store.test:9000,other.test:9000=tcp://gate:7000/nodes --direct none", both, ["gate"] * 2):
        point(store=2, other=1)
    cached = put(f"{SERVERS}.1")
    with before(CATCH, cached, ["gate"], "can't tell whether"):
        del NAMES["store"]
    # The job outlasts its ttl while a lookup hangs.
    with before(CATCH, f"{cached}; sleep 13; {cached}", ["gate"] * 2, "can't tell whether", ttl="12s"):
        NAMES["store"] = None


if __name__ == "__main__":
    main(direct, changing, moved)
