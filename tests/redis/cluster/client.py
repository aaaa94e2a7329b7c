"""redis-py's client for a cluster, unchanged.

write PORT VALUE [TOKEN]: writes 30 keys, and prints how many were written and how many refused as stale.
race PORT: holders take turns at 30 lists until stdin ends. Each appends its token, also after it has been replaced.
"""

import logging
import sys
import threading

from redis.cluster import RedisCluster
from redis.exceptions import ResponseError

# Some versions log each redirect and each error.
logging.disable()


def connect(port, token):
    return RedisCluster(host="127.0.0.1", port=int(port), client_name=token and f"fencing-token={token}")


def passes(command, *arguments):
    try:
        command(*arguments)
        return True
    except ResponseError as error:
        if "FENCED stale token" not in str(error):
            raise
        return False


def write(port, value, token=None):
    client = connect(port, token)
    written = sum(passes(client.set, f"orders:{n}", value) for n in range(30))
    print(f"{written} written, {30 - written} stale")


def race(port):
    ended, failures, written, refused = threading.Event(), [], [], []
    tokens = iter(range(1, 10**9))

    def work():
        try:
            while not ended.is_set():
                token = next(tokens)
                client = connect(port, token)
                for n in list(range(30)) * 2:
                    (written if passes(client.rpush, f"orders:{n}", token) else refused).append(token)
                client.close()
        except Exception as error:  # noqa: BLE001 (the main thread reports it)
            failures.append(error)

    # This holder is paused during the whole resharding, but for a round at each line of stdin.
    stale = connect(port, next(tokens))
    first = next(tokens)
    client = connect(port, first)
    written += [client.rpush(f"orders:{n}", first) for n in range(30)]
    workers = [threading.Thread(target=work) for _ in range(3)]
    for worker in workers:
        worker.start()
    print("ready", flush=True)
    for line in sys.stdin:
        if passes(stale.rpush, line.strip(), 1):
            failures.append(line)
        print("tried", flush=True)
    ended.set()
    for worker in workers:
        worker.join()
    assert not failures, failures
    reader = connect(port, None)
    lists = [[int(token) for token in reader.lrange(f"orders:{n}", 0, -1)] for n in range(30)]
    assert all(tokens == sorted(tokens) for tokens in lists), lists
    assert sum(map(len, lists)) == len(written), (sum(map(len, lists)), len(written))
    print(f"fine: {len(written)} written, {len(refused)} stale")


{"write": write, "race": race}[sys.argv[1]](*sys.argv[2:])
