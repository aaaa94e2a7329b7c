"""A store's name moves between two servers. Everything runs on the sandbox's loopback."""

import contextlib
import os
import socket
import threading
import time

from harness import listens, wait_until
from hosts import AS_SERVER, attempt, end_of_log, main, sh, start, until
from network import Host
from servers import postgres_in, serve
from setting import DATA, LOGS


class Here(Host):
    def command(self, *words):
        return list(words)


HERE = Here("store", "127.0.0.1")
FOLDER = DATA / "store"
A, B, BALANCER = "127.0.0.2", "127.0.0.3", "127.0.0.4"
PORT, GATE_PORT = 7000, 7001
# Far below the gate's own limits, so no step passes because one of these is over.
PATIENCE = 60
TLS = "tls: { ca_file: trusted.pem }"
USER = "username: gate, password_file: password"
RULES = {
    "redis": 'match: { keys: "*" }, token: { connection: true }',
    "postgres": "token: { startup_option: fencegate.token }",
    "mysql": r"token: { user: true, pattern: '\+(\d+)$', strip: true }",
}


def point(*addresses):
    """One write of a fixed size, so that no lookup sees half a file."""
    names = "127.0.0.1 localhost\n" + "".join(f"{address} db.test\n" for address in addresses)
    with (FOLDER / "hosts").open("r+") as file:
        file.write(names.ljust(1000, "\n"))


def log():
    return (LOGS / "all").read_text()


def wait(condition):
    wait_until(lambda: f"a step\n{end_of_log()}", condition, PATIENCE, 0.02)


def make_secrets():
    """The certificate is for the name only."""
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout key.pem -out cert.pem"
    sh(HERE, f"openssl req -x509 -nodes {key} -subj /CN=db.test -addext subjectAltName=DNS:db.test")
    sh(HERE, "cp cert.pem trusted.pem; echo secret > password")


class Gate:
    """It has one core, so all clients share its control connections."""

    def __init__(self, protocol, upstream):
        (FOLDER / "fence.yaml").write_text(f"""
store: {{ kind: file, path: marks }}
listeners:
  - name: db
    protocol: {protocol}
    bind: "127.0.0.1:{GATE_PORT}"
    upstream: {{ url: "tcp://db.test:{PORT}", settle_after: 10m, response_timeout: 10m, {upstream} }}
    rules: [{{ name: all, resource: all, {RULES[protocol]} }}]
""")
        self.start()

    def start(self):
        self.process = start(HERE, f"taskset -c {max(os.sched_getaffinity(0))} fencegate serve -c fence.yaml")
        wait(lambda: attempt(HERE, "fencegate health --ready -c fence.yaml").returncode == 0)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def crash(self, *addresses):
        """The name moves while no gate runs."""
        self.kill()
        point(*addresses)
        self.start()

    def stop(self):
        self.kill()
        sh(HERE, "rm -r marks")


class Balancer:
    """One address for both servers. A connection stays with its server."""

    def __init__(self, target):
        self.target = target
        threading.Thread(target=self.serve, args=[socket.create_server((BALANCER, PORT))], daemon=True).start()
        point(BALANCER)

    def serve(self, listener):
        while True:
            ends = listener.accept()[0], socket.create_connection((self.target, PORT))
            for way in [ends, ends[::-1]]:
                threading.Thread(target=self.copy, args=way, daemon=True).start()

    @staticmethod
    def copy(source, sink):
        with contextlib.suppress(OSError):
            while piece := source.recv(65536):
                sink.sendall(piece)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Redis:
    """A client. It reads only replies that are one line or one string."""

    def __init__(self, address, port):
        self.socket = socket.create_connection((address, port), PATIENCE)
        self.replies = self.socket.makefile("rb")
        assert self.ask("AUTH secret") == "+OK"

    def send(self, command):
        self.socket.sendall(f"{command}\r\n".encode())

    def reply(self):
        line = self.replies.readline().decode().strip()
        return self.replies.read(int(line[1:]) + 2).decode().strip() if line.startswith("$") else line

    def ask(self, command):
        self.send(command)
        return self.reply()


def start_redis(has_tls=False):
    """Gives a direct client of each server."""
    make_secrets()
    tls = f"--port 6379 --tls-port {PORT} --tls-cert-file cert.pem --tls-key-file key.pem --tls-auth-clients no"
    ports = tls if has_tls else f"--port {PORT}"
    servers = {}
    for address in [A, B]:
        access = "--requirepass secret --masterauth secret --user gate on >secret +@all"
        start(HERE, f"redis-server --bind {address} {ports} --save '' --dbfilename {address}.rdb {access}")
        wait(lambda address=address: listens(PORT, address))
        servers[address] = Redis(address, 6379 if has_tls else PORT)
    return servers


