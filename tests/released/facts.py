"""Turns what a program shows into facts: lines of text that stay true when something is added."""

import json
import re
from xml.etree import ElementTree

# Programs branch on the values of these members. Of all others, only the type counts.
WORDS = {
    "type",
    "reason",
    "role",
    "store",
    "mode",
    "status",
    "applied",
    "format",
    "is",
    "kind",
    "event",
    "certainty",
    "level",
}
TYPES = {
    dict: "object",
    list: "list",
    str: "string",
    bool: "boolean",
    int: "number",
    float: "number",
    type(None): "null",
}


def members(name, value, path=""):
    """Each member with its type. The entries of a list count as one."""
    yield f"{name} {path or '.'}: {TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, below in value.items():
            yield from members(name, below, f"{path}.{key}")
            if key in WORDS and isinstance(below, str | int):
                yield f"{name} {path}.{key} = {json.dumps(below)}"
    elif isinstance(value, list):
        for below in value:
            yield from members(name, below, f"{path}[]")


def values(name, value, path=""):
    """Each member with its value. An entry of a list goes by its name, if it has one."""
    if isinstance(value, dict):
        for key, below in value.items():
            yield from values(name, below, f"{path}.{key}")
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        for index, below in enumerate(value):
            yield from values(name, below, f"{path}[{below.get('name', index)}]")
    else:
        yield f"{name} {path} = " + re.sub(r"(?<=127\.0\.0\.1:)\d+", "PORT", json.dumps(value))


def answer(name, found):
    """The status, the header fields and the body of an HTTP answer."""
    yield f"{name} status {found.status}"
    # `connection` depends on whether the request's body had arrived.
    for field, value in (pair for pair in found.getheaders() if pair[0].lower() != "connection"):
        field = field.lower()
        yield f"{name} header {field}" + (f" = {value}" if field in ("content-type", "fencegate-reason") else "")
    kind = found.getheader("content-type", "")
    if "json" in kind and found.text:
        yield from members(name, json.loads(found.text))
    elif "application/xml" in kind:
        for element in ElementTree.fromstring(found.text):
            yield f"{name} <{element.tag}>" + (f" = {element.text}" if element.tag in ("Code", "Reason") else "")


def metrics(text):
    """Each metric with its type, its set of labels, and the values of labels. A new label changes every series."""
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            yield "metric {}: {}".format(*line.split()[2:])
        elif not line.startswith("#"):
            name, labels = re.match(r"\w+", line)[0], dict(re.findall(r'(\w+)="([^"]*)"', line))
            yield f"metric {name} {{{','.join(sorted(labels))}}}"
            yield from (f"metric {name} {label}={labels[label]}" for label in labels.keys() - {"listener", "rule"})


def commands(stage, words=()):
    """All commands and their arguments, as `-h` lists them."""
    name, text, section = " ".join(["fencegate", *words]), stage.run(*words, "-h").stdout, ""
    yield f"command {name}"
    position = 0
    # A description can stand on the line below its flag.
    for line in re.sub(r"\n {10,}", "  ", text).splitlines():
        if not line.startswith(" "):
            section = line or section
            continue
        head = re.split(r"  +", line.strip())[0]
        if section.startswith("Commands") and head != "help":
            yield from commands(stage, [*words, head])
        elif section == "Arguments:":
            position += 1
            yield from argument(f"argument {name} {position}", line)
            yield from [f"argument {name} {position} is optional"] * head.startswith("[")
        elif flag := re.match(r"(?:(-\w), )?(--[\w-]+)( <)?", head):
            yield from argument(f"flag {name} {flag[2]}" + " VALUE" * bool(flag[3]), line)
            yield from [f"flag {name} {flag[1]} means {flag[2]}"] * bool(flag[1])


def argument(name, line):
    yield name
    # A default with a space is a sentence about it.
    yield from (f"{name} default {value}" for value in re.findall(r"\[default: ([^ \]]*)\]", line))
    for kind, words in re.findall(r"\[(alias|possible value)(?:e?s)?: ([^\]]*)\]", line):
        yield from (f"{name} {kind} {word}" for word in words.split(", "))


def keys(schema, path=""):
    """Each key of the JSON Schema with its default, its types, its words, and whether it can be left out."""
    for choice in schema.get("anyOf", []):
        protocol = choice.get("properties", {}).get("protocol")
        yield from keys(choice, path + (f"({protocol.get('anyOf', [protocol])[0]['enum'][0]})" if protocol else ""))
    if "items" in schema:
        yield from keys(schema["items"], f"{path}[]")
    for name, below in schema.get("properties", {}).items():
        yield from keys(below, f"{path}.{name}")
        yield from [f"key {path}.{name} is optional"] * (name not in schema.get("required", []))
    if "default" in schema:
        yield f"key {path} default {json.dumps(schema['default'])}"
    if "type" in schema and path:
        yield f"key {path}: {schema['type']}"
    yield from (f"key {path} takes {word}" for word in schema.get("enum", []) if isinstance(word, str))
