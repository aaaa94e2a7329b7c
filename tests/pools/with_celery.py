"""A worker or a producer of Celery. queues.py describes them."""

import os
import sys

import redis
from celery import Celery

URL = f"redis://127.0.0.1:{os.environ['PORT']}"
app = Celery(broker=URL)


@app.task
def note(job: int) -> None:
    redis.from_url(URL).rpush("done", job)


if sys.argv[1] == "work":
    app.worker_main(["worker", "--pool=solo", *sys.argv[2:]])
else:
    for line in sys.stdin:
        note.delay(int(line))
