"""The files and the command lines that the manual of a release shows. A later build must still accept them.

In a snapshot, `manual/commands.txt` has a command line on each line. A `…` at its end stands for the value of the last
flag. `manual/files.txt` has the configurations and the jobs' files without comments, each below a line `=== NAME`.
"""

import re
import shlex
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from stage import until

HERE = Path(__file__).resolve().parent
PAGES = r"README\.md|(docs|config|examples)/.*\.(md|yaml)|clients/\w+/README\.md"
BLOCK = re.compile(r"(?ms)^ *```(\w*)\n(.*?)^ *```")


def check(stage, folder):
    commands = (folder / "commands.txt").read_text().splitlines()
    _, *parts = re.split(r"(?m)^=== (.*)\n", (folder / "files.txt").read_text())
    errors = {line: command_error(stage, line) for line in commands}
    errors |= {name: file_error(stage, text) for name, text in zip(parts[::2], parts[1::2], strict=True)}
    found = complaints({name: error for name, error in errors.items() if error}, (HERE / "exceptions.txt").read_text())
    assert commands and parts and not found, "bring these back, or see tests/released/exceptions.txt:\n" + "\n".join(found)


def complaints(errors, exceptions):
    """The errors without an exception, and the exceptions without an error.

    >>> complaints({"a --b": "no", "a --c": "no"}, "# Why.\\na *--b*")
    ['a --c: no']
    >>> complaints({}, "# Why.\\na --b")
    ['excuses nothing: a --b']
    """
    lines = [line for line in exceptions.splitlines() if line and not line.startswith("#")]
    excused = {line: {name for name in errors if re.fullmatch(re.escape(line).replace(r"\*", ".*"), name)} for line in lines}
    left = errors.keys() - set().union(*excused.values())
    return [f"excuses nothing: {line}" for line in lines if not excused[line]] + [f"{name}: {errors[name]}" for name in sorted(left)]


def command_error(stage, line):
    """With `--help` at its end, a command reads all its arguments and does nothing. A flag may take the first `--help`."""
    words = shlex.split(line.removesuffix(" …"))
    done = stage.attempt([stage.program, *words, "--help", "--help"])
    if line.endswith(" …"):
        return None if f"a value is required for '{words[-1]} " in done.stderr else done.stderr or "it takes no value"
    return None if done.returncode == 0 else done.stderr


def file_error(stage, text):
    for name in ["gate.password", "admin-token"]:
        (stage.folder / name).write_text("a-secret-that-is-long-enough")
    if "\nlisteners:" not in text:
        return job_error(stage, text)
    (stage.folder / "fence.yaml").write_text(text)
    done = stage.attempt([stage.program, "check", "-c", "fence.yaml"], ADMIN_TOKEN_FILE="admin-token")
    return None if done.returncode == 0 else done.stderr


def job_error(stage, text):
    """`hold` connects only after it has accepted the whole file. All hosts of the file become a socket of this function."""
    (stage.folder / "job.env").write_text("PGPASSWORD=secret\n")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        address = f"127.0.0.1:{server.getsockname()[1]}"
        (stage.folder / "job.yaml").write_text(re.sub(r"(://(\w+@)?)[\w.:]+", rf"\g<1>{address}", text))
        hold = stage.spawn([stage.program, "hold", "-f", "job.yaml"], "job.log")

        def outcome():
            with suppress(BlockingIOError), server.accept()[0]:
                return "connected"
            return hold.poll() is not None

        is_accepted = until("a connection of hold", outcome) == "connected"
        hold.kill()
    return None if is_accepted else (stage.folder / "job.log").read_text()


def record(stage, commit, snapshot):
    pages = {path: git("show", f"{commit}:{path}") for path in git("ls-tree", "-r", "--name-only", commit).split() if re.fullmatch(PAGES, path)}
    files = dict(files_of(pages))
    for name, text in files.items():
        assert not (error := file_error(stage, text)), f"{name}: {error}"
    flags = dict(flags_of(stage, []))
    named = set(re.findall(r"--[a-z-]+", "".join(pages.values())))
    shown = {line for path, text in pages.items() for line in commands_of(path, text, flags)}
    # The manual names most flags without their command.
    for command, its in flags.items():
        shown |= {f"{command} {flag}" for flag in named & its - flags.get(command.rpartition(" ")[0], set())}
    commands = []
    for line in sorted(shown):
        if accepted := next((one for one in [line, f"{line} …"] if not command_error(stage, one)), None):
            commands.append(accepted)
        else:
            print(f"left out, because the release doesn't accept it: {line}")
    (folder := snapshot / "manual").mkdir()
    (folder / "commands.txt").write_text("".join(f"{line}\n" for line in commands))
    (folder / "files.txt").write_text("".join(f"=== {name}\n{text}" for name, text in files.items()))


def git(*words):
    return subprocess.run(["git", *words], cwd=HERE.parents[1], capture_output=True, text=True, check=True).stdout


def files_of(pages):
    """Each complete configuration and job's file, with its name."""
    for path, page in pages.items():
        blocks = [page] if path.endswith(".yaml") else [text for language, text in BLOCK.findall(page) if language == "yaml"]
        for number, block in enumerate(blocks, 1):
            text = re.sub(r"(?m) +# .*", "", re.sub(r"(?m)^ *(#.*)?\n", "", block))
            if "listeners" in (keys := set(re.findall(r"(?m)^(\w+):", text))) or {"lock", "command"} <= keys:
                yield path if path.endswith(".yaml") else f"{path} {number}", text


def flags_of(stage, words):
    """Each command below `words`, with its flags."""
    text = stage.fencegate(*words, "--help")
    if words:
        yield " ".join(words), set(re.findall(r"(?m)^ +(?:-\w, )?(--[a-z-]+)", text)) - {"--help"}
    if re.search(r"(?m)^Usage: .*<COMMAND>$", text):
        for word in set(re.findall(r"(?m)^  ([a-z][a-z-]*)  ", text)) - {"help"}:
            yield from flags_of(stage, [*words, word])


def commands_of(path, page, flags):
    """The arguments of each call of `fencegate` in a page's code, up to the command of a job."""
    first = "|".join(command for command in flags if " " not in command)
    code = page if path.endswith(".yaml") else "\n".join(text for _, text in BLOCK.findall(page))
    calls = re.findall(rf"(?m)(?:^|[ /])fencegate +((?:{first})(?: .*)?)$", re.sub(r"\\\n#?", " ", code))
    calls += re.findall(rf"`(?:fencegate |(?=[a-z-]+ ))((?:{first})(?: [^`\n]*)?)`", BLOCK.sub("", page))
    for call in calls:
        # Only the job's command, which is left out, may have a quote that ends in a later line.
        reader = shlex.shlex(call.partition(" -- ")[0], posix=True, punctuation_chars=True)
        reader.whitespace_split = True
        words = [*reader, "&"]
        end = next(at for at, word in enumerate(words) if word in {"&", "&&", "|", "||", ">", ";", "--"})
        # The parser would look these hosts up.
        yield re.sub(r"(--jobs|--gate) \S+", r"\1 192.0.2.1", shlex.join(words[:end]))
