"""Runs the blocks of a page as they are written there, on the hosts of hosts.py.

A command must succeed, unless its comment begins with `fails:`. Its output must contain the text after `prints:` or
`fails:`. A `sleep` is left out: the next command is repeated until it does what the page says.

A `text` block directly after an `sh` block is that block's output, without what the commands in the background print.
`…` stands for any lines if it is alone in its line, and otherwise for any text in that line. `VARYING` names what may differ.
"""

import re
import shlex
import textwrap
from pathlib import Path

from harness import wait_until
from hosts import attempt, end_of_log, start
from setting import DATA, PATIENCE

ROOT = Path(__file__).parents[2]
BLOCK = r"(?m)^ *```(\w+)\n((?:(?! *```).*\n)*) *```(?:\n\n *```text\n((?:(?! *```).*\n)*) *```)?"
# What differs between runs or machines. The page and the run must have the same kind of thing at the same place.
VARYING = {
    "time": r"\d{4}-\d\d-\d\dT[\d:.]+Z",
    "duration": r"\d+ ms\b",
    "time of a report": r"(?<=in the last )\d+s|(?<=slowest write: )[\d.]+m?s",
    "version": r"(?<=PostgreSQL )\d+\.\d+",
    "token from a clock": r"\b\d{16,}\b",
    "tokens of verify": r"\d+ passed, then token \d+",
    "mark in a list": r"\d+(?=( +\d+){4} +<time>)",
}


class Guide:
    def __init__(self, page):
        self.page = page
        self.blocks, self.outputs = {}, {}
        for language, text, output in re.findall(BLOCK, (ROOT / page).read_text()):
            self.blocks[textwrap.dedent(text)] = language
            if output:
                assert language == "sh", f"{page} shows output after a block of {language}"
                assert textwrap.dedent(text) not in self.outputs, f"{page} shows two outputs of {text}"
                self.outputs[textwrap.dedent(text)] = textwrap.dedent(output)
        self.compared = set()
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
            (DATA / host.name / name).write_text(change(self.text(f"# {name}\n")))

    def run(self, host, part, change=lambda command: command):
        """Runs the block, compares its output with the page's, and returns that output."""
        block = self.text(part)
        lines = [[piece.strip() for piece in line.partition("  # ")] for line in block.replace("\\\n", "").splitlines()]
        last = max((number for number, line in enumerate(lines) if prints(line[0])), default=None)
        output, patience = "", 0
        for number, (command, _, comment) in enumerate(lines):
            if prints(command):
                shown = self.outputs.get(block) if number == last else None
                output = self._check(host, change(command), comment, patience, output, shown)
                patience = 0
            elif command.startswith("sleep "):
                patience = PATIENCE
            elif command.endswith(" &"):
                self.background.append(start(host, named(host.name, f"{self.variables}exec {command[:-2]}")))
            else:
                self.variables += command + "\n"
        if last is not None:
            self.compared.add(block)
        print(block, output, sep="\n", flush=True)
        return output

    def _check(self, host, command, comment, patience, before, shown):
        """Returns `before` with the command's output. Both together must fit `shown`, unless that is None."""
        kind, _, text = comment.partition(": ")
        said = ""

        def does_it():
            nonlocal said
            done = attempt(host, named(host.name, f"exec 2>&1\n{self.variables}{command}"))
            said = done.stdout + done.stderr
            return (done.returncode != 0) == (kind == "fails") and text in said and (shown is None or fits(shown, before + said))

        def failure():
            difference = f"The page shows:\n{shown}The block has printed:\n{before}" if shown else ""
            return f"{self.page}: {command} # {comment}\n{difference}{said}\nThe end of the log:\n{end_of_log()}"

        wait_until(failure, does_it, patience, 0.2)
        return before + said

    def assert_all_used(self, *languages):
        left = [text for text, language in self.blocks.items() if text not in self.used and language in (languages or [language])]
        assert not left, f"no test runs these blocks of {self.page}: {left}"
        self.assert_all_compared()

    def assert_all_compared(self):
        left = self.outputs.keys() - self.compared
        assert not left, f"no test compares the output of these blocks of {self.page}: {left}"


def prints(command):
    """Whether the shell waits for this command and shows its output."""
    return not re.match(r"export |\. |\w+=|sleep |.* &$", command)


def fits(shown, output):
    """Whether the page's text stands for this output."""
    pattern = "".join(r"(?:.*\n)*?" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + "\n" for line in masked(shown))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in masked(output))) is not None


def masked(text):
    """The lines without what varies. That includes the width of a table's columns."""
    for name, pattern in VARYING.items():
        text = re.sub(pattern, f"<{name}>", text)
    return [" ".join(line.split()) for line in text.rstrip().splitlines()]


def named(name, script):
    """A command that runs the script under this host name."""
    return shlex.join(["unshare", "--uts", "bash", "-ec", f"hostname {name}\n{script}"])
