"""Checks what docs/protocols.md says about `scope: transaction`, with one client of redis-py that threads share."""
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import redis

r = redis.Redis(connection_pool=redis.BlockingConnectionPool(port=int(sys.argv[1]), max_connections=2))


def fenced(token):
    pipe = r.pipeline(transaction=True)
    pipe.execute_command("FENCE", token)
    return pipe


def add(order, token, amount, pause=lambda: None):
    _, total = fenced(token).get(f"orders:{order}").execute()
    pause()
    fenced(token).set(f"orders:{order}", int(total or 0) + amount).execute()


has_read, may_write = threading.Event(), threading.Event()
with ThreadPoolExecutor(8) as threads:
    stale = threads.submit(add, 0, 33, 1, lambda: (has_read.set(), may_write.wait(60)))
    assert has_read.wait(60)
    add(0, 34, 100)
    may_write.set()
    # Other threads use the same connections meanwhile, with lower and higher numbers.
    list(threads.map(lambda order: [add(order, token, 1) for token in range(30, 40)], range(1, 8)))
    error = stale.exception()
assert isinstance(error, redis.ResponseError) and "FENCED stale token 33 < 34" in str(error), error
assert r.mget([f"orders:{order}" for order in range(8)]) == [b"100"] + [b"10"] * 7
try:
    r.set("orders:0", "without a token")
    raise SystemExit("a write has inherited a token")
except redis.ResponseError as error:
    assert str(error).startswith("FENCED missing token"), error
print("fine")
