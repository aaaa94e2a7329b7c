"""Locks in Redis. The key is that of redis-py's `Lock`, and the counter is that of `fencegate hold`."""

import asyncio
import functools
import itertools
import math
import secrets
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from typing import Any

import redis
import redis.asyncio
from redis.crc import key_slot

from .._errors import timed_out
from .._locks import finish, log, releasing
from ._renewals import Renewals


class RedisLocks:
    """Takes the same lock as `client.lock(name, timeout=timeout)`.

    With `renew`, a thread or task keeps the lease of `timeout` seconds until the work ends.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster | redis.asyncio.Redis | redis.asyncio.RedisCluster,
        *,
        timeout: float,
        renew: bool = False,
    ) -> None:
        if not 0 < timeout < math.inf:
            raise ValueError(f"timeout must be the lease in seconds, above 0, not {timeout!r}")
        self._lease_ms = math.ceil(timeout * 1000)
        self._renews = renew
        self._is_async = isinstance(client, (redis.asyncio.Redis, redis.asyncio.RedisCluster))
        self._is_cluster = isinstance(client, (redis.RedisCluster, redis.asyncio.RedisCluster))
        scripts: Any = client
        self._take = scripts.register_script(_TAKE)
        self._release = scripts.register_script(_RELEASE)
        extend = scripts.register_script(_RENEW)
        self._renewals = Renewals(lambda name, holder: extend([name], [holder, self._lease_ms]), timeout / 3)

    def __call__(self, name: str, wait: float, /) -> AbstractContextManager[int] | AbstractAsyncContextManager[int]:
        lock = self._lock_async if self._is_async else self._lock
        return lock(name, _counter_key(name, self._is_cluster), secrets.token_hex(16), _pauses(name, wait))

    # Both also release after a failed attempt, because only its answer may have been lost.
    @contextmanager
    def _lock(self, name: str, counter: str, holder: str, pauses: Iterator[float]) -> Iterator[int]:
        token = None
        try:
            while not (token := self._take([name, counter], [holder, self._lease_ms])):
                time.sleep(next(pauses))
            with self._renewals.keeping(name, holder) if self._renews else nullcontext():
                yield int(token)
        finally:
            with releasing(name) if token else suppress(redis.RedisError):
                if not self._release([name], [holder]) and token:
                    log.warning(_EXPIRED, name)

    @asynccontextmanager
    async def _lock_async(self, name: str, counter: str, holder: str, pauses: Iterator[float]) -> AsyncIterator[int]:
        token = None
        try:
            while not (token := await finish(self._take([name, counter], [holder, self._lease_ms]))):
                await asyncio.sleep(next(pauses))
            with self._renewals.keeping_async(name, holder) if self._renews else nullcontext():
                yield int(token)
        finally:
            with releasing(name) if token else suppress(redis.RedisError):
                if not await finish(self._release([name], [holder])) and token:
                    log.warning(_EXPIRED, name)


def _pauses(name: str, wait: float) -> Iterator[float]:
    deadline = time.monotonic() + wait
    pause = _PAUSE_SECONDS_MIN
    while (left := deadline - time.monotonic()) > 0:
        yield min(pause, left)
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)
    raise timed_out(name)


def _counter_key(name: str, is_cluster: bool) -> str:
    """In a cluster, the counter must lie in the lock's slot."""
    usual = f"{{{name}}}:fencing-token"
    if not is_cluster or _slot(usual) == _slot(name):
        return usual
    tag, closing_brace, _ = name.partition("{")[2].partition("}")
    if tag and closing_brace:
        return f"{name}:fencing-number"
    return f"{{{_lowest_tag(_slot(name))}}}:fencing-number:{name}"


@functools.cache
def _lowest_tag(slot: int) -> int:
    return next(tag for tag in itertools.count() if _slot(str(tag)) == slot)


def _slot(key: str) -> int:
    return key_slot(key.encode())


_PAUSE_SECONDS_MIN = 0.01
_PAUSE_SECONDS_MAX = 0.1
_EXPIRED = "the lock %r has expired before its work ended. If that happens often, set renew=True or raise its timeout"

# The holder's own value counts as free, because redis-py sends the script again after a lost answer. A key of another
# type is another holder's lock. The counter may expire when the clock is a day past it. Lua counts exactly up to 2^53.
_TAKE = """
local holder = redis.pcall('GET', KEYS[1])
if type(holder) == 'table' and not string.find(holder.err, 'WRONGTYPE') then return holder end
if holder and holder ~= ARGV[1] then return 0 end
local last = tonumber(redis.call('GET', KEYS[2]) or 0)
if not (last and last < 2^53) then return redis.error_reply('BADNUMBER ' .. KEYS[2] .. ' must be a number below 2^53') end
local time = redis.call('TIME')
local number = math.max(last + 1, time[1] * 1000000 + time[2])
local token = string.format('%.0f', number)
local expires = redis.call('PTTL', KEYS[2]) ~= -1
redis.call('SET', KEYS[2], token)
if expires then redis.call('PEXPIREAT', KEYS[2], string.format('%.0f', number / 1000 + 86400000)) end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return token
"""

_RENEW = """
if redis.pcall('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
"""

_RELEASE = """
if redis.pcall('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])
"""
