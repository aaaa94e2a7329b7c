"""A job that knows nothing of tokens. It uses the database at $DB, and fails if a result is wrong."""

import os
import tempfile
from urllib.parse import urlsplit

import pymysql
from pymysql._auth import scramble_native_password

COM_CHANGE_USER = 0x11
url, password = urlsplit(os.environ["DB"]), os.environ["MYSQL_PWD"]
connection = pymysql.connect(
    host=url.hostname, port=url.port, user="me", password=password, database="app", local_infile=True
)
cursor = connection.cursor()


def value(sql):
    cursor.execute(sql)
    return cursor.fetchone()[0]


assert value(f"SELECT length('{'x' * 1_000_000}')") == 1_000_000

# Each packet of this file looks like a COM_CHANGE_USER, and one of them has the sequence number 0.
line = b"\x11" + bytes(16 * 1024 - 2) + b"\n"
cursor.execute("CREATE TEMPORARY TABLE file (line blob)")
with tempfile.NamedTemporaryFile() as file:
    file.write(line * 300)
    file.flush()
    cursor.execute("LOAD DATA LOCAL INFILE %s INTO TABLE file", file.name)
assert value(f"SELECT count(*) FROM file WHERE length(line) = {len(line) - 1}") == 300

# PyMySQL has no public method for this command. The server answers it with a new challenge.
cursor.execute("SET @before = 1")
connection._execute_command(COM_CHANGE_USER, b"me\0\0app\0\x2d\0another_plugin\0")
challenge = connection._read_packet().get_all_data().split(b"\0")[1]
connection.write_packet(scramble_native_password(password.encode(), challenge))
connection._read_ok_packet()
assert value("SELECT @before") is None
connection.close()
