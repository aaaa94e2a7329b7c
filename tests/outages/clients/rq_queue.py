"""With `work`, the command `rq worker`. With `add`, a producer that adds a job for each line of its input."""

import os
import sys

from redis import Redis
from rq import Queue
from rq.cli import main
from task import write

if sys.argv[1] == "add":
    for line in sys.stdin:
        with Redis.from_url(os.environ["URL"]) as connection:
            Queue(connection=connection).enqueue(write, line.strip())
else:
    main(["worker", "--url", os.environ["URL"]])
