"""Each function commits 16 rows with one driver. Between them, a newer holder overtakes the same connection."""

import asyncio
import sys
import unittest

raises = unittest.TestCase().assertRaisesRegex
PRESENT = "SELECT set_config('fencegate.resource', $1, true), set_config('fencegate.token', $2, true)"


def with_psycopg():
    import psycopg

    old, new = psycopg.connect(), psycopg.connect()
    old.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    present = PRESENT.replace("$1", "%s").replace("$2", "%s::text")
    # psycopg prepares a statement that comes often.
    for token in range(0, 16, 2):
        old.execute(present, ["psycopg", token])
        old.execute("INSERT INTO writes VALUES (%s)", [0])
        with new.pipeline(), new.transaction():
            new.execute(present, ["psycopg", token + 1])
            new.cursor().executemany("INSERT INTO writes VALUES (%s)", [[1], [1]])
        with raises(psycopg.DatabaseError, "fencegate: stale-token"):
            old.commit()
        with raises(psycopg.DatabaseError, "fencegate: stale-token"), old.transaction():
            old.execute(present, ["psycopg", token])


def with_asyncpg():
    import asyncpg

    async def run():
        async with asyncpg.create_pool(min_size=2, max_size=2) as pool:
            for token in range(0, 16, 2):
                async with pool.acquire() as old, pool.acquire() as new:
                    with raises(asyncpg.PostgresError, "fencegate: stale-token"):
                        async with old.transaction(isolation="repeatable_read"):
                            await old.execute(PRESENT, "asyncpg", str(token))
                            await old.execute("INSERT INTO writes VALUES ($1)", 0)
                            async with new.transaction():
                                await new.execute(PRESENT, "asyncpg", str(token + 1))
                                await new.copy_records_to_table("writes", records=[[2], [2]])
                    assert await old.fetchval("SELECT 1") == 1

    asyncio.run(run())


globals()[sys.argv[1]]()
