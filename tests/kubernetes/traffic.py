"""Plays kube-proxy, with a lag. Also a store that checks no token, and a steady writer."""

import http.client
import itertools
import random
import select
import socket
import threading
import time
from collections import defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cluster import watch
from setting import HOST, background, until

STORE = f"http://{HOST}:9000"
# For this long, a Service goes on sending new connections to a pod that its EndpointSlice has dropped.
LAG = 1.0
# For each path, the bodies and header fields that the store has got.
WRITES = defaultdict(list)
_slices = defaultdict(list)
_listening = {}


def start():
    background(ThreadingHTTPServer((HOST, 9000), _Store).serve_forever)
    watch("/apis/discovery.k8s.io/v1/endpointslices", _note)
    watch("/api/v1/services", _listen)


class _Store(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        with suppress(ConnectionError):
            super().handle()

    def do_PUT(self):
        WRITES[self.path].append((self.rfile.read(int(self.headers["Content-Length"])).decode(), self.headers))
        # So that a stop usually finds a write in flight.
        time.sleep(0.02)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


def _note(one, is_gone):
    about = one["metadata"]
    endpoints = [] if is_gone else one["endpoints"] or []
    _slices[about["namespace"], about["labels"]["kubernetes.io/service-name"]].append(
        (time.monotonic() + LAG, about["name"], endpoints)
    )


def endpoints(namespace, service):
    """The ready pods, or else those that stop and still serve."""
    known = {name: found for since, name, found in list(_slices[namespace, service]) if since <= time.monotonic()}
    everyone = list(itertools.chain(*known.values()))
    ready, serving = ([one["addresses"][0] for one in everyone if one["conditions"][k]] for k in ("ready", "serving"))
    return ready or serving


def _listen(service, is_gone):
    address, about = service["spec"]["clusterIP"], service["metadata"]
    if is_gone or address == "None":
        return
    for port in service["spec"]["ports"]:
        key = address, port["port"]
        is_new = key not in _listening
        _listening[key] = about["namespace"], about["name"], port["targetPort"]
        if is_new:
            background(_accept, socket.create_server(key), key)


def _accept(server, key):
    while True:
        background(_forward, server.accept()[0], *_listening[key])


def _forward(client, namespace, service, port):
    """One attempt: kube-proxy tries no second pod."""
    with client, suppress(OSError, IndexError):
        address = random.choice(endpoints(namespace, service))
        with socket.create_connection((address, port), 30) as pod:
            while True:
                for side in select.select([client, pod], [], [])[0]:
                    if not (piece := side.recv(65536)):
                        return
                    (pod if side is client else client).sendall(piece)


def put(connection, path, token):
    """The status of one write, or the error. It is never sent again."""
    try:
        connection.request("PUT", path, str(token).encode(), {"Fencing-Token": str(token)})
        answer = connection.getresponse()
        answer.read()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return repr(error)
    return answer.status


class Writer:
    """Writes with the present token on a new and on a lasting connection, and with a stale token, again and again."""

    def __init__(self, connect, path, token):
        self.connect, self.path, self.token = connect, path, token
        self.present, self.stale = [], []
        self._ending = threading.Event()

    def __enter__(self):
        self._thread = background(self._write)
        until("the first writes", lambda: self.stale)
        return self

    def __exit__(self, *_):
        self._ending.set()
        self._thread.join()

    def _write(self):
        lasting = self.connect()
        while not self._ending.wait(0.02):
            for connection in (self.connect(), lasting):
                self.present.append((time.monotonic(), put(connection, self.path, self.token)))
            self.stale.append(put(self.connect(), self.path, self.token - 1))

    def failures(self):
        return [outcome for _, outcome in self.present if outcome != 204]

    def pause(self):
        """The longest time from a write that succeeded to the next."""
        times = [at for at, outcome in self.present if outcome == 204]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def has_recovered(self):
        return [outcome for _, outcome in self.present[-10:]] == [204] * 10
