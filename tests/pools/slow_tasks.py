"""One slow task for Celery, RQ and gunicorn. It makes the file `began`, waits for `go`, and then runs until `done`."""

import os
import subprocess
from pathlib import Path

from celery import Celery

URL = f"redis://127.0.0.1:{os.environ['PORT']}/9"
celery = Celery(broker=URL)


def work() -> None:
    subprocess.run("touch began; until [ -e go ]; do sleep 0.05; done", shell=True, check=True)
    Path("done").touch()


task = celery.task(work, name="work")


def site(_request, start):
    work()
    start("200 OK", [])
    return [b"done"]