def holder(token):
    client = Redis(HERE.address, GATE_PORT)
    assert client.ask(f"CLIENT SETNAME fencing-token={token}") == "+OK"
    return client


def blocked(token, server):
    client = holder(token)
    client.id = client.ask("CLIENT ID")[1:]
    client.send("BLPOP queue 0")
    wait(lambda: "blocked_clients:1" in server.ask("INFO clients"))
    return client


def overtake(old, token, server):
    assert holder(token).ask(f"SET order {token}") == "+OK"
    assert "stale token" in old.reply()
    assert server.ask("GET order") == str(token)


def redis_control():
    servers = start_redis(has_tls=True)
    a, b = servers[A], servers[B]
    point(A)
    gate = Gate("redis", f"{USER}, {TLS}")
    assert holder(1).ask("SET order 1") == "+OK"

    # The session is at the new server, and the first control connection at the old one.
    point(B)
    overtake(blocked(2, b), 3, b)
    assert "unblock" not in a.ask("INFO commandstats")
    assert "cmdstat_command:" in b.ask("INFO commandstats"), "the command table is that of the session's server"

    # The session is at the old server. Its control connection has to be opened again after the name has moved.
    old = blocked(4, b)
    point(A)
    b.ask("CLIENT KILL USER gate")
    overtake(old, 5, a)
    assert "unblock" not in a.ask("INFO commandstats")

    # Two addresses change their order.
    point(B, A)
    old = blocked(6, b)
    point(A, B)
    b.ask("CLIENT KILL USER gate")
    overtake(old, 7, a)
    assert "unblock" not in a.ask("INFO commandstats")

    # One address leads to the other server from now on.
    gate.stop()
    balancer = Balancer(A)
    Gate("redis", f"{USER}, {TLS}")
    assert holder(1).ask("SET order 1") == "+OK"
    balancer.target = B
    overtake(blocked(2, b), 3, b)
    assert "unblock" not in a.ask("INFO commandstats")

    # No new connection leads to the session's server, so the session is reset.
    old = blocked(4, b)
    balancer.target = A
    b.ask("CLIENT KILL USER gate")
    holder(5).send("SET order 5")
    wait(lambda: "blocked_clients:0" in b.ask("INFO clients"))
    assert "unblock" not in a.ask("INFO commandstats")


def redis_proof():
    servers = start_redis(has_tls=True)
    a, b = servers[A], servers[B]
    point(A)
    gate = Gate("redis", f"{USER}, {TLS}")
    blocked(1, a)

    # The next run of the gate logs in at the recorded address, once the certificate there is for the name.
    sh(HERE, f"openssl req -x509 -nodes -key key.pem -out other.pem -subj /CN=other.test -addext subjectAltName=IP:{A}")
    sh(HERE, "cat other.pem >> trusted.pem")
    assert a.ask("CONFIG SET tls-cert-file other.pem") == "+OK"
    gate.crash(B)
    wait(lambda: "there is no proof" in log())
    assert "client|kill" not in a.ask("INFO commandstats")
    assert a.ask("CONFIG SET tls-cert-file cert.pem") == "+OK"
    assert holder(2).ask("SET order 2") == "+OK"
    assert "client|kill" in a.ask("INFO commandstats")
    assert "client|kill" not in b.ask("INFO commandstats")

    gate.stop()
    for server in [a, b]:
        assert server.ask("CONFIG SET tls-port 0") == server.ask(f"CONFIG SET port {PORT}") == "+OK"

    # Without TLS, an address counts if this gate has been there.
    point(A)
    gate = Gate("redis", USER)
    old = blocked(1, a)
    point(B)
    assert a.ask(f"CLIENT KILL ID {old.id}") == ":1"
    new = holder(2)
    assert new.ask("SET order 2") == "+OK"

    # It also counts while the name has it.
    gate.crash(A, B)
    old = blocked(3, a)

    def connections():
        return next(line for line in a.ask("INFO stats").split() if line.startswith("total_connections"))

    # Only the record names the address.
    gate.kill()
    before = connections()
    gate.crash(B)
    holder(4).send("SET order 4")
    wait(lambda: "another one answers at its address" in log())
    assert (connections(), b.ask("GET order")) == (before, "2")


def role():
    servers = start_redis()
    assert servers[A].ask(f"REPLICAOF {B} {PORT}") == "+OK"
    point(A)
    Gate("redis", USER)

    def is_ready():
        time.sleep(0.2)
        return attempt(HERE, "fencegate health --upstreams -c fence.yaml").returncode == 0

    assert "READONLY" in holder(1).ask("SET order 1")
    wait(lambda: not is_ready())
    point(B)
    assert holder(1).ask("SET order 1") == "+OK"
    # Every connection of the role check is replaced after a minute.
    began = time.monotonic()
    wait(is_ready)
    assert time.monotonic() - began < 45


