"""Many slow readers come at once, while a holder writes with boto3.

The store is nginx, which takes the PUTs of S3 as files. A relay before it accepts new connections slowly, as a busy store
does. So a write that needs a new connection waits for seconds on every machine.
"""

import time
from functools import cache, partial
from http.client import HTTPConnection

import boto3
import fronts
import load
from daemons import Haproxy, start_nginx
from harness import free_port
from setting import DATA, PATIENCE
from stage import NEWER_TOKEN

READERS = 400
ACCEPTS_A_SECOND = 40
BUCKET = DATA / "objects/lake"
RULE = {"name": "lake", "match": {"path": "/lake/{*key}"}, "resource": "lake", "token": {"header": "Fencing-Token"}}


def readers_come(stage):
    listener = {"name": "s3", "protocol": "http", "s3": {}, "upstream": {"url": start_store()}, "rules": [RULE]}
    port = fronts.one_gate(stage, [listener]).ports["s3"]
    stage.stale_holder(partial(put, port))
    writer = stage.client("boto3, which writes", partial(put, port, NEWER_TOKEN)).start(0.2)
    with stage.event():
        readers = connect_readers(port)
        # The requests come between two writes, while the writer's connection is idle.
        load.stop([writer])
        for reader in readers:
            reader.request("GET", "/lake/large")
        time.sleep(1)
        writer.start(0.2)
        statuses = {reader.getresponse().status for reader in readers}
    stage.check_store(file.name for file in BUCKET.iterdir())
    stage.require(statuses == {200}, f"the readers have got {statuses}")
    stage.must_have_no_errors([writer])
    burst, slowest = stage.ended - stage.began, max(attempt.seconds for attempt in writer.attempts)
    stage.must(slowest < burst / 2, f"a write has waited {slowest:.1f} s behind the readers")
    stage.notes.append(f"The store accepts {ACCEPTS_A_SECOND} connections a second, so the last reader waited {burst:.1f} s.")


def start_store():
    port, slow_port = start_nginx(), free_port()
    BUCKET.mkdir(parents=True)
    (BUCKET / "large").write_bytes(bytes(1 << 20))
    Haproxy.relay("slow-accepts", {slow_port: port}, f"rate-limit sessions {ACCEPTS_A_SECOND}")
    return f"http://127.0.0.1:{slow_port}"


def connect_readers(port):
    readers = [HTTPConnection("127.0.0.1", port, timeout=PATIENCE) for _ in range(READERS)]
    for reader in readers:
        reader.connect()
    return readers


def put(port, token, write_id):
    connect(port, token).put_object(Bucket="lake", Key=write_id, Body=b"report")


@cache
def connect(port, token):
    s3 = boto3.Session("key", "secret", region_name="us-east-1").client("s3", endpoint_url=f"http://127.0.0.1:{port}")
    s3.meta.events.register("before-send.s3", lambda request, **_: request.headers.update({"Fencing-Token": str(token)}))
    return s3
