"""A job with redis-py. For each line of its input, it sends many commands under WATCH, and then writes the line."""

import os
import sys

from answering import answer
from redis import Redis

COMMANDS = 100
store = Redis.from_url(os.environ["URL"])


def write(write_id):
    with store.pipeline() as transaction:
        transaction.watch("writes:settings")
        for _ in range(COMMANDS):
            transaction.incr("writes:count")
        transaction.multi()
        transaction.rpush("writes", write_id)
        transaction.execute()


for line in sys.stdin:
    answer(line.strip(), write)
