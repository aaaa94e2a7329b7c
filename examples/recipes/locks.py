from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import redis

locks = redis.Redis(host="127.0.0.1", port=6379)
draw = locks.register_script(Path("token.lua").read_text())

@contextmanager
def locked(name: str) -> Iterator[str]:
    lock = locks.lock(name, timeout=30)
    lock.acquire()
    try:
        token = draw([name, "fencing-token"], [lock.local.token]).decode()
        yield token
    finally:
        with suppress(redis.exceptions.LockNotOwnedError):
            lock.release()
