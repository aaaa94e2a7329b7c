"""A service with an election of its own: `kazoo` or `etcdctl`, the servers, the election's name and its identity.

It answers each line with a line. `join`, `lead` (waits for that) and `leave` are about the election. `put TEXT` writes
to $STORE, whether it leads or not, and prints the status.
"""

import http.client
import os
import signal
import subprocess
import sys
import threading
import time
import urllib.parse

kind, servers, name, identity = sys.argv[1:]


class Kazoo:
    def __init__(self):
        from kazoo.client import KazooClient

        self.client = KazooClient(servers, timeout=60, connection_retry={"max_tries": -1, "max_delay": 0.2})
        self.client.start(60)

    def join(self):
        self.election = self.client.Election("/" + name, identity)
        self.leads, self.ends = threading.Event(), threading.Event()
        self.thread = threading.Thread(target=self.election.run, args=[self.work], daemon=True)
        self.thread.start()
        while self.election.lock.node is None and self.thread.is_alive():
            time.sleep(0.005)

    def work(self):
        self.leads.set()
        self.ends.wait()

    def lead(self):
        assert self.leads.wait(60)

    def leave(self):
        self.ends.set()
        self.election.cancel()
        self.thread.join()


class Etcdctl:
    """A TERM can end each etcdctl at any time. This service then starts it again."""

    command = ("etcdctl", "--endpoints", servers)

    def run(self, *words):
        while (done := subprocess.run([*self.command, *words], check=False, stdout=subprocess.PIPE)).returncode < 0:
            pass
        done.check_returncode()
        return done.stdout

    def keys(self):
        return set(self.run("get", "--prefix", "--keys-only", name + "/").split())

    def join(self):
        before = self.keys()
        self.campaign()
        while not (keys := self.keys() - before):
            if self.elect.poll() is not None:
                self.campaign()
        (self.key,) = keys

    def campaign(self):
        self.elect = subprocess.Popen([*self.command, "elect", name, identity], stdout=subprocess.PIPE)

    def lead(self):
        while not self.elect.stdout.readline():
            self.leave()
            self.join()

    def leave(self):
        self.elect.send_signal(signal.SIGINT)
        self.elect.wait()
        # Some versions leave the key of a campaign that was interrupted to its lease.
        self.run("del", self.key)


def put(text):
    store = urllib.parse.urlsplit(os.environ["STORE"])
    try:
        connection = http.client.HTTPConnection(store.netloc, timeout=60)
        connection.request("PUT", store.path, text)
        return connection.getresponse().status
    except OSError:
        return "closed"


election = {"kazoo": Kazoo, "etcdctl": Etcdctl}[kind]()
for line in sys.stdin:
    order, *text = line.split()
    print(put(*text) if order == "put" else getattr(election, order)() or "done", flush=True)
