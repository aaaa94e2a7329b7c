"""The locks in Redis and ZooKeeper, beside unchanged code and `fencegate hold`."""

import asyncio
import itertools
import multiprocessing
import os
import queue
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest
import redis
import servers
from fencegate import Fences, LockNotTakenError
from fencegate.kazoo import KazooLocks
from fencegate.redis import RedisLocks
from fencegate.redis._renewals import Renewals
from harness import free_port
from kazoo.client import KazooClient
from programs import IS_LONG, PROGRAMS
from redis.backoff import NoBackoff
from redis.retry import Retry


def draw(fences, name, wait=None):
    with fences.hold(name, wait=wait):
        return int(fences.headers()["Fencing-Token"])


def hold_command(world, url, name, *options):
    return [world.program, "hold", "--lock", url, "--name", name, "--ttl", "55s", *options, "--", "sh", "-c", "echo $FENCING_TOKEN; cat"]


@contextmanager
def job(world, url, name):
    with subprocess.Popen(hold_command(world, url, name), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield int(process.stdout.readline())


def assert_fits_hold(world, fences, url, name):
    first = draw(fences, name)
    with job(world, url, name) as second:
        for wait in (0, 0.05):
            with pytest.raises(LockNotTakenError):
                draw(fences, name, wait)
    with fences.hold(name):
        assert first < second < draw(fences, name)
        assert subprocess.call(hold_command(world, url, name, "--try"), stdin=subprocess.DEVNULL) == 75


def test_redis_lock_fits_hold(world, fences, row):
    counter = f"{{{row.name}}}:fencing-token"
    world.redis.set(counter, 2**52)
    assert draw(fences, row.name) == 2**52 + 1
    assert world.redis.ttl(counter) == -1
    assert_fits_hold(world, fences, f"redis://127.0.0.1:{world.ports[6379]}", row.name)


def test_zookeeper_lock_fits_hold(world, monkeypatch):
    world.need("zookeeper")
    address = f"127.0.0.1:{world.ports[servers.ZOOKEEPER]}"
    client = KazooClient(address, timeout=60)
    client.start(120)
    world.stack.callback(client.stop)
    fences = Fences(KazooLocks(client), headers_only=True)
    assert_fits_hold(world, fences, f"zookeeper://{address}", "order/7")
    with fences.hold("order/7"):
        [node] = client.get_children("/order/7")
        czxid = client.exists(f"/order/7/{node}").czxid
        client.delete(f"/order/7/{node}")
        assert draw(fences, "order/7") == czxid
    with pytest.raises(ValueError, match="plain path"):
        draw(fences, "/order/7")
    monkeypatch.setattr("kazoo.recipe.lock.Lock._get_predecessor", lambda *_: sys.exit())
    with pytest.raises(SystemExit):
        draw(fences, "order/7")
    assert client.get_children("/order/7") == []


@pytest.mark.skipif(not IS_LONG, reason="needs FENCEGATE_LONG=1")
async def test_cluster_has_the_counters_of_hold(world):
    port = free_port()
    bus = free_port()
    node = redis.Redis("127.0.0.1", port)
    options = ["--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-announce-ip", "127.0.0.1", "--save", ""]
    world.serve("cluster", [PROGRAMS["redis-server"], "--bind", "127.0.0.1", "--port", port, *options], node.ping)
    node.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    while node.cluster("INFO")["cluster_state"] != "ok":
        await asyncio.sleep(0.1)
    fences = Fences(RedisLocks(redis.RedisCluster("127.0.0.1", port), timeout=600), headers_only=True)
    names = ["a", "{a}", "{a}b", "a{b", "a}b", "{}a", "}{", "{{a}}"]
    async with redis.asyncio.RedisCluster("127.0.0.1", port) as client, Fences(RedisLocks(client, timeout=600), headers_only=True).hold(*names):
        assert node.dbsize() == 2 * len(names)
    for name in names:
        assert_fits_hold(world, fences, f"redis://127.0.0.1:{port}", name)
    # `hold` also keeps its last runs beside each counter.
    assert sum(not key.endswith(b":runs") for key in node.execute_command("KEYS", "*")) == len(names)


def test_unchanged_code_takes_the_same_lock(world, fences, row):
    with world.redis.lock(row.name), pytest.raises(LockNotTakenError):
        draw(fences, row.name, 0)
    with fences.hold(row.name):
        assert not world.redis.lock(row.name).acquire(blocking=False)
        assert 0 < world.redis.ttl(row.name) <= 600


def test_new_counter_expires_a_day_after_its_number(world, fences, row):
    draw(fences, row.name)
    seconds = draw(fences, row.name) / 1e6
    assert seconds == pytest.approx(time.time(), abs=300)
    assert world.redis.expiretime(f"{{{row.name}}}:fencing-token") == pytest.approx(seconds + 86400, abs=2)


def test_expired_lock_keeps_its_token_and_leaves_the_next_holder_alone(world, fences, row, caplog):
    with fences.hold(row.name):
        first = draw(fences, row.name)
        world.redis.set(row.name, "next")
        assert draw(fences, row.name) == first
    assert world.redis.get(row.name) == b"next"
    assert "has expired" in caplog.text


def test_lost_answer_does_not_make_a_caller_wait_for_itself(world, row):
    client = redis.Redis("127.0.0.1", world.port["redis", "relay"], retry=Retry(NoBackoff(), 3), retry_on_error=[redis.ConnectionError])
    fences = Fences(RedisLocks(client, timeout=600), headers_only=True)
    first = draw(fences, row.name)
    world.relays["redis"].lose_answer(b"EVALSHA")
    assert draw(fences, row.name, 0) > first


async def test_cancellation_at_each_step_leaves_no_lock(world, row):
    async def work():
        async with fences.hold(row.name):
            await asyncio.sleep(0)

    async with redis.asyncio.Redis(host="127.0.0.1", port=world.ports[6379]) as client:
        fences = Fences(RedisLocks(client, timeout=600), headers_only=True)
        await work()
        for steps in itertools.count():
            task = asyncio.create_task(work())
            for _ in range(steps):
                await asyncio.sleep(0)
                world.redis.ping()
            if not task.cancel():
                break
            while others := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(others)
            assert task.cancelled() and not world.redis.exists(row.name)
        await task


@pytest.mark.parametrize("kind", [redis.Redis, redis.asyncio.Redis], ids=["sync", "async"])
async def test_lease_is_renewed_but_never_that_of_another_holder(world, row, kind):
    client = kind(host="127.0.0.1", port=world.ports[6379])
    async with Fences(RedisLocks(client, timeout=1.5, renew=True), headers_only=True).hold(row.name):
        world.redis.persist(row.name)
        while world.redis.ttl(row.name) == -1:
            await asyncio.sleep(0.02)
        world.redis.set(row.name, "another holder")
        await asyncio.sleep(0.6)
    assert (world.redis.get(row.name), world.redis.ttl(row.name)) == (b"another holder", -1)


@pytest.mark.filterwarnings("ignore:.*fork")
def test_child_of_a_fork_renews_only_its_own_leases():
    renewed = queue.SimpleQueue()
    renewals = Renewals(lambda name, _: renewed.put((os.getpid(), name)), 0.01)

    def child():
        with renewals.keeping("child", "holder"):
            own = (name for pid, name in iter(lambda: renewed.get(timeout=60), None) if pid == os.getpid())
            assert list(itertools.islice(own, 3)) == ["child"] * 3

    with renewals.keeping("parent", "holder"):
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
    assert process.exitcode == 0
