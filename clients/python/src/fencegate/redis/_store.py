"""Redis as a store: inside a call, each command or pipeline is one MULTI that begins with the tokens.

Modules such as JSON make their own pipelines from a client's pool. So this wraps redis-py's classes, and acts only
on the attached pools.
"""

import functools
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

import redis
import redis.asyncio

from .. import _test_mode, _wire
from .._calls import Call, Store, current_call, stores
from .._errors import CommitUnknownError, UsageError
from .._patch import Method, method_of, wrap

Commands = list[tuple[Sequence[Any], dict[str, Any]]]


def attach(client: redis.Redis | redis.asyncio.Redis) -> None:
    """Makes this client, and all others on its connection pool, send the tokens inside `hold`."""
    if not isinstance(client, (redis.Redis, redis.asyncio.Redis)):
        raise TypeError(f"attach needs a redis.Redis or a redis.asyncio.Redis, not {type(client).__name__}")
    _install()
    _pools.add(client.connection_pool)


@functools.cache
def _install() -> None:
    _wrap_classes(redis.Redis, redis.client.Pipeline, _command, _transaction)
    _wrap_classes(redis.asyncio.Redis, redis.asyncio.client.Pipeline, _command_async, _transaction_async)
    stores.append(Store())


def _wrap_classes(client: type, pipeline: Any, command: Method, transaction: Method) -> None:
    parameters = ("self", "connection", "commands", "raise_on_error")
    multi = method_of(pipeline, "_execute_transaction", parameters)
    method_of(pipeline, "_execute_pipeline", parameters)
    wrap(client, "execute_command", command)
    # A command after WATCH runs on a second connection, because its EXEC would end the WATCH.
    wrap(pipeline, "immediate_execute_command", command)
    wrap(pipeline, "pipeline_execute_command", _queue)
    # No public method runs inside redis-py's retry loop, which doesn't repeat after the library's errors.
    fenced = functools.partial(transaction, multi)
    wrap(pipeline, "_execute_transaction", fenced)
    wrap(pipeline, "_execute_pipeline", fenced)


def _command(execute: Method, client: Any, /, *words: Any, **options: Any) -> Any:
    if not _needs_tokens(client, words):
        return execute(client, *words, **options)
    pipeline: Any = redis.Redis.pipeline(client)
    pipeline.pipeline_execute_command(*words, **options)
    return _only(pipeline.execute(raise_on_error=False))


async def _command_async(execute: Method, client: Any, /, *words: Any, **options: Any) -> Any:
    if not _needs_tokens(client, words):
        return await execute(client, *words, **options)
    pipeline: Any = redis.asyncio.Redis.pipeline(client)
    pipeline.pipeline_execute_command(*words, **options)
    return _only(await pipeline.execute(raise_on_error=False))


def _queue(queue: Method, pipeline: Any, /, *words: Any, **options: Any) -> Any:
    if call := _call_of(pipeline):
        _check_command(words)
    pipeline._fencegate_call = call
    return queue(pipeline, *words, **options)


def _transaction(
    multi: Method, execute: Method, pipeline: Any, connection: Any, commands: Commands, raise_on_error: bool
) -> Any:
    call = _call_of(pipeline)
    if call is None or _test_mode.is_on:
        return execute(pipeline, connection, commands, raise_on_error)
    call.check()
    # This connects again if an idle connection was closed. Nothing is sent yet, so redis-py may repeat it.
    connection.check_health()
    try:
        with _failures(call, pipeline, commands):
            replies = multi(pipeline, connection, [(_wire.redis_command(call.tokens), {}), *commands], False)
    except CommitUnknownError:
        connection.disconnect()
        raise
    return _own_replies(pipeline, commands, replies, raise_on_error)


async def _transaction_async(
    multi: Method, execute: Method, pipeline: Any, connection: Any, commands: Commands, raise_on_error: bool
) -> Any:
    call = _call_of(pipeline)
    if call is None or _test_mode.is_on:
        return await execute(pipeline, connection, commands, raise_on_error)
    call.check()
    await connection.check_health()
    try:
        with _failures(call, pipeline, commands):
            replies = await multi(pipeline, connection, [(_wire.redis_command(call.tokens), {}), *commands], False)
    except CommitUnknownError:
        await connection.disconnect()
        raise
    return _own_replies(pipeline, commands, replies, raise_on_error)


