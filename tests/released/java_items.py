"""Compares the public items of the Java library's jar with each snapshot VERSION/java.txt. Only additions pass.

    java_items.py JAR                  compares; the exit code is 1 after a difference
    java_items.py JAR --record FILE    writes the snapshot of this jar

Each line is a fact that must stay true. A list that may not grow, such as an enum's constants, is one fact.
"""

import argparse
import re
import subprocess
import sys
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
HEAD = re.compile(r"(?P<modifiers>.*?)(?P<kind>class|interface) (?P<name>[\w.$]+)(?P<rest>.*)")
# A whole text constant of a class file: its tag, its length, its bytes, and the next tag.
PROPERTY = re.compile(rb"(?s)\x01\x00.(fencegate\.[a-z][a-z.-]*)(?=[\x00-\x14])")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("jar", type=Path)
    parser.add_argument("--record", type=Path, metavar="FILE")
    arguments = parser.parse_args()
    present = facts(arguments.jar)
    if arguments.record:
        arguments.record.write_text("".join(f"{fact}\n" for fact in sorted(present)))
        return 0
    snapshots = sorted(HERE.glob("*/java.txt"))
    failed = not snapshots
    for snapshot in snapshots:
        released = snapshot.read_text().splitlines()
        lost = [f"no longer true: {fact}" for fact in released if fact not in present]
        print(*lost, f"Java items of {snapshot.parent.name}: {len(lost)} of {len(released)} facts differ", sep="\n")
        failed |= bool(lost)
    return int(failed)


def facts(jar):
    with zipfile.ZipFile(jar) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    found = {f"property {name.decode()}" for content in files.values() for name in PROPERTY.findall(content)}
    found.update(re.findall(r"Automatic-Module-Name: \S+", files.get("META-INF/MANIFEST.MF", b"").decode()))
    # These are public only because ServiceLoader needs that.
    services = b" ".join(content for name, content in files.items() if name.startswith("META-INF/services/")).decode().split()
    classes = {name.removesuffix(".class").replace("/", ".") for name in files if name.endswith(".class")}
    for head, members in public_types(jar, classes - set(services)):
        found.update(f"{head['name']}: {fact}" for fact in [*type_facts(head), *member_facts(head, members)])
    return found


def public_types(jar, classes):
    listing = subprocess.check_output(["javap", "-private", "-constants", "-classpath", jar, *classes], text=True)
    public = set()
    types = [(HEAD.match(head), body) for head, body in re.findall(r"(?m)^(public .*) \{\n((?:  .*\n)*)", listing)]
    for head, body in sorted(types, key=lambda pair: pair[0]["name"]):
        outer = head["name"].rpartition("$")[0]
        if not outer or outer in public:
            public.add(head["name"])
            yield head, [line.strip(" ;").replace("synchronized ", "") for line in body.splitlines()]


def type_facts(head):
    """A class may get more interfaces. An interface may not, because they could bring abstract methods."""
    signature, _, interfaces = head["rest"].partition(" implements ")
    yield head["kind"] + signature
    # Only the commas between type arguments have a `>` before the next `<`.
    yield from (f"implements {name}" for name in re.split(r", ?(?![^<]*>)", interfaces) if name)
    if head["kind"] == "class":
        yield from (f"is not {word}" for word in ("final", "abstract") if word not in head["modifiers"])


def member_facts(head, members):
    yield from (member for member in members if member.startswith(("public ", "protected ")))
    fields = [member for member in members if "(" not in member]
    if "extends java.lang.Enum<" in head["rest"]:
        yield closed("constants", [field.split()[-1] for field in fields if field.startswith(f"public static final {head['name']} ")])
    elif "extends java.lang.Record" in head["rest"]:
        yield closed("components", [field.split()[-1] for field in fields if "static " not in field])
    elif head["kind"] == "interface" or "abstract" in head["modifiers"]:
        yield closed("abstract methods", sorted(re.search(r"\w+\(.*\)", member)[0] for member in members if "abstract " in member))


def closed(what, names):
    return f"has only the {what} [{', '.join(names)}]"


if __name__ == "__main__":
    sys.exit(main())
