"""One run of a script for table.py: in a folder and a session of its own, with or without a terminal."""

import os
import pty
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from harness import wait_until

PATIENCE = float(os.environ.get("WRAPPER_PATIENCE", "60"))
# `stay` notes its process under the name in $1, and waits for ever. It starts no program, and its traps run at once.
STAY = 'echo $$ > "$1.pid"; while :; do read -r _ <> never; done\n'


class Run:
    def __init__(self, folder, wrapper, has_terminal):
        self.folder = Path(folder)
        self.has_terminal = has_terminal
        self.is_hold = "hold" in wrapper.split()
        self.variables = {"PATH": "/usr/bin:/bin", "LC_ALL": "C", "W": wrapper}
        self.keyboard = None

    def start(self, caller, job):
        """`caller` is a script for bash, and `$W` in it the wrapper. `job` becomes the file of that name."""
        for name, text in {"job": job, "stay": STAY, "in": "input\n", "log": ""}.items():
            (self.folder / name).write_text(text)
        os.mkfifo(self.folder / "never")
        # The caller stays, because the end of a session's leader would hang up its terminal.
        words = ["env", "--default-signal", "setsid", "bash", "-c", f"ulimit -c 0\n{caller}\nread -r _ <> never"]
        with (self.folder / "printed").open("w") as printed:
            files = {"stdin": subprocess.DEVNULL, "stdout": printed, "stderr": printed}
            if self.has_terminal:
                self.keyboard, terminal = pty.openpty()
                files |= {"stdin": terminal, "stderr": terminal}
                words.insert(3, "--ctty")
            self.caller = subprocess.Popen(words, cwd=self.folder, env=self.variables, **files)
            if self.has_terminal:
                os.close(terminal)

    def result(self):
        """The lines of the log, and the state of each noted process that is alive."""
        states = {file.stem: state_of(file.read_text().strip()) for file in self.folder.glob("*.pid")}
        alive = [f"{name} {'is stopped' if state == 'T' else 'runs'}" for name, state in states.items() if state not in "ZX"]
        return sorted(self.text("log").splitlines() + alive)

    def text(self, name):
        return (self.folder / name).read_text()

    def id_in(self, name):
        return int(wait_until(name, lambda: self.text(name), PATIENCE, 0.02, (FileNotFoundError,)))

    def wait_for(self, *names):
        """Until these processes sleep. A shell would run a trap late if the signal came just before its `read`."""
        for name in names:
            self.wait_for_state(self.id_in(f"{name}.pid"), "S")

    def wait_for_state(self, process, states):
        wait_until(f"the state {states} of {process}", lambda: state_of(process) in states, PATIENCE, 0.02)

    def wait_for_log(self, line):
        wait_until(line, lambda: line in self.text("log").splitlines(), PATIENCE, 0.02)

    def let_hold_look(self):
        """`hold` looks at its job five times a second, and after each signal. This one is harmless."""
        if self.is_hold:
            self.send(signal.SIGWINCH)
            self.wait_until_taken()

    def wait_until_taken(self):
        """Until the wrapper has no pending signal. The kernel would merge a further one with it."""
        status = Path(f"/proc/{self.id_in('wrapper')}/status")
        wait_until("the wrapper's signal", lambda: re.search(r"State:\sS.*ShdPnd:\s0+\n", status.read_text(), re.DOTALL), PATIENCE, 0.02)

    def child_named(self, name, but=None):
        wrapper = self.id_in("wrapper")

        def find():
            children = map(int, Path(f"/proc/{wrapper}/task/{wrapper}/children").read_text().split())
            return next((child for child in children if child != but and Path(f"/proc/{child}/comm").read_text() == f"{name}\n"), None)

        return wait_until(f"a new {name}", find, PATIENCE, 0.05, (OSError,))

    def send(self, number, to_group=False):
        (os.killpg if to_group else os.kill)(self.id_in("wrapper"), number)

    def type(self, keys):
        os.write(self.keyboard, keys.encode())

    def wait_for_screen(self, text):
        os.set_blocking(self.keyboard, False)
        screen = bytearray()

        def is_shown():
            screen.extend(os.read(self.keyboard, 4096))
            return text.encode() in screen

        wait_until(lambda: f"{text} in {screen}", is_shown, PATIENCE, 0.02, (BlockingIOError,))

    def hang_up(self):
        os.close(self.keyboard)
        self.keyboard = None

    def end(self):
        """Kills all processes that work in the folder."""

        def kill_all():
            found = False
            for link in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if os.readlink(link / "cwd") == str(self.folder):
                        found = True
                        os.kill(int(link.name), signal.SIGKILL)
            return not found

        wait_until("the end of the run", kill_all, PATIENCE, 0.01, (OSError,))
        self.caller.wait()
        if self.keyboard is not None:
            os.close(self.keyboard)


def state_of(process):
    try:
        return Path(f"/proc/{process or 0}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return "X"
