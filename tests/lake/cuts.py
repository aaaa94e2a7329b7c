"""Cuts the uploads of real tools at each of their last bytes, and asks MinIO and SeaweedFS what they have kept.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/lake/cuts.py [--short]

Each upload is recorded once, and then sent to the gate without its last bytes. A new holder reads the object.
What it has read must be final and whole, and it must be the old object if the gate has said `Applied: no`.
"""

import collections
import contextlib
import http.client
import itertools
import os
import socket
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit
from xml.etree import ElementTree

import recordings
import s3
import servers
from recordings import KEY

IS_SHORT = "--short" in sys.argv
FEW_CUTS = (1, 5, 9, 70)
OLD = b"old"
tokens = itertools.count(1)


def main():
    faults = 0
    for start_store in (servers.minio, servers.seaweedfs):
        with contextlib.ExitStack() as stack:
            store = start_store(stack, new_folder(stack))
            bucket = s3.Bucket(store, s3.KEYS)
            bucket.send("PUT")
            for has_keys in (False, True):
                gate = start_gate(stack, store, has_keys)
                for upload in recordings.uploads(with_large=not IS_SHORT):
                    if has_keys and upload.is_form:
                        continue
                    print(f"{start_store.__name__}, keys in the gate: {has_keys}, {upload.name}:", end=" ")
                    faults += cut_at_each_byte(upload, gate, bucket)
    return 1 if faults else 0


def new_folder(stack):
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def start_gate(stack, store, has_keys):
    """A form can write any key, so the bucket is one resource."""
    rule = {'"/lake/{table}/{*key}"': '"/{table}/{*key}"'}
    return servers.gate(stack, new_folder(stack), os.path.abspath(os.environ["FENCEGATE_BIN"]), store, has_keys, rule)


def cut_at_each_byte(upload, gate, bucket):
    with send(upload, gate, 0) as whole:
        status, body = answer_of(whole)
    assert status < 300 and bucket.send("GET", KEY)[1] == upload.content, f"the whole upload got {status}: {body}"
    cuts = FEW_CUTS if IS_SHORT or len(upload.content) > 1 << 20 else range(1, min(len(upload.body), 110) + 1)
    if not upload.content:
        # The gate has no byte to hold back, and MinIO never finishes with a body that ends inside its checksum.
        cuts = [*range(1, 11), len(upload.body)]
    results = [cut(upload, gate, bucket, missing) for missing in cuts]
    outcomes = collections.Counter(outcome for outcome, _ in results)
    print(dict(outcomes), f"longest wait {max(wait for _, wait in results):.2f} s", flush=True)
    return sum(count for outcome, count in outcomes.items() if outcome.startswith("FAULT"))


def cut(upload, gate, bucket, missing):
    """Returns the outcome, and how long the new holder has waited."""
    bucket.send("PUT", KEY, OLD)
    with send(upload, gate, min(missing, len(upload.body))) as old:
        time.sleep(0.02)  # The old holder's pause.
        began = time.monotonic()
        _, read = s3.Bucket(gate, s3.KEYS).send("GET", KEY, fields={"fencing-token": str(next(tokens))})
        wait = time.monotonic() - began
        status, body = answer_of(old)
    time.sleep(0.03 + len(upload.content) / 3e7)  # The time for a late write to land.
    applied = ElementTree.fromstring(body).findtext("Applied") if status == 412 else f"the store's {status}"
    if bucket.send("GET", KEY)[1] != read:
        return "FAULT: a late write", wait
    if read not in (OLD, upload.content):
        return "FAULT: a part was stored", wait
    if applied == "no" and read != OLD:
        return "FAULT: stored, but applied: no", wait
    return f"applied: {applied}, {'dropped' if read == OLD else 'stored'}", wait


def send(upload, gate, missing):
    token = str(next(tokens))
    s3.Bucket(gate, s3.KEYS).send("HEAD", KEY, fields={"fencing-token": token, "fencegate-claim": "PUT"})
    connection = socket.create_connection(("127.0.0.1", urlsplit(gate).port), timeout=30)
    connection.sendall(upload.head + f"Fencing-Token: {token}\r\n\r\n".encode() + upload.body[: len(upload.body) - missing])
    return connection


def answer_of(connection):
    with http.client.HTTPResponse(connection) as answer:
        answer.begin()
        return answer.status, answer.read()


if __name__ == "__main__":
    sys.exit(main())
