"""What the tools' modules share. Each module has `version()`, and its steps in the order in which they run.

A step fails by an exception. What it returns must be the same in each way, so it returns no time and no random name.
A module may also have:

- `prepare()`, which writes directly to the store what a step later reads from the table `raw`;
- `TABLES`, if it doesn't write just the table with the tool's name;
- `RANDOM`, a pattern for the random parts of its keys. The content of its objects is then compared only by its steps.
"""

import hashlib
import os
import re
import subprocess
import sys
from pathlib import Path

from programs import find

# The store, or the local port of `hold`.
ENDPOINT = os.environ["AWS_ENDPOINT_URL_S3"]
ACCESS_KEY, SECRET_KEY = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
GATE_HAS_KEYS = "LAKE_GATE_HAS_KEYS" in os.environ
# No name server knows this name. So a step with the bucket in the host name uses ENDPOINT as its HTTP proxy.
NAMED_ENDPOINT = "http://s3.test"
PROXY = {"http_proxy": ENDPOINT, "HTTP_PROXY": ENDPOINT}
ODD_NAMES = ["back\\slash", "a b+c&d=e", "<ü>'100%'", "day=2026-01-01 00%3A00/part"]

STEPS = []


def writes(step):
    """A step that a stale job, and the holder of another table, must fail at."""
    STEPS.append({"name": step.__name__, "writes": True, "short": False})
    return step


def reads(step):
    STEPS.append({"name": step.__name__, "writes": False, "short": False})
    return step


def short(step):
    """The step also belongs to `--short`. It may only depend on other such steps."""
    STEPS[-1]["short"] = True
    return step


def run(program, *words, stdin="", **variables):
    done = subprocess.run(
        [find(program), *words], env=os.environ | variables, input=stdin.encode(), stdout=subprocess.PIPE, check=False
    )
    output = done.stdout.decode(errors="replace")
    if done.returncode != 0:
        sys.exit(f"{output}{program} {' '.join(words)}: exit code {done.returncode}")
    return output


def version_in(text):
    return re.search(r"\d+\.\d+\.\d+", text)[0]


def digest(content):
    return hashlib.sha256(content).hexdigest()


def assert_same(copy, original):
    assert Path(copy).read_bytes() == Path(original).read_bytes(), f"{copy} differs from {original}"


def fetch(url, method="GET", body=None):
    """Uses a presigned URL, as a program without keys does."""
    # Most jobs don't need this import, which is slow.
    from urllib.request import Request, urlopen

    fields = {"Content-Type": "text/csv"} if body else {}
    with urlopen(Request(url, body, fields, method=method), timeout=60) as answer:
        return answer.read().decode()
