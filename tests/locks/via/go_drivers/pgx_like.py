"""Logs in as pgx does: if TLS doesn't work, it connects again without it. Under TLS, it says that it could bind its login.

The arguments are the URL and `prefer` or `require`. It prints the session's token.
"""

import socket
import ssl
import struct
import sys
from urllib.parse import urlparse

import psycopg2

url, mode = sys.argv[1:]


def message(kind, body):
    return kind + struct.pack("!I", len(body) + 4) + body


def try_tls():
    with socket.create_connection(("127.0.0.1", urlparse(url).port)) as plain:
        plain.sendall(message(b"", struct.pack("!I", 80877103)))
        if plain.recv(1) != b"S":
            return
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(plain) as secure:
            secure.sendall(message(b"", b"\0\3\0\0user\0me\0database\0app\0\0"))
            assert b"SCRAM-SHA-256" in secure.recv(1000)
            first = b"y,,n=,r=abcdefghijklmnopqrstuvwx"
            secure.sendall(message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!I", len(first)) + first))
            assert b"channel binding" in secure.recv(1000)


try_tls()
if mode == "prefer":
    with psycopg2.connect(url, sslmode="disable") as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TEMP TABLE t (v int); SHOW fencegate.token")
        print(cursor.fetchone()[0])
