"""redis-py, with or without asyncio: `RedisLocks` for locks, and `attach` for Redis as a store."""

from ._locks import RedisLocks
from ._store import attach

__all__ = ["RedisLocks", "attach"]
