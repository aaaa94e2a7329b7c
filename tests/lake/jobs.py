"""Runs jobs, directly or under `hold`, and makes the files that they upload."""

import os
import random
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import s3
import servers
from programs import INSTALLED

HERE = Path(__file__).resolve().parent
JOB_SECONDS_MAX = 600
# It keeps a port at which nothing listens.
CLOSED = servers.free_address()
ROWS = b"id,day,name\n1,mon,Ada\n2,mon,Bo\n3,tue,Cy\n4,wed,Di\n"
# More than the 16 MiB at which mc begins a multipart upload.
BIG = random.Random(0).randbytes(17 << 20)
FILES = {"rows.csv": ROWS, "big": BIG, "tree/a": b"a", "tree/empty": b"", "tree/deep/b c+d": b"b", "tree/back\\slash": b"c"}


@dataclass
class Ending:
    """The code is None if the job was killed because it took too long."""

    code: int | None
    output: str
    errors: str
    seconds: float

    def __str__(self):
        return f"exit code {self.code} after {self.seconds:.1f} s\n{(self.output + self.errors)[-1500:]}"


def script(name, *words):
    return [sys.executable, "-B", str(HERE / name), *words]


def run(command, folder, variables, seconds_max=JOB_SECONDS_MAX):
    began = time.monotonic()
    with ExitStack() as stack:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        job = servers.start(stack, command, cwd=folder, env=variables, **pipes)
        try:
            output, errors = job.communicate(timeout=seconds_max)
            code = job.returncode
        except subprocess.TimeoutExpired:
            servers.kill(job)
            (output, errors), code = job.communicate(), None
    return Ending(code, output, errors, time.monotonic() - began)


def environment(folder, endpoint, keys):
    """A job gets nothing from the user's environment, so it can't find real keys or a real store."""
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "LC_ALL": "C.UTF-8",
        "LAKE_PROGRAMS": str(INSTALLED),
        "AWS_ENDPOINT_URL_S3": endpoint,
        # A tool that prefers this variable fails.
        "AWS_ENDPOINT_URL": f"http://{CLOSED}",
        "AWS_ACCESS_KEY_ID": keys[0],
        "AWS_SECRET_ACCESS_KEY": keys[1],
        "AWS_REGION": s3.REGION,
        "AWS_DEFAULT_REGION": s3.REGION,
        "AWS_EC2_METADATA_DISABLED": "true",
        "CHECKPOINT_DISABLE": "1",
        "MC_UPDATE": "off",
    }


def make_files(folder):
    for name, content in FILES.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        # rclone stores this time with the object.
        os.utime(path, (1_700_000_000, 1_700_000_000))
