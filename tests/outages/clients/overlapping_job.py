"""A job that always has a session of PostgreSQL or an upload open, as URL says.

For each line of its input, it opens the next one. Then it writes the line with the last one, and ends that.
"""

import os
import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
from answering import answer

URL = os.environ["URL"]
OVERLAP_SECONDS = 0.5
# The gate passes a large body on while it still comes.
FIRST_PART = b"x" * (1 << 20) + b"\n"
ID_BYTES = 20


class Session:
    def __init__(self):
        self.connection = psycopg.connect(URL)

    def finish(self, write_id):
        with self.connection:
            self.connection.execute("INSERT INTO writes VALUES (%s)", [write_id])


class Upload:
    def __init__(self):
        self.connection = HTTPConnection(urlsplit(URL).netloc)
        self.connection.request("PUT", f"/lake/{uuid4()}", FIRST_PART, {"Content-Length": len(FIRST_PART) + ID_BYTES})

    def finish(self, write_id):
        with closing(self.connection):
            self.connection.send(write_id.ljust(ID_BYTES).encode())
            if (status := self.connection.getresponse().status) >= 300:
                raise HTTPException(f"the status is {status}")


def write(write_id):
    global present
    last, present = present, type(present)()
    time.sleep(OVERLAP_SECONDS)
    last.finish(write_id)


present = Upload() if URL.startswith("http:") else Session()
for line in sys.stdin:
    answer(line.strip(), write)
present.finish("last")
