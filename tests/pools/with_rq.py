"""A worker or a producer of RQ. queues.py describes them."""

import os
import sys

import redis
from rq import Queue, SimpleWorker

store = redis.from_url(f"redis://127.0.0.1:{os.environ['PORT']}")


def note(job: int) -> None:
    store.rpush("done", job)


if __name__ == "__main__":
    queue = Queue(connection=store)
    if sys.argv[1] == "work":
        SimpleWorker([queue], connection=store).work()
    else:
        for line in sys.stdin:
            queue.enqueue("with_rq.note", int(line))
