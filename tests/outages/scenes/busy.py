"""The only gate restarts under a job that never leaves it alone. Behind a gate, the job runs under `hold --strict`."""

import sys
import time
from functools import partial
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import fronts
import redis
from daemons import Daemon, start_etcd, start_nginx
from harness import free_port, listens
from jobs import CLIENTS, AnsweringJob
from load import ClientError
from setting import DATA, PATIENCE

from .restarts import Shop, restarting_under

REDIS_SECONDS = 6
# Each session or upload lasts longer than the two seconds that a stop gives to newcomers.
OVERLAP_SECONDS, OVERLAP_STEPS = 12, 4
OVERLAPPING_JOB = [sys.executable, CLIENTS / "overlapping_job.py"]


def under_redis_job(stage):
    port = free_port()
    Daemon("redis", ["redis-server", "--bind", "127.0.0.1", "--port", port], lambda: listens(port)).start()
    rules = [rule(name, {"keys": f"{name}*"}, {"connection": True}) for name in ("writes", "others")]
    listener = {"name": "redis", "protocol": "redis", "upstream": {"url": f"tcp://127.0.0.1:{port}"}, "rules": rules}
    listener["limits"] = {"stop_waits_for_sessions": True}
    front = fronts.one_gate(stage, [listener], shutdown_timeout="10m")
    write = partial(push, front.ports["redis"])
    stage.stale_holder(partial(write, "writes"))
    command, url = [sys.executable, CLIENTS / "redis_job.py"], f"redis://127.0.0.1:{front.ports['redis']}"
    client = start_job(stage, f"redis-py for {REDIS_SECONDS} s, without a pause", command, url, start_etcd()[0])
    with restarting_under(stage, front, client, lambda key: write("others", key, key), REDIS_SECONDS):
        while time.monotonic() < stage.began + REDIS_SECONDS and not client.has_died:
            client.attempt()
    store = redis.Redis("127.0.0.1", port)
    stage.check_store(write_id.decode() for key in ("writes", "others") for write_id in store.lrange(key, 0, -1))


def under_sessions(stage):
    shop = Shop(stage, gates=1)
    client = start_job(stage, "psycopg, with sessions that overlap", OVERLAPPING_JOB, shop.url(shop.database.user), shop.etcd)
    shop.restart_under(client, OVERLAP_STEPS, OVERLAP_SECONDS)
    stage.check_store(shop.database.written())


def under_uploads(stage):
    rules = [rule(name, {"path": f"/{name}/{{*key}}"}, {"header": "Fencing-Token"}) for name in ("lake", "others")]
    listener = {"name": "files", "protocol": "http", "upstream": {"url": f"http://127.0.0.1:{start_nginx()}"}, "rules": rules}
    front = fronts.one_gate(stage, [listener], shutdown_timeout="10m")
    url = f"http://127.0.0.1:{front.ports['files']}"
    stage.stale_holder(partial(put, f"{url}/lake"))
    client = start_job(stage, "http.client, with uploads that overlap", OVERLAPPING_JOB, url, start_etcd()[0])
    with restarting_under(stage, front, client, lambda key: put(f"{url}/others", key, key), OVERLAP_SECONDS):
        for _ in range(OVERLAP_STEPS):
            time.sleep(OVERLAP_SECONDS / OVERLAP_STEPS)
            client.attempt()
    stage.check_store(file.read_text().split()[-1] for file in DATA.glob("objects/*/*"))


def start_job(stage, name, command, url, etcd):
    job = AnsweringJob("job", command, url, etcd if stage.has_gate else None)
    return stage.client(name, lambda write_id: job.ask(write_id, write_id), job)


def rule(name, match, token):
    return {"name": name, "match": match, "resource": name, "token": token}


def push(port, key, token, write_id):
    with redis.Redis("127.0.0.1", port, client_name=f"fencing-token={token}", retry=None) as connection:
        connection.rpush(key, write_id)


def put(folder, token, write_id):
    request = Request(f"{folder}/{write_id}", write_id.encode(), {"Fencing-Token": str(token)}, method="PUT")
    try:
        urlopen(request, timeout=PATIENCE).close()
    except HTTPError as error:
        raise ClientError(f"HTTP {error.code}", error.read().decode()) from error
