"""Runs the blocks of a page as they are written there, on the hosts of hosts.py.

A command must succeed, unless its comment begins with `fails:`. Its output must contain the text after `prints:` or
`fails:`. A `sleep` is left out: the next command is repeated until it does what the page says.
"""

import re
import shlex
import textwrap
from pathlib import Path

from harness import wait_until
from hosts import attempt, end_of_log, start
from setting import DATA, PATIENCE

ROOT = Path(__file__).parents[2]


class Guide:
    def __init__(self, page):
        self.page = page
        found = re.findall(r"(?ms)^ *```(\w+)\n(.*?)^ *```", (ROOT / page).read_text())
        self.blocks = {textwrap.dedent(text): language for language, text in found}
        self.used = set()
        self.variables = ""
        self.background = []

    def text(self, part):
        """The first block that contains this part."""
        found = [text for text in self.blocks if part in text]
        assert found, f"{self.page} has no block with {part!r}"
        self.used.add(found[0])
        return found[0]

    def save(self, host, *names, change=lambda text: text):
        """Writes the blocks that have these names in a comment."""
        for name in names:
            (DATA / host.name / name).write_text(change(self.text(f"{'--' if name.endswith('.lua') else '#'} {name}\n")))

    def run(self, host, part, change=lambda command: command):
        patience = 0
        for line in self.text(part).replace("\\\n", "").splitlines():
            command, _, comment = (piece.strip() for piece in line.partition("  # "))
            if re.match(r"export |\. |\w+=", command):
                self.variables += command + "\n"
            elif command.startswith("sleep "):
                patience = PATIENCE
            elif command.endswith(" &"):
                self.background.append(start(host, named(host.name, f"{self.variables}exec {command[:-2]}")))
            else:
                self._check(host, change(command), comment, patience)
                patience = 0

    def _check(self, host, command, comment, patience):
        kind, _, text = comment.partition(": ")
        said = ""

        def does_it():
            nonlocal said
            done = attempt(host, named(host.name, self.variables + command))
            said = done.stdout + done.stderr
            return (done.returncode != 0) == (kind == "fails") and text in said

        wait_until(lambda: f"{self.page}: {command} # {comment}\n{said}{end_of_log()}", does_it, patience, 0.2)

    def assert_all_used(self, *languages):
        left = [text for text, language in self.blocks.items() if text not in self.used and language in (languages or [language])]
        assert not left, f"no test runs these blocks of {self.page}: {left}"


def named(name, script):
    """A command that runs the script under this host name."""
    return shlex.join(["unshare", "--uts", "bash", "-ec", f"hostname {name}\n{script}"])
