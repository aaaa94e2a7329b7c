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
    new.execute("SET fencegate.token = '34'")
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
    connect(34)
    with raises(pymysql.Error, "1644.*fencegate: stale-token"):
        old.commit()


globals()[sys.argv[1]]()
