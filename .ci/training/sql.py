"""The loads for PostgreSQL and MySQL. psycopg sends a statement with parameters in parts, and prepares a frequent one."""

from contextlib import closing
from typing import Any

import psycopg  # type: ignore[import-not-found, unused-ignore]
import pymysql  # type: ignore[import-not-found, import-untyped, unused-ignore]
from client import TOKEN, Client, new_token
from servers import SECRET


def postgres_sessions(client: Client) -> None:
    with closing(postgres(client, "job", f"-c fencegate.token={TOKEN}")) as connection:
        edit_rows(client, connection.cursor(), "SELECT n, md5(n::text) FROM generate_series(1, 4000) AS n")


def postgres_transactions(client: Client) -> None:
    with closing(postgres(client, "pool", "")) as connection:
        presenting = "SELECT set_config('fencegate.resource', %s, true), fencegate.set_config('fencegate.token', %s, true)"
        # This cursor puts the parameters into the text.
        cursor = psycopg.ClientCursor(connection) if client.number % 2 else connection.cursor()
        edit_orders(client, cursor, presenting)


def mysql_sessions(client: Client) -> None:
    with closing(mysql(client, "job", f"nightly token={TOKEN}")) as connection:
        edit_rows(client, connection.cursor(), "SELECT seq, md5(seq) FROM seq_1_to_2000")


def mysql_transactions(client: Client) -> None:
    with closing(mysql(client, "pool", "shop")) as connection:
        edit_orders(client, connection.cursor(), "SET fencegate = ON, @fencing_resource = %s, @fencing_token = %s")


def postgres(client: Client, user: str, options: str) -> Any:
    return psycopg.connect(host="127.0.0.1", port=client.port, user=user, dbname="postgres", options=options, autocommit=True)


def mysql(client: Client, user: str, name: str) -> Any:
    return pymysql.connect(
        host="127.0.0.1", port=client.port, user=user, password=SECRET, database="shop", program_name=name, autocommit=True
    )


def edit_rows(client: Client, cursor: Any, large_query: str) -> None:
    for step in range(client.steps):
        item = new_token()
        cursor.execute("INSERT INTO items VALUES (%s, %s, 0)", [item, client.text()])
        cursor.execute(f"SELECT name, amount FROM items WHERE id = {item}")
        cursor.execute(f"UPDATE items SET amount = amount + {step} WHERE id = {item}")
        cursor.execute("SELECT id, amount FROM items WHERE id <= %s ORDER BY id DESC LIMIT 4", [item])
        if step % 200 == 0:
            cursor.execute(large_query)


def edit_orders(client: Client, cursor: Any, presenting: str) -> None:
    for order, token in client.orders():
        cursor.execute("BEGIN")
        cursor.execute(presenting, [f"item/{order}", str(token)])
        if order == token:
            cursor.execute("INSERT INTO items VALUES (%s, 'new', 0)", [order])
        else:
            cursor.execute("UPDATE items SET name = %s WHERE id = %s", [client.text(), order])
        cursor.execute("COMMIT")
