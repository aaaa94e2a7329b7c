"""Compares the full types of the public Rust items with each snapshot VERSION/types.txt. Only additions pass.

    rust_types.py                  compares; the exit code is 1 after a difference
    rust_types.py --record FILE    writes the snapshot of this checkout

It asks cargo for the dependencies as .ci/lint does, so it compiles nothing after the lints. Then it calls rustdoc itself:
JSON needs RUSTC_BOOTSTRAP, and cargo would build many dependencies again if it saw this variable.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from rust_items import HAS, Items

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
# As in .ci/lint.
VERB = "build" if os.environ.get("RUSTC_WORKSPACE_WRAPPER") == "clippy-driver" else "clippy"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--record", type=Path, metavar="FILE")
    record = parser.parse_args().record
    library = this_library(cargo(f"{VERB} --locked --lib --tests --message-format json-render-diagnostics"))
    if record:
        record.write_text(written(facts(*library)))
        return 0
    snapshots = sorted(HERE.glob("*/types.txt"))
    failed = not snapshots
    for snapshot in snapshots:
        released = read(snapshot.read_text())
        found = breaks(released, facts(*library, released))
        print(*found, f"Rust items of {snapshot.parent.name}: {len(found)} of {len(released)} facts differ", sep="\n")
        failed |= bool(found)
    return int(failed)


def cargo(arguments):
    """The JSON lines that this command prints."""
    done = subprocess.run(["cargo", *arguments.split()], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        sys.exit(f"cargo {arguments} has failed")
    return [json.loads(line) for line in done.stdout.splitlines()]


def this_library(messages):
    """rustdoc's JSON, the features, and the versions of the dependencies. `messages` come from cargo."""
    [metadata] = cargo("metadata --locked --format-version 1 --filter-platform host-tuple")
    packages = {it["id"]: it for it in metadata["packages"]}
    package = packages[metadata["resolve"]["root"]]
    node = next(it for it in metadata["resolve"]["nodes"] if it["id"] == package["id"])
    environment = {f"CARGO_PKG_{key.upper()}": package[key] for key in ("name", "version", "description")}
    built = []
    for message in messages:
        if message["reason"] == "build-script-executed" and message["package_id"] == package["id"]:
            environment |= dict(message["env"])
        elif message["reason"] == "compiler-artifact" and not message["profile"]["test"]:
            kinds = set(message["target"]["kind"]) - {"bin", "custom-build"}
            built += [(message["package_id"], Path(message["filenames"][-1]))] if kinds else []
    # A crate that a build script uses may be there twice. The library names the one that it uses.
    listing = ["rustc", "-Zls=root", dict(built)[package["id"]]]
    used = subprocess.check_output(listing, env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, text=True).split()
    files = {crate: file for crate, file in built if file.stem.removeprefix("lib") in used}
    flags = [f'--cfg=feature="{name}"' for name in node["features"]]
    flags += [f"--extern={it['name']}={files[it['pkg']]}" for it in node["deps"] if it["pkg"] in files]
    flags += {f"-Ldependency={file.parent}" for file in files.values()}
    versions = {it["name"]: packages[it["pkg"]]["version"] for it in node["deps"]}
    return rustdoc(ROOT / "src/lib.rs", flags, environment), package["features"], versions


def rustdoc(source, flags=(), environment=None):
    # `normalize-docs` turns `<Text as Kind>::Value` into the type that a program gets.
    command = """rustdoc --edition 2024 --crate-type lib --crate-name fencegate --cap-lints allow -Z unstable-options
        -Z normalize-docs --output-format json --document-private-items --document-hidden-items"""
    environment = os.environ | (environment or {}) | {"RUSTC_BOOTSTRAP": "1"}
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([*command.split(), *flags, "-o", folder, source], env=environment, check=True)
        return json.loads(Path(folder, "fencegate.json").read_bytes())


def facts(documented, features, versions, released=None):
    items = Items(documented, released)
    found = items.facts
    for name, enabled in features.items():
        found[f"feature {name}", HAS] = "; ".join([name, *sorted(features.keys() & enabled)])
    # The types of an incompatible version are other types.
    for name in items.crates & versions.keys():
        found[f"crate {name}", ""] = re.match(r"(0\.)*\d+", versions[name])[0]
    return found


def breaks(released, present):
    found = []
    for (name, member), old in released.items():
        new = present.get((name, member))
        if member and (name, "") in released and (name, "") not in present:
            continue
        if member == HAS:
            if lost := set(old.split("; ")) - set((new or "").split("; ")):
                found.append(f"{name} has lost: {'; '.join(sorted(lost))}")
        elif new != old:
            found.append(f"{name}{member}\n    was {old}\n    is  {new or 'gone'}")
    return found


def written(found):
    """A line is ITEM, MEMBER and TEXT with tabs between them. An empty ITEM is that of the line above."""
    lines, last = [], None
    for (name, member), text in sorted(found.items()):
        lines.append(f"{name * (name != last)}\t{member}\t{text}\n")
        last = name
    return "".join(lines)


def read(snapshot):
    found, last = {}, None
    for line in snapshot.splitlines():
        name, member, text = line.split("\t")
        last = name or last
        found[last, member] = text
    return found


if __name__ == "__main__":
    sys.exit(main())
