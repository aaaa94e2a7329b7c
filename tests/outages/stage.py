"""One side of a scene: its clients, the time of its event, and the checks that all scenes share."""

import time
from collections import Counter
from contextlib import contextmanager
from functools import partial

import load
from harness import wait_until
from setting import PATIENCE

STALE_TOKEN = 1
# No lock in etcd has a lower token.
NEWER_TOKEN = 2


class Stage:
    def __init__(self, has_gate):
        self.has_gate = has_gate
        self.clients, self.stale_holders, self.gates = [], [], []
        self.failures, self.notes, self.writes = [], [], Counter()

    def client(self, name, write, program=None):
        """Each client is a row of the table."""
        self.clients.append(load.Client(name, write, program))
        return self.clients[-1]

    def stale_holder(self, write):
        """`write` takes a token and an id. The holder writes, a successor comes, and the holder keeps trying."""
        write(STALE_TOKEN, "first")
        write(NEWER_TOKEN, "successor")
        self.stale_holders.append(load.Client("stale holder", partial(write, STALE_TOKEN)).start(0.3))

    @contextmanager
    def event(self):
        """The clients are served before the event. After it, they run until they are served again or have died."""
        self.wait_for_service(0)
        for client in self.clients:
            assert not client.errors() and not client.has_died, f"{client.name} fails before the event: {client.errors()}"
        self.began = time.monotonic()
        load.log("the event begins")
        yield
        self.ended = time.monotonic()
        load.log("the event has ended")
        self.wait_for_service(self.ended)
        load.stop(self.clients + self.stale_holders)

    def wait_for_service(self, since):
        def unserved():
            running = [client for client in self.clients if client.threads and not client.has_died]
            names = [client.name for client in running if not has_settled(client, since, None)]
            # If stale writes are acknowledged, `check_store` reports that.
            return names + [holder.name for holder in self.stale_holders if not has_settled(holder, since, None, "stale")]

        wait_until(lambda: f"answers to {unserved()}", lambda: not unserved(), PATIENCE, 0.2)

    def check_store(self, written, writers=None):
        """`written` has the ids that the store itself has."""
        written = set(written)
        acknowledged = {write_id for client in writers or self.clients for write_id in client.acknowledged()}
        stale = [attempt for holder in self.stale_holders for attempt in holder.attempts]
        missing, landed = acknowledged - written, written & {attempt.id for attempt in stale}
        self.writes.update(acknowledged=len(acknowledged), missing=len(missing), stale=len(stale), landed=len(landed))
        self.require(acknowledged and {"first", "successor"} <= written, "the store lacks the writes from before the event")
        self.require(not missing, f"acknowledged writes are missing: {sorted(missing)}")
        if not self.has_gate:
            self.require(landed, "no stale write has landed without a gate, so the scene can't see one")
            return
        self.require(not landed, f"stale writes have landed: {sorted(landed)}")
        for holder in self.stale_holders:
            self.require(not holder.acknowledged(), "a stale write was acknowledged")
            has_tried = any(attempt.ended > self.began for attempt in holder.begun(0, self.ended))
            self.require(has_tried, "a stale holder has not tried during the event")

    def require(self, holds, failure):
        """A claim about both sides."""
        if not holds:
            self.failures.append(failure)

    def must(self, holds, failure):
        """A claim about the gate."""
        self.require(holds or not self.has_gate, failure)

    def must_have_no_errors(self, clients):
        for client in clients:
            self.must(not client.errors(), f"{client.name}: has errors: {dict(Counter(client.errors()))}")

    def result(self):
        rows = {client.name: self.row(client) for client in self.clients}
        for name, row in rows.items():
            self.must(not row["fate"], f"{name}: {row['fate']}")
        for gate in self.gates:
            self.require(gate.process.poll() is None and "panicked" not in gate.log.read_text(), f"{gate.name} has failed")
        return {"rows": rows, "writes": self.writes, "notes": self.notes, "failures": self.failures}

    def row(self, client):
        return {
            "attempts": sum(attempt.ended >= self.began for attempt in client.attempts),
            "errors": Counter(client.errors()),
            "seconds": client.seconds_without_service(self.began),
            "fate": client.program and client.program.fate(),
        }


def has_settled(client, since, *outcomes):
    """Whether its last attempts, three for each thread, have all had one of these outcomes."""
    count = 3 * len(client.threads)
    return sum(attempt.error in outcomes for attempt in client.begun(since)[-count:]) == count
