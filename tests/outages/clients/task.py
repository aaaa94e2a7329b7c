"""The job of the Python workers. It lasts while the file `keep-busy` exists."""

import os
import time

from redis import Redis, RedisError


def write(write_id):
    os.write(1, f"\nbegun|{write_id}\n".encode())
    while os.path.exists("keep-busy"):
        time.sleep(0.05)
    failure = ""
    try:
        with Redis.from_url(os.environ["URL"]) as connection:
            connection.rpush("writes", write_id)
    except RedisError as error:
        failure = f"|{type(error).__name__}|{error}"
    # Celery redirects `print` to its log.
    os.write(1, f"\ndone|{write_id}{failure}\n".encode())
