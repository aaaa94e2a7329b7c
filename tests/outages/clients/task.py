"""The job of the Python workers."""

import os

from redis import Redis, RedisError


def write(write_id):
    failure = ""
    try:
        with Redis.from_url(os.environ["URL"]) as connection:
            connection.rpush("writes", write_id)
    except RedisError as error:
        failure = f"|{type(error).__name__}|{error}"
    # Celery redirects `print` to its log.
    os.write(1, f"\ndone|{write_id}{failure}\n".encode())
