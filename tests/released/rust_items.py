"""Turns rustdoc's JSON into facts about a library's public items: {(item, member): text}.

An item is known by its public path, so it may move behind a re-export. A type without such a path is named after the
first place that hands it out, as `Keys.rules#1`, so it may also be renamed. Aliases and `Self` are replaced by what they
stand for, and type parameters are numbered.

The JSON lacks the bodies of macros, and the auto traits of `#[doc(hidden)]` types, of the future of an `async fn`, and
of an `impl Trait` that doesn't declare them. These aren't compared.
"""

import re
from collections import defaultdict, deque

# This member's text is a list, which may grow. Each other text must stay as it is.
HAS = "has"
UNSTABLE = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}
# In the standard library, only these names need their module.
AMBIGUOUS = {"Error", "Result", "Write", "Ordering", "Iter", "IntoIter", "Entry", "Weak", "SocketAddr", "Range"}


def tagged(value):
    """The variant's name and the content of one of rustdoc's enums."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts):
    return f"<{', '.join(parts)}>" if parts else ""


class Unreached(Exception):
    """No public item has led to this type or trait so far."""


class Items:
    """With `released`, only its paths and members are followed, so that an addition gives no type another name."""

    def __init__(self, rustdoc, released=None):
        self.index = {int(number): item for number, item in rustdoc["index"].items() if item["crate_id"] == 0}
        self.paths, self.released = rustdoc["paths"], released
        self.facts, self.names, self.crates, self.queue = {}, {}, set(), deque()
        self.traits, self.nameable = defaultdict(set), set()
        self.name_exports(rustdoc["root"])
        blocks = [item["inner"]["impl"] for item in self.index.values() if "impl" in item["inner"]]
        blocks = [it for it in blocks if it["trait"] and not it["blanket_impl"] and not it["is_negative"]]
        while self.queue:
            while self.queue:
                self.describe(*self.queue.popleft())
            blocks = self.trait_impls(blocks)
        self.facts |= {(name, HAS): "; ".join(sorted(traits)) for name, traits in self.traits.items()}

    def is_wanted(self, name, member=""):
        return self.released is None or (name, member) in self.released

    def add(self, name, member, scope, write, *arguments):
        if self.is_wanted(name, member):
            self.facts[name, member] = write(Writer(self, scope, name + member), *arguments)

    def kind(self, number):
        return tagged(self.index[number]["inner"])[0] if number in self.index else "foreign"

    def exports(self, number, seen=()):
        """The public names in a module. A function or a macro may be named like a module, so it gets a suffix."""
        own, globbed = {}, {}
        kind, details = tagged(self.index[number]["inner"])
        for item in (self.index[one] for one in details["variants" if kind == "enum" else "items"]):
            if item["visibility"] != "public" and kind != "enum":
                continue
            target = item["inner"].get("use", item)
            if not target.get("is_glob"):
                suffix = {"function": "()", "macro": "!"}.get(self.kind(target["id"]), "")
                own[target["name"] + suffix] = target["id"]
            elif target["id"] not in seen:
                globbed |= self.exports(target["id"], (*seen, number))
        return globbed | own

    def name_exports(self, root):
        modules = deque([("", root, ())])
        while modules:
            prefix, module, above = modules.popleft()
            for name, number in sorted(self.exports(module).items()):
                path, kind = prefix + name, self.kind(number)
                if not self.is_wanted(path):
                    continue
                if kind == "module":
                    self.facts[path, ""] = "mod"
                    if number not in above:
                        modules.append((path + "::", number, (*above, module)))
                elif kind == "foreign":
                    self.facts[path, ""] = "use " + self.foreign(number)
                elif number in self.names and kind in ("struct", "enum", "trait"):
                    self.facts[path, ""] = "use " + self.names[number]
                else:
                    self.names[number] = path
                    self.queue.append((path, number, True))

    def foreign(self, number):
        path = self.paths[str(number)]["path"]
        if path[0] in ("core", "alloc", "std"):
            return f"{path[1]}::{path[-1]}" if path[-1] in AMBIGUOUS else path[-1]
        self.crates.add(path[0])
        return "::" + "::".join(path)

    def describe(self, name, number, is_nameable):
        """Only a program that can name a type can build it, or match all its fields or variants."""
        item = self.index[number]
        kind, details = tagged(item["inner"])
        if kind == "macro":
            self.facts[name, ""] = "macro"
            for arm in re.findall(r"(.*?)=>\{\.\.\.\};", "".join(details.split()).split("{", 1)[1]):
                self.facts[name, " " + arm] = "rule"
            return
        self.member(name, "", {}, item)
        scope = numbered({}, details.get("generics"))
        if kind == "trait":
            self.trait(name, scope, details)
        elif kind in ("struct", "enum"):
            scope["Self"] = name + angled(list(scope.values()))
            if kind == "struct":
                self.fields(name, "", scope, item, is_nameable)
            elif is_nameable:
                self.variants(name, scope, item)
            self.methods(name, details)

    def member(self, name, member, scope, item):
        self.add(name, member, scope, Writer.item, item)
        kind, details = tagged(item["inner"])
        if kind == "function" and details["header"]["is_const"]:
            self.traits[name].add("const" + member)
        if kind in ("type_alias", "assoc_type") and self.is_wanted(name, member):
            number = (details["type"] or {}).get("resolved_path", {}).get("id")
            if "#" in self.names.get(number, "") and ("#" not in name or name in self.nameable):
                self.nameable.add(self.names[number])
                self.queue.append((self.names[number], number, True))

    def fields(self, name, prefix, scope, item, is_nameable):
        form, content = tagged(tagged(item["inner"])[1]["kind"])
        is_braced = isinstance(content, dict)
        fields = [self.index[one] for one in (content["fields"] if is_braced else content or [])]
        public = sorted((it for it in fields if prefix or it["visibility"] == "public"), key=lambda it: it["name"])
        for field in public:
            self.member(name, f"{prefix}.{field['name']}", scope, field)
        if is_nameable and len(public) == len(fields) and "non_exhaustive" not in item["attrs"]:
            names = " ".join(it["name"] for it in public)
            self.facts[name, prefix or " all"] = (
                f"{{{names}}}" if is_braced else f"({names})" if form == "tuple" else "unit"
            )
        elif prefix:
            self.facts[name, prefix] = "{..}"

    def variants(self, name, scope, item):
        variants = [self.index[one] for one in item["inner"]["enum"]["variants"]]
        for variant in sorted(variants, key=lambda it: it["name"]):
            self.fields(name, "::" + variant["name"], scope, variant, True)
        if "non_exhaustive" not in item["attrs"]:
            self.facts[name, " all"] = " ".join(sorted(it["name"] for it in variants))
        # A program can cast such an enum to a number.
        if all(it["inner"]["variant"]["kind"] == "plain" for it in variants):
            value = -1
            for variant in variants:
                written = variant["inner"]["variant"]["discriminant"]
                value = int(written["value"]) if written else value + 1
                self.facts[name, "::" + variant["name"]] += f" {value}"

    def trait(self, name, scope, details):
        required = []
        for item in sorted((self.index[one] for one in details["items"]), key=lambda it: it["name"]):
            self.member(name, "::" + item["name"], scope, item)
            kind, its = tagged(item["inner"])
            if not its[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                required.append(item["name"])
        self.facts[name, " requires"] = f"{{{' '.join(required)}}}"
        if details["is_dyn_compatible"]:
            self.traits[name].add("dyn")

    def methods(self, name, details):
        found = []
        for block in (self.index[one]["inner"]["impl"] for one in details["impls"] if one in self.index):
            if block["trait"]:
                continue
            try:
                scope, bounds = self.head(block)
            except Unreached:
                continue
            prefix = scope["Self"].removeprefix(name) + bounds
            items = (self.index[one] for one in block["items"])
            found += [(f"{prefix}::{it['name']}", scope, it) for it in items if it["visibility"] == "public"]
        for member, scope, item in sorted(found, key=lambda it: it[0]):
            self.member(name, member, scope, item)

    def head(self, block):
        """The scope and the bounds of an `impl` block."""
        scope = numbered({}, block["generics"])
        scope["Self"] = Writer(self, scope).type(block["for"])
        return scope, Writer(self, scope).where(block["generics"])

    def trait_impls(self, blocks):
        """Describes the blocks whose types and traits are reached, and returns the others."""
        left, types = [], []
        for block in blocks:
            try:
                scope, bounds = self.head(block)
                trait = Writer(self, scope).path(block["trait"]) + bounds
            except Unreached:
                left.append(block)
                continue
            name = re.sub(r"<'\w+(, '\w+)*>$", lambda it: it[0] * ("'static" in it[0]), scope["Self"])
            if trait.split()[0] not in UNSTABLE:
                self.traits[name].add(trait)
            items = (self.index[one] for one in block["items"] if self.kind(one) == "assoc_type")
            types += [(name, f" as {trait}::{it['name']}", scope, it) for it in items]
        for one in sorted(types, key=lambda it: it[:2]):
            self.member(*one)
        return left


def declared(generics):
    """The parameters, without those that `impl Trait` makes."""
    return [it for it in (generics or {}).get("params", []) if not tagged(it["kind"])[1].get("is_synthetic")]


def numbered(scope, generics):
    scope = dict(scope)
    for parameter in declared(generics):
        sign = "'" if "lifetime" in parameter["kind"] else "T"
        taken = sum(text.startswith(sign) for name, text in scope.items() if name != "Self")
        scope[parameter["name"]] = f"{sign}{taken}"
    return scope


class Writer:
    """Writes types as text. `scope` replaces the names of parameters. New types are named after `place`."""

    def __init__(self, items, scope, place=None):
        self.items, self.scope, self.place, self.count = items, scope, place, 0

    def item(self, item):
        kind, it = tagged(item["inner"])
        if kind == "struct_field":
            return self.type(it)
        generics = it.get("generics", {"params": [], "where_predicates": []})
        self.scope = numbered(self.scope, generics)
        parameters = angled([self.parameter(one) for one in declared(generics)])
        if kind == "function":
            return self.function(it, parameters) + self.where(generics)
        text = "unsafe " * it.get("is_unsafe", False) + kind + " mut" * it.get("is_mutable", False) + parameters
        if it.get("bounds"):
            text += ": " + self.bounds(it["bounds"])
        if it.get("type"):
            text += " " + self.type(it["type"])
        return text + self.where(generics)

    def parameter(self, parameter):
        kind, it = tagged(parameter["kind"])
        text = self.name(parameter["name"]) + (": " + self.type(it["type"]) if kind == "const" else "")
        if default := it.get("default"):
            text += "=" + (default if kind == "const" else self.type(default))
        return text

    def function(self, it, parameters=""):
        text = "async " * it["header"]["is_async"] + "unsafe " * it["header"]["is_unsafe"]
        if (abi := tagged(it["header"]["abi"])[0]) != "Rust":
            text += f"extern {abi} "
        inputs = [self.receiver(one) if name == "self" else self.type(one) for name, one in it["sig"]["inputs"]]
        return f"{text}fn{parameters}{self.call(inputs, it['sig']['output'])}"

    def receiver(self, type_):
        return self.type(type_).replace(self.name("Self"), "self")

    def call(self, inputs, output):
        return f"({', '.join(inputs)})" + (" -> " + self.type(output) if output else "")

    def where(self, generics):
        """The same text for `<T: A>` and for `where T: A`."""
        found = [(self.name(it["name"]), tagged(it["kind"])[1]) for it in declared(generics)]
        for _, it in map(tagged, generics["where_predicates"]):
            found.append((self.type(it["type"]) if "type" in it else self.name(it["lifetime"]), it))
        bounds = {f"{name}: {self.bound(one)}" for name, it in found for one in it.get("bounds", [])}
        bounds |= {f"{name}: {self.name(one)}" for name, it in found for one in it.get("outlives", [])}
        return f" where {', '.join(sorted(bounds))}" if bounds else ""

    def bounds(self, bounds):
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound):
        kind, it = tagged(bound)
        if kind == "trait_bound":
            return "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
        return self.name(it) if kind == "outlives" else f"use<{', '.join(self.name(tagged(one)[1]) for one in it)}>"

    def name(self, name):
        return self.scope.get(name, name)

    def type(self, type_):
        kind, it = tagged(type_)
        match kind:
            case "primitive" | "generic" | "lifetime":
                return self.name(it)
            case "type":
                return self.type(it)
            case "const" | "constant":
                return self.name(it["value"] or it["expr"])
            case "resolved_path":
                return self.path(it)
            case "tuple":
                return f"({', '.join(map(self.type, it))})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])};{self.name(it['len'])}]"
            case "borrowed_ref" | "raw_pointer":
                lifetime = (self.name(it.get("lifetime") or "'_") + " ").removeprefix("'_ ")
                return "&*"[kind == "raw_pointer"] + lifetime + "mut " * it["is_mutable"] + self.type(it["type"])
            case "impl_trait":
                return "impl " + self.bounds(it)
            case "dyn_trait":
                traits = sorted(self.path(one["trait"]) for one in it["traits"])
                return "dyn " + " + ".join(traits + [self.name(it["lifetime"])] * bool(it["lifetime"]))
            case "function_pointer":
                return self.function(it)
            case "qualified_path":
                trait = " as " + self.path(it["trait"]) if it["trait"] else ""
                return f"<{self.type(it['self_type'])}{trait}>::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"rustdoc's JSON has an unknown kind of type: {kind}")

    def path(self, path):
        items, number = self.items, path["id"]
        if number not in items.index:
            return items.foreign(number) + self.arguments(path["args"])
        if alias := items.index[number]["inner"].get("type_alias"):
            return self.alias(alias, path["args"]["angle_bracketed"]["args"] if path["args"] else [])
        if number not in items.names:
            if self.place is None:
                raise Unreached
            self.count += 1
            items.names[number] = f"{self.place}#{self.count}"
            items.queue.append((items.names[number], number, False))
        return items.names[number] + self.arguments(path["args"])

    def alias(self, alias, arguments):
        lifetimes = iter([self.type(one) for one in arguments if "lifetime" in one])
        others = iter([self.type(one) for one in arguments if "lifetime" not in one])
        outer, self.scope = self.scope, {}
        for parameter in declared(alias["generics"]):
            kind, it = tagged(parameter["kind"])
            given = next(lifetimes, "'_") if kind == "lifetime" else next(others, None)
            self.scope[parameter["name"]] = given or self.type(it["default"])
        text = self.type(alias["type"])
        self.scope = outer
        return text

    def arguments(self, arguments):
        if not arguments:
            return ""
        kind, it = tagged(arguments)
        if kind == "parenthesized":
            return self.call(map(self.type, it["inputs"]), it["output"])
        parts = [self.type(one) for one in it["args"]]
        for constraint in it["constraints"]:
            how, what = tagged(constraint["binding"])
            parts.append(
                constraint["name"] + ("=" + self.type(what) if how == "equality" else ": " + self.bounds(what))
            )
        return angled([part for part in parts if part != "'_"])
