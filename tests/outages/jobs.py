"""Clients that are processes of their own, with or without `hold`."""

import os
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

from daemons import FENCEGATE
from load import ClientError
from setting import DATA, PATIENCE

CLIENTS = Path(__file__).with_name("clients")


class Job:
    """It finds its store in the variable URL. With a member of etcd as `lock`, it runs under `hold --strict`."""

    def __init__(self, name, command, url, lock=None):
        self.is_held = lock is not None
        if self.is_held:
            hold = [FENCEGATE, "hold", "--strict", "--lock", f"etcd://127.0.0.1:{lock.port}", "--name", name]
            # The workers of Redis put a new time stamp into each try of their own bookkeeping.
            hold.append("--signals=command" if url.startswith("redis:") else "--exact")
            command = [*hold, "--via", f"URL={url}", "--", *command]
        # The libraries must not find the modules of the tests under their own names.
        libraries = [folder for folder in os.environ["PYTHONPATH"].split(":") if folder.endswith("-python")]
        variables = os.environ | {"URL": url, "PYTHONPATH": ":".join(libraries)}
        self.log = (DATA / f"{name}.log").open("ab", buffering=0)
        self.process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log)
        self.may_end = False

    def tell(self, line):
        # `has_died` reports a job that has ended.
        with suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{line}\n".encode())

    @property
    def has_died(self):
        return self.process.poll() is not None and not self.may_end

    def finish(self, signal=None):
        """Ends its input, and waits for its exit."""
        self.may_end = not self.has_died
        self.process.stdin.close()
        if signal:
            self.process.send_signal(signal)
        self.process.wait(PATIENCE)

    def fate(self):
        """None if all is well."""
        if self.has_died:
            return f"dies with exit code {self.process.returncode}"
        return f"ends with exit code {self.process.returncode}" if self.process.returncode else None


class AnsweringJob(Job):
    """After each write, it prints `done|ID`, or `done|ID|KIND|TEXT` for an error. A worker prints `begun|ID` before it."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.begun, self.answers, self.is_silent = [], {}, False
        self.changed = threading.Condition()
        threading.Thread(target=self.listen, daemon=True).start()

    def ask(self, write_id, line):
        self.tell(line)
        self.wait_for(write_id)

    def wait_for(self, write_id, patience=PATIENCE):
        with self.changed:
            self.changed.wait_for(lambda: write_id in self.answers or self.is_silent, patience)
        if error := self.answers.get(write_id, ["not done", ""]):
            raise ClientError(*error)

    def listen(self):
        for line in self.process.stdout:
            self.log.write(line)
            if line.startswith(b"begun|"):
                self.begun.append(line.decode().rstrip().removeprefix("begun|"))
            if line.startswith(b"done|"):
                _, write_id, *error = line.decode().rstrip().split("|", 3)
                with self.changed:
                    self.answers[write_id] = error
                    self.changed.notify_all()
        self.process.wait()
        with self.changed:
            self.is_silent = True
            self.changed.notify_all()
