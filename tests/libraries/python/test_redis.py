"""Redis as a store, behind the README's configuration. Each test runs with both kinds of client."""

import asyncio
import inspect
from contextlib import suppress

import pytest
import redis
from fencegate import (
    AlreadyCommittedError,
    CommitUnknownError,
    Fences,
    Reason,
    UsageError,
)
from fencegate.redis import RedisLocks, attach
from redis.backoff import NoBackoff
from world import refused


@pytest.fixture(params=[redis, redis.asyncio], ids=["sync", "async"])
def connect(request, world, loop):
    def connect(way, **options):
        options |= {"retry": request.param.retry.Retry(NoBackoff(), 3), "retry_on_error": [redis.ConnectionError]}
        clients.append(request.param.Redis(host="127.0.0.1", port=world.port["redis", way], socket_timeout=120, **options))
        attach(clients[-1])
        return clients[-1]

    clients = []
    yield connect
    for client in clients:
        loop.run_until_complete(done(getattr(client, "aclose", client.close)()))


@pytest.fixture
def client(connect):
    return connect("deny")


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def test_one_client_holds_the_locks_and_the_data(client, row, other):
    fences = Fences(RedisLocks(client, timeout=600))

    async def move():
        async with fences.hold(other.name), fences.hold(row.name):
            paid = int(await done(client.get(row.key)))
            assert await done(client.set(row.key, paid + 1)) is True
            await done(client.decr(other.key))

    await asyncio.gather(*(move() for _ in range(4)))
    assert (row.paid, other.paid) == (4, -4)


async def test_read_shuts_the_older_holder_out(world, client, fences, row):
    with fences.hold(row.name):
        late_write = fences.carry(lambda: client.set(row.key, 1))
    with fences.hold(row.name):
        await done(client.get(row.key))
        with refused():
            await done(late_write())
    assert row.paid == 0


@pytest.mark.parametrize("transaction", [True, False])
async def test_pipeline_has_its_own_replies_and_hides_no_refusal(client, fences, row, transaction):
    with pytest.raises(AlreadyCommittedError), fences.hold(row.name), suppress(AlreadyCommittedError):
        pipeline = client.pipeline(transaction)
        assert await done(pipeline.incr(row.key).mget([]).get(row.key).execute()) == [1, [], b"1"]
        with pytest.raises(redis.ResponseError, match="# 1 .*WRONGTYPE"):
            await done(pipeline.lpush(row.key, "FENCED stale token").execute())
        row.take_over()
        await done(pipeline.incr(row.key).execute(raise_on_error=False))
    assert row.paid == 101


async def test_refused_write_after_reads_allows_another_try(client, fences, row):
    with refused(), fences.hold(row.name):
        await done(client.pipeline().get(row.key).ttl(row.key).execute())
        row.take_over()
        await done(client.incr(row.key))
    assert row.paid == 100


async def test_pipeline_never_gets_a_later_token(client, fences, row):
    with fences.hold(row.name):
        first, second = (client.pipeline().set(row.key, 1) for _ in range(2))
    row.take_over()
    with pytest.raises(UsageError, match="outside this call"), fences.hold(row.name):
        await done(first.execute())
    with refused():
        await done(second.execute())


async def test_watch_works(client, fences, row):
    async def add_one(meanwhile):
        pipeline = client.pipeline()
        await done(pipeline.watch(row.key))
        paid = int(await done(pipeline.get(row.key)))
        await done(meanwhile())
        pipeline.multi()
        return await done(pipeline.set(row.key, paid + 1).execute())

    with pytest.raises(AlreadyCommittedError), fences.hold(row.name):
        assert await add_one(client.ping) == [True]
        with pytest.raises(redis.WatchError):
            await add_one(lambda: client.incr(row.key, 10))
        await add_one(row.take_over)
    assert row.paid == 111


async def test_script_is_loaded_and_runs_once(world, client, fences, row):
    script = client.register_script("return redis.call('INCR', KEYS[1])")
    with fences.hold(row.name):
        world.redis.script_flush()
        assert await done(script([row.key])) == 1
        world.redis.script_flush()
        pipeline = client.pipeline()
        await done(script([row.key], client=pipeline))
        assert await done(pipeline.execute()) == [2]


async def test_blocking_commands_are_refused(client, fences, row):
    with fences.hold(row.name):
        for command in (lambda: client.blpop("a"), lambda: client.xread({"a": 0}, block=1), lambda: client.pipeline().wait(1, 1)):
            with pytest.raises(UsageError, match="wouldn't wait"):
                await done(command())
        assert not await done(client.xread({"BLOCK": 0}))


async def test_other_order_is_refused(client, fences, row, other):
    with refused(Reason.WRONG_LOCK), fences.hold(row.name):
        await done(client.incr(other.key))


async def test_odd_name_reaches_the_gate(client, fences, row):
    odd = f"{row.id} é,=%2C"
    for names in ([f"order/{odd}"], [f"order/{odd}", row.name]):
        with fences.hold(*names):
            assert await done(client.set(f"orders:{odd}", 1))


@pytest.mark.parametrize(("way", "reason"), [("direct", Reason.NO_GATE), ("observe", Reason.NOT_ALLOWED)])
async def test_call_fails_without_an_enforcing_gate(connect, fences, row, way, reason):
    with refused(reason), fences.hold(row.name):
        await done(connect(way).incr(row.key))
    assert row.paid == 0


async def test_write_with_a_lost_answer_is_not_repeated(world, connect, fences, row):
    client = connect("relay")
    with pytest.raises(CommitUnknownError), fences.hold(row.name):
        world.relays["redis"].lose_answer(b"EXEC", rb"\*2\r")
        await done(client.incr(row.key))
    assert await done(client.get(row.key)) == b"1"
