"""Prints Rust code that compiles as long as the library has the public items of a release: rust_paths.py FILE

FILE is rustdoc's JSON. Make it in a checkout of the release, with a target folder of its own:

    RUSTC_BOOTSTRAP=1 cargo rustdoc --lib -- -Z unstable-options --output-format json --document-hidden-items

The code names each item, field, variant and method. It leaves out the members of types, traits and methods whose
type parameters the compiler can't infer, and it doesn't compare signatures.
"""

import json
import sys
from pathlib import Path

DIFFERENCES = Path(__file__).with_name("differences.txt").read_text().splitlines()


def type_parameters(generics):
    return [one for one in generics["params"] if "lifetime" not in one["kind"]]


def arguments(generics):
    """The text that fills in the type parameters, or None if they have bounds."""
    parameters = type_parameters(generics)
    if parameters and (
        generics["where_predicates"] or any(one["kind"].get("type", {}).get("bounds", True) for one in parameters)
    ):
        return None
    return f"::<{', '.join(['()'] * len(parameters))}>" if parameters else ""


class Library:
    def __init__(self, rustdoc):
        self.index, self.seen = rustdoc["index"], set()
        self.root = rustdoc["root"]

    def get(self, number):
        """The name, the kind and the details of an item. Of another crate's item, nothing is known."""
        item = self.index.get(str(number), {"name": None, "inner": {"foreign": None}})
        return (item["name"], *next(iter(item["inner"].items())))

    def children(self, module):
        for number in module["items"]:
            name, kind, details = self.get(number)
            if kind == "use" and details["is_glob"]:
                yield from self.children(self.get(details["id"])[2])
            elif kind == "use":
                yield details["name"], details["id"]
            elif name:
                yield name, number

    def module(self, number, path):
        for name, child in sorted(self.children(self.get(number)[2])):
            _, kind, details = self.get(child)
            yield f"use {path}::{name} as _;"
            if kind == "module":
                yield from self.module(child, f"{path}::{name}")
            elif kind in ("struct", "enum", "trait") and child not in self.seen:
                self.seen.add(child)
                yield from self.members(f"{path}::{name}", kind, details)

    def members(self, path, kind, details):
        filled = arguments(details["generics"])
        if kind == "trait":
            if filled == "" and (names := self.methods(details["items"])):
                yield f"const _: () = {{ fn of<T: {path}>() {{ let _ = ({', '.join(f'T::{name}' for name in names)}); }} }};"
            return
        if filled is None:
            return
        may_grow = any(line.endswith(f": rust {path} is complete") for line in DIFFERENCES)
        if kind == "enum" and details["variants"]:
            patterns = [
                self.pattern(f"{path}::{self.get(one)[0]}", self.get(one)[2], False) for one in details["variants"]
            ]
            yield f"const _: fn(&{path}{filled}) = |it| match it {{ {' | '.join(patterns + ['_'] * may_grow)} => () }};"
        elif kind == "struct" and not (pattern := self.pattern(path, details, may_grow)).endswith("{ .. }"):
            yield f"const _: fn(&{path}{filled}) = |{pattern}| ();"
        blocks = [self.get(one)[2] for one in details["impls"]]
        own = [block for block in blocks if not block["trait"] and arguments(block["generics"]) == filled]
        if names := [name for block in own for name in self.methods(block["items"])]:
            yield f"const _: fn() = || {{ use {path} as T; let _ = ({', '.join(f'T{filled}::{name}' for name in names)}); }};"

    def pattern(self, path, details, may_grow):
        """Without `..` if all fields are public: a new field would break a program that makes such a value."""
        kind = details["kind"] if isinstance(details["kind"], dict) else {"tuple": []}
        named = kind.get("plain") or kind.get("struct")
        fields = named["fields"] if named else kind["tuple"]
        is_open = may_grow or None in fields or bool(named and named["has_stripped_fields"])
        names = [self.get(one)[0] for one in fields if one is not None]
        parts = [f"{'r#' * (name in ('match', 'type'))}{name}: _" for name in names] + [".."] * is_open
        return f"{path} {{ {', '.join(parts)} }}"

    def methods(self, numbers):
        items = [self.get(number) for number in numbers]
        plain = [
            name for name, kind, details in items if kind == "function" and not type_parameters(details["generics"])
        ]
        return plain + [name for name, kind, _ in items if kind == "assoc_const"]


if __name__ == "__main__":
    library = Library(json.loads(Path(sys.argv[1]).read_text()))
    print("//! The public Rust items of this release. `rust_paths.py` has written this file; the compiler checks it.\n")
    print("#![allow(unused, deprecated, clippy::all)]\n")
    print("\n".join(library.module(library.root, "fencegate")))
