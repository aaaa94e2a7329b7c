"""A job with the package hdfs, which speaks WebHDFS and follows the NameNode's redirects to the DataNodes."""

import hashlib
import os
import sys
import time

from hdfs import HdfsError, InsecureClient

client = InsecureClient(f"http://{os.environ['ADDRESS']};http://{os.environ['SECOND_ADDRESS']}", user="root")


def work(file):
    folder = f"{file}.d"
    draft, report = f"{folder}/draft", f"{folder}/report"
    client.write(draft, b"0123456789" * 250_000)
    append(draft, "the end")
    client.rename(draft, report)
    for name, status in client.list(folder, status=True):
        print(name, status["length"])
    print(client.checksum(report))
    with client.read(report) as reader:
        print(hashlib.sha256(reader.read()).hexdigest())
    print("deleted:", client.delete(folder, recursive=True))


def write(file):
    for line in sys.stdin:
        append(file, line)
        print(line, end="")


def stream(file):
    def lines():
        for line in sys.stdin:
            yield line.encode()
            print(line, end="")

    client.write(file, lines(), append=True)


def read(file):
    with client.read(file, encoding="utf-8") as reader:
        print(reader.read(), end="")


def append(file, text):
    """The library tries both NameNodes, but doesn't wait for one to become active."""
    for _ in range(60):
        try:
            return client.write(file, text.encode(), append=True)
        except HdfsError as error:
            if error.exception not in ("StandbyException", "RetriableException"):
                raise
            time.sleep(0.5)
    sys.exit("no NameNode is active")


{"work": work, "write": write, "stream": stream, "read": read}[sys.argv[1]](f"/jobs/{sys.argv[2]}")
