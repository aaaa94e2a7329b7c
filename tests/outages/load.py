"""Drives a client, and records its attempts. An attempt writes an id that no other attempt has."""

import itertools
import re
import threading
import time
from datetime import UTC, datetime
from typing import NamedTuple

from setting import DATA

STALE = re.compile(r"stale[ -]token|token \d+ is lower than")
_IDS = itertools.count(1000)


class ClientError(Exception):
    """Its arguments are the kind of the error, as the table shows it, and its text."""


class Attempt(NamedTuple):
    id: str
    began: float
    ended: float
    error: str | None

    @property
    def seconds(self):
        return self.ended - self.began


class Client:
    """`write` takes an id, and returns when the write is acknowledged. `program` is the client's process, if it has one."""

    def __init__(self, name, write, program=None):
        self.name, self.write, self.program = name, write, program
        self.attempts, self.threads = [], []
        self.stopping = threading.Event()

    def attempt(self):
        write_id, began = str(next(_IDS)), time.monotonic()
        kind, text = None, ""
        try:
            self.write(write_id)
        except ClientError as error:
            kind, text = error.args
        except Exception as error:  # noqa: BLE001
            kind, text = type(error).__name__, str(error)
        attempt = Attempt(write_id, began, time.monotonic(), "stale" if STALE.search(text) else kind)
        self.attempts.append(attempt)
        log(f"{self.name}: {write_id} took {attempt.seconds:.2f} s: {kind or 'ok'} {' '.join(text.split())[:300]}")

    def start(self, pause, threads=1):
        self.stopping.clear()
        self.threads = [threading.Thread(target=self.repeat, args=[pause], daemon=True) for _ in range(threads)]
        for thread in self.threads:
            thread.start()
        return self

    def repeat(self, pause):
        while not self.has_died:
            self.attempt()
            if self.stopping.wait(pause):
                return

    @property
    def has_died(self):
        return self.program is not None and self.program.has_died

    def begun(self, since, until=float("inf")):
        return [attempt for attempt in self.attempts if since <= attempt.began < until]

    def errors(self):
        return [attempt.error for attempt in self.attempts if attempt.error]

    def acknowledged(self, since=0):
        return [attempt.id for attempt in self.begun(since) if not attempt.error]

    def seconds_without_service(self, since):
        """The longest time from the start of an attempt to the client's next success. None if no success came."""
        successes = sorted(attempt.ended for attempt in self.attempts if not attempt.error)
        starts = [attempt.began for attempt in self.attempts if attempt.ended >= since]
        waits = [next((end - start for end in successes if end >= start), None) for start in starts]
        return None if None in waits else max(waits, default=None)


def stop(clients):
    """Returns when their open attempts have ended."""
    for client in clients:
        client.stopping.set()
    for client in clients:
        for thread in client.threads:
            thread.join()


def log(text):
    with (DATA / "attempts.log").open("a") as file:
        file.write(f"{datetime.now(UTC):%T.%f} {text}\n")
