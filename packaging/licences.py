"""Prints the licences of all that is linked into the programs of a release. It fails if it has no text for a crate."""

import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
LICENCE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.rs$)", re.IGNORECASE)
HEAD = """\
fencegate contains the following software. Each text below is headed by the parts that it belongs to.
Where a part offers a choice of licences, all its texts are here.

The program uses the C library of your system. It has only that library's start-up code, whose licence sets no
condition for linked programs."""


class Crate(NamedTuple):
    name: str
    version: str
    licence: str
    authors: list[str]
    folder: Path


def main() -> None:
    owners: defaultdict[str, list[str]] = defaultdict(list)
    for crate in linked_crates():
        for text in texts_of(crate):
            owners[text].append(f"{crate.name} {crate.version} ({crate.licence})")
    for part, text in toolchain_texts():
        owners[text].append(part)
    print(HEAD)
    for text, parts in owners.items():
        print("", "=" * 100, *parts, "-" * 100, text, sep="\n")


def linked_crates() -> Iterator[Crate]:
    """Macros, build scripts and the crates of the tests are not linked in."""
    targets = [f"--target={target}" for target in TARGETS]
    tree = run("cargo", "tree", "--locked", *targets, "--edges=normal,no-proc-macro", "--prefix=none", "--color=never")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    platforms = [f"--filter-platform={target}" for target in TARGETS]
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1", *platforms))
    for package in metadata["packages"]:
        if package["source"] and (package["name"], f"v{package['version']}") in linked:
            folder = Path(package["manifest_path"]).parent
            yield Crate(package["name"], package["version"], package["license"] or "see below", package["authors"], folder)


def texts_of(crate: Crate) -> list[str]:
    files = sorted(file for file in crate.folder.rglob("*") if file.is_file() and LICENCE_FILE.match(file.name))
    return list(dict.fromkeys(map(read, files))) or [standard_text(crate)]


def standard_text(crate: Crate) -> str:
    """For a crate that names its licence, but has left the file out."""
    if crate.licence == "Apache-2.0":
        return read(ROOT / "LICENSE-APACHE")
    if crate.licence == "MIT":
        terms = read(ROOT / "LICENSE-MIT")
        holders = ", ".join(crate.authors) or f"the authors of {crate.name}"
        return f"Copyright (c) {holders}\n\n{terms[terms.index('Permission is hereby granted'):]}"
    sys.exit(f"licences: {crate.name} {crate.version} has no licence file. Add a text for '{crate.licence}' to standard_text")


def toolchain_texts() -> Iterator[tuple[str, str]]:
    documents = Path(run("rustc", "--print=sysroot").strip(), "share/doc/rust")
    notices = documents / "COPYRIGHT-library.html"
    if not notices.exists():
        sys.exit(f"licences: {notices} is missing. Use the Rust of rustup")
    yield "Rust's standard library", without_markup(read(notices))
    yield "Rust's standard library", read(ROOT / "LICENSE-APACHE")
    yield "Rust's standard library", read(documents / "licenses/Unicode-3.0.txt")
    # The linker of .ci/release brings these two.
    builds = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    for zig in builds.glob("zigbuild/lib/*/site-packages/ziglang"):
        yield "Zig's compiler_rt", read(zig / "LICENSE")
        yield "LLVM's libunwind", read(zig / "lib/libunwind/LICENSE.TXT")


class TextCollector(HTMLParser):
    text = ""

    def handle_data(self, data: str) -> None:
        self.text += data


def without_markup(page: str) -> str:
    collector = TextCollector()
    collector.feed(page)
    lines = "\n".join(line.strip() for line in collector.text.splitlines())
    return re.sub(r"\n{3,}", "\n\n", lines).strip()


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace").strip("\n")


def run(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


if __name__ == "__main__":
    main()
