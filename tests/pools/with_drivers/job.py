"""../drivers.py describes this program."""

import asyncio
import json
import re
import sys
from urllib.parse import urlsplit

import asyncpg
import mysql.connector
import pg8000

variant, url, fence, update, resource = sys.argv[1:]
TOKENS = ["34", "33", "35"]


async def with_asyncpg() -> None:
    async def add_codec(db: asyncpg.Connection) -> None:
        await db.set_type_codec("jsonb", schema="pg_catalog", encoder=json.dumps, decoder=json.loads)
        await db.set_type_codec("pg_ndistinct", schema="pg_catalog", encoder=str, decoder=str)

    async with asyncpg.create_pool(url, min_size=1, init=add_codec) as pool:
        for token in TOKENS:
            try:
                async with pool.acquire() as db, db.transaction():
                    await db.execute(fence, resource, token)
                    await db.execute(update)
                print("done")
            except asyncpg.PostgresError as error:
                print(error)


def with_dbapi() -> None:
    driver = pg8000 if variant == "pg8000" else mysql.connector
    db = driver.connect(host="127.0.0.1", port=urlsplit(url).port, user="app", password="secret", database="shop")
    for token in TOKENS:
        try:
            db.cursor().execute(re.sub(r"\$\d|\?", "%s", fence), (resource, token))
            db.cursor().execute(update)
            db.commit()
            print("done")
        except driver.Error as error:
            db.rollback()
            print(error)


if variant == "asyncpg":
    asyncio.run(with_asyncpg())
else:
    with_dbapi()
