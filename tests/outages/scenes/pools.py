"""MySQL or etcd fails under services with pools. HAProxy doesn't use etcd, so there it shows an undisturbed run."""

import re
import signal
import time

import fronts
from daemons import Daemon, leader_of, start_etcd
from databases import Database
from harness import free_port, listens
from service import POOL_SIZE, Services, listener

MYSQL_DOWN_SECONDS = 5
AWAY_SECONDS = 60
# Longer than the default of `owner_ttl`.
LOST_SECONDS = 45
# The gates keep their leases for this long.
HANG_SECONDS = 20
# The claims about an outage that the gates know are about this last part of it.
KNOWN_SECONDS = 10
SLOW_SECONDS = 3
# The codes of PyMySQL and JDBC for a lost connection, and the server's own codes for its shutdown.
CONNECTION_ERROR = re.compile(r" (2003|2006|2013|08...|1053|1317|1927|70100)$")


def mysql_is_down(stage):
    database = Database("mysql")
    Services(stage, database, fronts.one_gate(stage, [listener(database)]))
    with stage.event(), database.server.stopped():
        time.sleep(MYSQL_DOWN_SECONDS)
    stage.check_store(database.written())
    kinds = {kind for client in stage.clients for kind in client.errors()}
    stage.require(kinds, "no client has noticed the outage")
    for kind in sorted(kinds):
        stage.must(CONNECTION_ERROR.search(kind), f"a pool has got {kind}, which is no connection error")


def etcd_is_away(stage):
    [etcd] = start_etcd()
    database, services = start_services(stage, [[etcd.url]] * 2)
    with stage.event(), etcd.stopped(signal.SIGKILL):
        wait_without_etcd(stage, AWAY_SECONDS, stage.gates)
    stage.check_store(database.written())
    stage.must_have_no_errors(services.unlocked)


def one_gate_loses_etcd(stage):
    """The pools are connected to the first gate, whose way to etcd becomes silent."""
    [etcd], port = start_etcd(), free_port()
    command = ["etcd", "gateway", "start", f"--endpoints=127.0.0.1:{etcd.port}", f"--listen-addr=127.0.0.1:{port}"]
    relay = Daemon("relay", command, lambda: listens(port)).start()
    database, services = start_services(stage, [[f"http://127.0.0.1:{port}"], [etcd.url]])
    with stage.event(), relay.frozen():
        wait_without_etcd(stage, LOST_SECONDS, stage.gates[:1])
    stage.check_store(database.written())
    *pooled, unpooled = services.unlocked
    stage.must_have_no_errors([unpooled])
    # For its proof, the other gate ends each session that has ever carried a token.
    for client in pooled:
        is_over = not any(attempt.error for attempt in last_part(stage, client, LOST_SECONDS))
        stage.must(is_over and len(client.errors()) <= POOL_SIZE, f"{client.name}: has errors: {client.errors()}")
    for client in services.locked:
        errors = [attempt.error for attempt in last_part(stage, client, LOST_SECONDS) if attempt.ended < stage.ended]
        stage.must(errors and not any(errors), f"{client.name}: has not found its way to the ready gate")


def etcd_hangs(stage):
    [etcd] = start_etcd()
    database, services = start_services(stage, [[etcd.url]] * 2)
    with stage.event(), etcd.frozen():
        wait_without_etcd(stage, HANG_SECONDS, stage.gates)
    stage.check_store(database.written())
    stage.must_have_no_errors(services.unlocked)
    must_not_wait(stage, stage.clients, HANG_SECONDS)
    attempts = [attempt for client in services.unlocked for attempt in client.begun(stage.began, stage.ended)]
    stage.notes.append(f"{count_slow(attempts)} of {len(attempts)} unlocked transactions took over {SLOW_SECONDS} s.")


def etcd_elects(stage):
    members = start_etcd(3)
    database, _ = start_services(stage, [[member.url for member in members]] * 2)
    leader = leader_of(members)
    with stage.event(), leader.stopped(signal.SIGKILL):
        leader_of([member for member in members if member is not leader])
        stage.notes.append(f"The election took {time.monotonic() - stage.began:.1f} s.")
        # A lease that the election has cost would run out in this time.
        time.sleep(8)
    stage.check_store(database.written())
    stage.must_have_no_errors(stage.clients)


def start_services(stage, endpoints):
    database = Database("postgres")
    return database, Services(stage, database, fronts.two_gates(stage, listener(database), endpoints))


def wait_without_etcd(stage, seconds, gates):
    time.sleep(seconds - KNOWN_SECONDS)
    for gate in gates:
        stage.require(not gate.can_save_marks(), f"{gate.name} has not noticed the loss of etcd")
    time.sleep(KNOWN_SECONDS)


def must_not_wait(stage, clients, outage_seconds):
    """A few slow attempts can come from a busy machine."""
    for client in clients:
        attempts = last_part(stage, client, outage_seconds)
        slow = count_slow(attempts)
        stage.must(10 * slow < len(attempts), f"{client.name}: {slow} of the last {len(attempts)} attempts took over {SLOW_SECONDS} s")


def last_part(stage, client, outage_seconds):
    end = stage.began + outage_seconds
    return client.begun(end - KNOWN_SECONDS, end)


def count_slow(attempts):
    return sum(attempt.seconds > SLOW_SECONDS for attempt in attempts)