@contextmanager
def _failures(call: Call, pipeline: Any, commands: Commands) -> Iterator[None]:
    commit = None if all(_word(words[0]) in _READS for words, _ in commands) else call.count_commit()
    # redis-py would put the command, with the application's data, before the text of the error.
    pipeline.annotate_exception = lambda *_: None
    try:
        yield
    except (redis.ResponseError, redis.WatchError) as error:
        refusal = _wire.redis_refusal(error)
        failure = _wire.at_commit(refusal) if refusal else None
        if commit and not isinstance(failure, CommitUnknownError):
            commit.withdraw()
        if failure:
            raise call.fail(failure) from error
        raise
    except (redis.ConnectionError, redis.TimeoutError, redis.InvalidResponse, OSError) as error:
        raise call.fail(_wire.commit_unknown()) from error
    except BaseException as error:
        if not isinstance(error, Exception):
            call.fail(_wire.commit_unknown())
        raise
    finally:
        del pipeline.annotate_exception


def _needs_tokens(client: Any, words: Sequence[Any]) -> bool:
    if current_call() is None or client.connection_pool not in _pools or _word(words[0]) in _WITHOUT_DATA:
        return False
    # A pipeline takes its connection from the pool, and that one may have selected another database.
    if getattr(client, "single_connection_client", False) or getattr(client, "_single_connection_client", False):
        raise UsageError("inside hold(…), a client needs its pool. Create it without single_connection_client")
    _check_command(words)
    return not _test_mode.is_on


def _call_of(pipeline: Any) -> Call | None:
    """A pipeline belongs to the call in which it got its first command."""
    if pipeline.connection_pool not in _pools:
        return None
    call = current_call()
    first = getattr(pipeline, "_fencegate_call", None) if pipeline.command_stack else call
    if call not in (None, first):
        raise UsageError("this pipeline has commands from outside this call. Fill and execute it inside one hold(…)")
    return first


def _check_command(words: Sequence[Any]) -> None:
    name = _word(words[0])
    if name in _CONTROL:
        raise UsageError(f"{name} can't be sent inside hold(…), where each command is a transaction. Use pipeline()")
    if name in _BLOCKING or _is_blocking_read(name, words):
        raise UsageError(f"{name} wouldn't wait inside hold(…), where each command is a transaction. Send it outside")


def _is_blocking_read(name: str, words: Sequence[Any]) -> bool:
    if name not in ("XREAD", "XREADGROUP"):
        return False
    # XREADGROUP begins with GROUP and two names.
    options = map(_word, words[1:] if name == "XREAD" else words[4:])
    return next((word for word in options if word in ("BLOCK", "STREAMS")), None) == "BLOCK"


def _word(word: object) -> str:
    text = word.decode(errors="replace") if isinstance(word, bytes) else str(word)
    return text.partition(" ")[0].upper()


def _own_replies(pipeline: Any, commands: Commands, replies: list[Any], raise_on_error: bool) -> list[Any]:
    if raise_on_error:
        pipeline.raise_first_error(commands, replies[1:])
    return replies[1:]


def _only(replies: list[Any]) -> Any:
    [reply] = replies
    if isinstance(reply, Exception):
        raise reply
    return reply


_WITHOUT_DATA = {"AUTH", "CLIENT", "HELLO", "INFO", "PING", "SCRIPT", "UNWATCH", "WATCH"}
_CONTROL = {"DISCARD", "EXEC", "MULTI", "RESET"}
_BLOCKING = {"BLMOVE", "BLMOVEM", "BLMPOP", "BLPOP", "BRPOP", "BRPOPLPUSH"}
_BLOCKING |= {"BZMOVE", "BZMPOP", "BZPOPMAX", "BZPOPMIN", "WAIT", "WAITAOF"}
_READ_NAMES = """
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DUMP ECHO EVAL_RO EVALSHA_RO EXISTS EXPIRETIME FCALL_RO GEODIST GEOHASH GEOPOS
    GEOSEARCH GET GETBIT GETRANGE HEXISTS HGET HGETALL HKEYS HLEN HMGET HRANDFIELD HSCAN HSTRLEN HTTL HVALS JSON.GET
    JSON.MGET KEYS LINDEX LLEN LPOS LRANGE MGET PEXPIRETIME PFCOUNT PING PTTL SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER
    SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUNION TIME TTL TYPE XINFO XLEN XPENDING XRANGE XREAD XREVRANGE
    ZCARD ZCOUNT ZDIFF ZINTER ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE
    ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
"""
_READS = frozenset(_READ_NAMES.split())
_pools: WeakSet[object] = WeakSet()
