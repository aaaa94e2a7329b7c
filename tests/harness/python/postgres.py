"""Creates and starts a real PostgreSQL."""

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from .servers import start_server

POSTGRES_PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/lib/postgresql/*/bin"))
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups") if os.geteuid() == 0 else ()


@dataclass(frozen=True)
class Postgres:
    data: Path
    admin: str
    port: int = 5432
    options: Sequence[str] = ()
    address: str = "127.0.0.1"
    # The folder of the Unix socket, if the server has one.
    sockets: Path | None = None
    # These words stand before each command. PostgreSQL refuses to run as root.
    prefix: Sequence[str] = AS_NOBODY
    programs: Path = POSTGRES_PROGRAMS

    def create(self, *options: str, password: str = "", access: str = "", sql: str = "") -> None:
        """Without a password, all logins are trusted. `access` replaces pg_hba.conf. `sql` has a statement on each line."""
        login = ["-A", "trust"]
        if password:
            self.data.with_name("password").write_text(password)
            login = ["-A", "scram-sha-256", "--pwfile=password"]
        self._run("initdb", "-D", str(self.data), "-U", self.admin, "--no-sync", *login, *options)
        if access:
            (self.data / "pg_hba.conf").write_text(access)
        if sql:
            self._run("postgres", "--single", "-F", "-D", str(self.data), "postgres", text=sql)

    def start(self, stack: ExitStack, log: Path, patience: float) -> None:
        """Returns when the server takes logins."""
        place = ["-h", str(self.sockets or self.address), "-p", str(self.port)]
        probe = self._words("pg_isready", "-q", *place, "-U", self.admin, "-d", "postgres")
        # After KILL, its shared memory would stay.
        start_server(stack, self.command(), log, lambda: subprocess.call(probe, cwd="/") == 0, patience, signal.SIGQUIT)

    def command(self) -> list[str]:
        """For a suite that kills the server and starts it again."""
        place = ["-h", self.address, "-p", str(self.port), "-k", str(self.sockets or "")]
        return self._words("postgres", "-D", str(self.data), *place, *self.options)

    def _run(self, *words: str, text: str = "") -> None:
        command = self._words(*words)
        done = subprocess.run(command, input=text, cwd=self.data.parent, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, f"{words[0]} has failed:\n{done.stdout}{done.stderr}"

    def _words(self, program: str, *words: str) -> list[str]:
        return [*self.prefix, str(self.programs / program), *words]