class Database:
    """The steps that both databases share."""

    def sleeper(self, token, address):
        client = start(HERE, f"{self.client(token)} '{self.SLEEP}'")
        wait(lambda: self.sleepers(address))
        return client

    def overtake(self, token, old, new):
        """A new holder passes at the new server, after the statement at the old one has ended."""
        assert sh(HERE, f"timeout {PATIENCE} {self.client(token)} '{self.WHO}'").strip() == new
        assert not self.sleepers(old)

    def check(self, protocol):
        point(A)
        gate = Gate(protocol, f"{USER}, {TLS}")
        # The gate cancels the statement.
        self.sleeper(1, A)
        point(B)
        self.overtake(2, A, B)
        # The next run of the gate ends the session by its record.
        self.sleeper(3, B)
        gate.crash(A)
        self.overtake(4, B, A)
        gate.stop()

        point(A, B)
        gate = Gate(protocol, USER)
        self.sleeper(1, A)
        gate.crash(B, A)
        self.overtake(2, A, B)
        assert "there is no proof" not in log()
        return gate


class Postgres(Database):
    SLEEP = "SELECT pg_sleep(600)"
    WHO = "SELECT host(inet_server_addr())"

    def client(self, token):
        return f"env PGOPTIONS=--fencegate.token={token} psql -At -h {HERE.address} -p {GATE_PORT} -U gate postgres -c"

    def sleepers(self, address):
        sql = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        return sh(HERE, f"psql -At -h {address} -p {PORT} -U gate postgres", sql).split()


def postgres():
    make_secrets()
    tls = ["--ssl=on", f"--ssl_cert_file={FOLDER}/cert.pem", f"--ssl_key_file={FOLDER}/key.pem"]
    servers = [postgres_in(address, "gate", *tls, host=HERE, address=address, port=PORT) for address in [A, B]]
    servers[0].create("--no-locale")
    sh(HERE, f"cp -a {A} {B}")
    for server in servers:
        serve(server)
    database = Postgres()
    gate = database.check("postgres")

    # Only the record names the address, so the gate doesn't log in there.
    database.sleeper(3, B)
    gate.crash(A)
    wait(lambda: "the old session was on another server" in log())
    assert database.sleepers(B)


class Mysql(Database):
    # One long SLEEP would end by itself when its connection is reset.
    SLEEP = "SELECT BENCHMARK(60000, SLEEP(0.01))"
    WHO = "SELECT @@bind_address"

    def client(self, token):
        return f"mariadb --no-defaults --skip-ssl -N -h {HERE.address} -P {GATE_PORT} -u gate+{token} -psecret -e"

    def ask(self, address, sql):
        return sh(HERE, f"mariadb --no-defaults -N -S {address}.socket -u root", sql).split()

    def sleepers(self, address):
        return self.ask(address, "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'SELECT BENCH%'")


def mysql():
    make_secrets()
    small = f"--tmpdir={FOLDER} --innodb-log-file-size=4M --innodb-buffer-pool-size=8M"
    install = f"mariadb-install-db --no-defaults --datadir={FOLDER}/{A} {small} --skip-test-db --auth-root-authentication-method=normal"
    sh(HERE, f"{AS_SERVER} {install}; cp -a {A} {B}")
    tls = f"--ssl-cert={FOLDER}/cert.pem --ssl-key={FOLDER}/key.pem"
    for address in [A, B]:
        place = f"--datadir={FOLDER}/{address} --socket={FOLDER}/{address}.socket --bind-address={address} --port={PORT}"
        start(HERE, f"{AS_SERVER} mariadbd --no-defaults {place} {small} {tls} --skip-name-resolve")
    for address in [A, B]:
        until(HERE, f"mariadb --no-defaults -S {address}.socket -u root -e \"GRANT ALL ON *.* TO gate IDENTIFIED BY 'secret'\"")
    database = Mysql()
    database.check("mysql").stop()

    def kills():
        return database.ask(B, "SHOW GLOBAL STATUS LIKE 'Com_kill'")

    # One address leads to the other server from now on. Neither the gate's user nor the new holder kills there.
    balancer = Balancer(A)
    Gate("mysql", USER)
    database.sleeper(1, A)
    balancer.target, before = B, kills()
    new = start(HERE, f"{database.client(2)} '{database.WHO}'")
    wait(lambda: log().count("the session's address is another one") > 1 or kills() != before)
    balancer.target = A
    assert (new.wait(PATIENCE), kills()) == (0, before)


if __name__ == "__main__":
    main(redis_control, redis_proof, role, postgres, mysql)
