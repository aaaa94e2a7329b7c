"""Each function commits the rows 1, 2 and 3 with one driver. Then a newer holder stops its next transaction."""

import asyncio
import os
import sys
import unittest

raises = unittest.TestCase().assertRaisesRegex


def with_psycopg():
    import psycopg

    old, new = psycopg.connect(), psycopg.connect(autocommit=True)
    with raises(psycopg.DataError, "zero"), old.pipeline():
        old.execute("SELECT 1 / %s", [0])
        old.execute("INSERT INTO writes VALUES (0)")
    old.rollback()
    old.cursor().executemany("INSERT INTO writes VALUES (%s)", [[1], [2]])
    with old.cursor().copy("COPY writes FROM STDIN") as copy:
        copy.write_row([3])
    old.commit()
    old.execute("INSERT INTO writes VALUES (%s)", [33], prepare=True)
    # psycopg prepares a statement that comes often.
    for _ in range(7):
        new.execute("set fencegate.token to 34")
    new.execute("SELECT set_config(%s, %s, false)", ["app.user", "fencegate.token"])
    with raises(psycopg.Error, "fencegate: not-allowed: fencegate.token can't be set by set_config"):
        new.execute("SELECT set_config(%s, %s, false)", ["fencegate.token", "33"])
    with raises(psycopg.Error, "fencegate: stale-token"):
        old.commit()


def with_asyncpg():
    import asyncpg

    def connect(token):
        return asyncpg.connect(server_settings={"fencegate.token": token})

    async def run():
        old = await connect("33")
        await old.executemany("INSERT INTO writes VALUES ($1)", [[1], [2]])
        await old.copy_records_to_table("writes", records=[[3]])
        await old.transaction().start()
        assert [row[0] async for row in old.cursor("SELECT n FROM writes", prefetch=2)] == [1, 2, 3]
        await old.execute("INSERT INTO writes VALUES ($1)", 33)
        await connect("34")
        # asyncpg drops an error that arrives while the connection is idle.
        with raises(Exception, "stale-token|closed|another operation"):
            await old.execute("COMMIT")
        with raises(asyncpg.PostgresError, "fencegate: stale-token"):
            await connect("33")
        async with asyncpg.create_pool(min_size=1, max_size=1, server_settings={"fencegate.token": "34"}) as pool:
            async with pool.acquire() as pooled:
                await pooled.fetch("SET fencegate.token='35'")
                await pooled.execute("SELECT 1")
            # The pool has reset the connection.
            async with pool.acquire() as pooled:
                assert await pooled.fetchval("SELECT 1") == 1
                stale = await pooled.prepare("SET fencegate.token TO '34'")
                await pooled.execute("SELECT 1")
                with raises(Exception, "stale-token|closed"):
                    await stale.fetch()

    asyncio.run(run())


def with_pymysql():
    import pymysql

    def connect(token):
        login = {name: os.environ["PG" + name.upper()] for name in ["host", "user", "password", "database"]}
        return pymysql.connect(**login, port=int(os.environ["PGPORT"]), program_name=f"token={token}")

    old = connect(33)
    cursor = old.cursor()
    cursor.executemany("INSERT INTO writes VALUES (%s)", [1, 2, 3])
    old.commit()
    large = "x" * (17 << 20)
    cursor.execute(f"SELECT '{large}' a")
    assert cursor.fetchone() == (large,)
    cursor.execute("INSERT INTO writes VALUES (33)")
    with raises(pymysql.Error, "1644.*fencegate: not-allowed: the variable @fencing_token"):
        connect(34).cursor().execute("SET @fencing_token = %s", [33])
    with raises(pymysql.Error, "1644.*fencegate: stale-token"):
        old.commit()


globals()[sys.argv[1]]()
