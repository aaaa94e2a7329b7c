"""With `work`, a worker of Celery. With `add`, a producer that adds a job for each line of its input."""

import os
import sys

from celery import Celery
from task import write

app = Celery(broker=os.environ["URL"])
task = app.task(write)

if sys.argv[1] == "add":
    for line in sys.stdin:
        task.delay(line.strip())
else:
    app.worker_main(["worker", "--concurrency=1"])
