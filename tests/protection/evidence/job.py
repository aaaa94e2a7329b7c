"""A job that ignores all errors. It takes a step for each line of its input, and then prints a line.

Arguments: the protocol, and the store's port, which it uses unless `STORE` has a URL.
"""

import base64
import hashlib
import importlib
import io
import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path


class Http:
    def __init__(self, port, user="job"):
        self.connection = importlib.import_module("http.client").HTTPConnection("127.0.0.1", port)
        self.fields = {"Authorization": "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()}

    def send(self, method, path, body=None):
        self.connection.request(method, path, body, self.fields)
        answer = self.connection.getresponse()
        answer.read()
        return answer.status

    def write(self, name):
        self.send("PUT", f"/{name}", b"1")

    def long(self, name):
        self.send("PUT", "/a/long", name.rjust(500_000).encode())

    def signed(self, signature, data):
        """As S3's clients send an upload with signed chunks."""
        self.fields |= {"X-Amz-Content-Sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "X-Amz-Date": signature}
        self.send("PUT", "/a/signed", "".join(f"{len(chunk):x};chunk-signature={signature}\r\n{chunk}\r\n" for chunk in (data, "")))

    def field(self, name, size):
        self.fields[name] = "x" * int(size)

    def half(self, name):
        """Waits for the answer in the middle of an upload."""
        self.connection.request("PUT", f"/{name}", b"1" * 100_000, {"Content-Length": "200000"})
        self.connection.getresponse().read()

    def read(self, name):
        return self.send("GET", f"/{name}") == 200

    def err(self):
        self.send("DELETE", "/a/nothing")


class Redis:
    def __init__(self, port, user=None):
        self.connection = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
        if user:
            self.send("AUTH", user, "secret")

    def tell(self, *words):
        self.connection.write(" ".join(words).encode() + b"\r\n")
        self.connection.flush()

    def send(self, *words):
        self.tell(*words)
        return self.connection.readline()

    def write(self, name):
        self.send("SET", name.replace("/", ":"), "1")

    def post(self, name):
        self.tell("SET", name.replace("/", ":"), "1")

    def read(self, name):
        return {b":0\r\n": False, b":1\r\n": True}[self.send("EXISTS", name.replace("/", ":"))]

    def long(self, name):
        self.send("*3\r\n$3\r\nSET\r\n$6\r\na:long\r\n$500000\r\n" + name.rjust(500_000))

    def oversized(self, name):
        """The start of a command with more words than the gate takes."""
        self.send(f"*1048577\r\n$5\r\nRPUSH\r\n${len(name)}\r\n{name}")

    def greet(self):
        """As ioredis does, without a wait between the commands."""
        self.send("HELLO 2\r\nCLIENT SETNAME job")
        self.connection.read()

    def script(self, command, size, name):
        """Writes with `EVAL` or `EVALSHA`. The script has about so many bytes."""
        script = "redis.call('SET', KEYS[1], 1) --".ljust(int(size), "-")
        words = [command, script if command == "EVAL" else hashlib.sha1(script.encode()).hexdigest(), "1", name.replace("/", ":")]
        self.send(f"*{len(words)}" + "".join(f"\r\n${len(word)}\r\n{word}" for word in words))

    def err(self):
        self.send("INCRBY", "a:n", "word")

    def begin(self):
        self.send("MULTI")

    def commit(self):
        self.send("EXEC")

    def rollback(self):
        self.send("DISCARD")


class Sql:
    def send(self, *words):
        cursor = self.connection.cursor()
        cursor.execute(" ".join(words).replace("LONG", "x" * 200_000).replace("HUGE", "x" * 2_000_000))
        return cursor

    def write(self, name):
        self.send(f"INSERT INTO t VALUES ('{name}')")

    def long(self, name):
        self.send(f"INSERT INTO t /* HUGE */ VALUES ('{name}')")

    def read(self, name):
        return self.send(f"SELECT count(*) FROM t WHERE name = '{name}'").fetchone()[0] > 0

    def err(self):
        self.send("INSERT INTO nothing VALUES (1)")

    def begin(self):
        self.send("BEGIN")

    def commit(self):
        self.send("COMMIT")

    def rollback(self):
        self.send("ROLLBACK")


class Postgres(Sql):
    def __init__(self, port, user="job"):
        self.connection = importlib.import_module("psycopg2").connect(host="127.0.0.1", port=port, user=user, dbname="postgres")
        self.connection.autocommit = True
        self.second = None

    def bind(self, name):
        """As JDBC does, it asks for binary results only once it knows the statement."""
        is_known = self.second is not None
        self.second = self.second or importlib.import_module("psycopg").connect(self.connection.dsn, autocommit=True)
        self.second.execute("INSERT INTO t VALUES (%s)", [name], prepare=True, binary=is_known)

    def prepare(self, name):
        """As pgx does, it sends the statement only after the answer to its preparation."""
        self.second = self.second or importlib.import_module("psycopg").connect(self.connection.dsn, autocommit=True)
        if not self.second.pgconn.prepare(b"", f"INSERT INTO t VALUES ('{name}')".encode()).error_message:
            self.second.pgconn.exec_prepared(b"", [])

    def load(self, name):
        self.connection.cursor().copy_expert("COPY t FROM STDIN", io.StringIO(f"first\n{name}\n"))

    def bind_long(self, name):
        """It begins a transaction of its own, which `commit_bound` ends."""
        self.second = importlib.import_module("psycopg").connect(self.connection.dsn)
        self.second.execute("INSERT INTO t VALUES (trim(%s))", [name.rjust(1_200_000)])

    def commit_bound(self):
        self.second.commit()


class Mysql(Sql):
    def __init__(self, port, user="job"):
        pymysql = importlib.import_module("pymysql")
        flags = pymysql.constants.CLIENT.MULTI_STATEMENTS
        self.connection = pymysql.connect(host="127.0.0.1", port=port, user=user, db="app", autocommit=True, client_flag=flags, local_infile=True)
        self.statement = None

    def load(self, name):
        file = Path(f"rows{os.getpid()}")
        file.write_text(f"first\n{name}\n")
        self.send(f"LOAD DATA LOCAL INFILE '{file}' INTO TABLE t")

    def bind(self, name, is_ahead=False):
        """Only the first execution on a connection has the parameter's type. PyMySQL itself prepares nothing."""
        types = b"\0"
        if not self.statement:
            self.connection._execute_command(0x16, "INSERT INTO t VALUES (?)")
            success, _parameter, _end = (self.connection._read_packet() for _ in range(3))
            self.statement = success.get_bytes(1, 4)
            types = b"\1\xfd\0"
        if is_ahead:
            self.connection._execute_command(0x18, self.statement + b"\0\0" + name.encode())
        value = b"" if is_ahead else bytes([len(name)]) + name.encode()
        self.connection._execute_command(0x17, self.statement + b"\0\1\0\0\0\0" + types + value)
        self.connection._read_packet()

    def prepare(self, name):
        self.connection._execute_command(0x16, f"INSERT INTO t VALUES ('{name}')")
        self.connection._execute_command(0x17, self.connection._read_packet().get_bytes(1, 4) + b"\0\1\0\0\0")
        self.connection._read_packet()

    def bind_long(self, name):
        self.begin()
        self.bind(name, is_ahead=True)

    commit_bound = Sql.commit


CLIENTS = {"http": Http, "redis": Redis, "tcp": Redis, "postgres": Postgres, "mysql": Mysql}


def main(protocol, store_port):
    port = int(os.environ.get("STORE", store_port).rpartition(":")[2].partition("/")[0])
    client = None
    print(flush=True)
    for line in sys.stdin:
        verb, *words = line.split()
        with suppress(Exception):
            if verb == "connect":
                client = None
                client = CLIENTS[protocol](port, *words)
            elif verb == "sh":
                subprocess.run(["sh", "-c", f"PORT={port}; {line[3:]}"], stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
            else:
                getattr(client, verb)(*words)
        print(flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
