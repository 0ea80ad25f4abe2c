"""Lists everything that a program can reach from the released crates.

Every type is described under one of its public paths, and signatures use that path too. The listing therefore does not
depend on the crate, module or name of a definition. A type that only signatures expose is `unexported::Name`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator
from dataclasses import replace

from record import Record
from rustdoc import External, Item, Workspace, untag
from signatures import Printer, angled, external_name

# Programs cannot name these traits in stable Rust.
UNSTABLE_TRAITS = ("std::marker::Freeze", "std::marker::UnsafeUnpin", "std::clone::TrivialClone")

# The tests' libraries have the `simulation` feature, which replaces this type. Other programs never see that.
SIMULATED_TYPES = {"TestWatch": "openraft_rt_tokio::TokioWatch"}

SUFFIXES = {"function": "()", "macro": "!"}
TESTING = "#[testing]"


def list_api(workspace: Workspace, released: Record) -> Record:
    """An item keeps the path under which `released` describes it, even if it has gained a shorter one."""
    return Lister(workspace, released).run()


class Lister:
    def __init__(self, workspace: Workspace, released: Record) -> None:
        self.workspace = workspace
        self.described = {path for path, _ in released} - {path for path, fact in released if fact.startswith("use ")}
        self.record: Record = set()
        self.modules: dict[Hashable, str] = {}
        self.paths: dict[Item | External, list[tuple[bool, str]]] = defaultdict(list)
        self.values: list[tuple[str, Item]] = []
        self.names: dict[Item, str] = {}
        self.pending: list[Item] = []

    def run(self) -> Record:
        # The top crate, which has no underscore, comes last because it re-exports the others.
        for name in sorted(self.workspace.crates, key=lambda name: ("_" not in name, name)):
            if "_internal" not in name:
                self._walk(name, self.workspace.crates[name].root, testing=False, deprecated=False)
        self._choose_names()
        for path, item in self.values:
            self._add(path, declaration(Printer(self.workspace, item.crate, self._reach), item, ""))

        items = (item for crate in self.workspace.crates.values() for item in crate.items.values())
        impls = [item for item in items if item.kind == "impl" and not (item.simulation or item.body["is_negative"])]

        # Signatures expose further types, whose impls then become reachable.
        while self.pending:
            while self.pending:
                item = self.pending.pop()
                for fact in self._describe(item):
                    self._add(self.names[item], fact)
            impls = [impl for impl in impls if not self._add_impl_if_reachable(impl)]
        return self.record

    def _add(self, path: str, fact: str) -> None:
        """Records a fact, with the names of the same module abbreviated."""
        module = path.rpartition("::")[0]
        self.record.add((path, re.sub(rf"(?<![\w:]){module}::(?=[A-Z])", "", fact)))

    def _contents(self, target: Item | External) -> Hashable:
        """Identifies a module by its exports, so that re-exporting it whole or name by name is the same."""
        if isinstance(target, External) or target.kind != "module":
            return target
        return tuple((export.name, self._contents(export.target)) for export in self.workspace.exports(target))

    def _walk(self, path: str, module: Item, *, testing: bool, deprecated: bool) -> None:
        first_path = self.modules.setdefault(self._contents(module) or path, path)
        if first_path != path:
            self.record.add((path, f"use {first_path}"))
            return

        self.record.add((path, "mod"))
        for export in self.workspace.exports(module):
            target = export.target
            child = f"{path}::{export.name}{SUFFIXES.get(target.kind, '')}"
            if export.testing and not testing:
                self.record.add((child, TESTING))

            if isinstance(target, Item) and target.kind == "module":
                outdated = deprecated or export.deprecated or target.deprecated
                self._walk(child, target, testing=testing or export.testing, deprecated=outdated)
            elif isinstance(target, Item) and target.kind not in ("struct", "enum", "trait"):
                # These kinds have no identity, so a wrapper with the same signature can replace a re-export.
                self.values.append((child, target))
            else:
                self.paths[target].append((deprecated or export.deprecated, child))

    def _choose_names(self) -> None:
        for target, paths in self.paths.items():
            if isinstance(target, Item):
                _, name = min(paths, key=lambda entry: (entry[1] not in self.described, entry[0]))
                self.names[target] = name
                self.pending.append(target)
            else:
                name = external_name(target)
            self.record.update((path, f"use {name}") for _, path in paths if path != name)

    def _reach(self, target: Item | External) -> str:
        """Returns the name of an item that a signature mentions, which makes the item reachable."""
        if isinstance(target, External):
            return "_" if target.path[0] in self.workspace.crates else external_name(target)
        if target.name in SIMULATED_TYPES:
            return SIMULATED_TYPES[target.name]
        if target not in self.names:
            self.names[target] = f"unexported::{target.name}"
            self.pending.append(target)
        return self.names[target]

    def _describe(self, item: Item) -> Iterator[str]:
        printer = Printer(self.workspace, item.crate, self._reach)
        body = item.body
        head = item.kind + printer.parameters(body["generics"])
        if body.get("bounds"):
            head += f": {printer.bounds(body['bounds'])}"
        yield ("unsafe " if body.get("is_unsafe") else "") + head + printer.where(body["generics"])

        for kind, value in map(untag, item.attributes):
            if kind == "repr":
                yield f"repr({value['int'] or value['kind']})"
        yield from {"struct": struct_facts, "enum": enum_facts, "trait": trait_facts}[item.kind](printer, item)

    def _impl_owner(self, impl: Item) -> Item | None:
        """Returns the first workspace item in an impl's header, unless a program cannot reach one of them."""
        mentioned: list[Item | External] = []

        def collect(target: Item | External) -> str:
            mentioned.append(target)
            return ""

        printer = Printer(self.workspace, impl.crate, collect)
        printer.type(impl.body["for"])
        # A type's arguments are printed before its name.
        mentioned.reverse()
        if impl.body["trait"]:
            printer.path(impl.body["trait"])

        own = [target for target in mentioned if isinstance(target, Item) or target.path[0] in self.workspace.crates]
        reachable = [target for target in own if isinstance(target, Item) and target in self.names]
        return reachable[0] if reachable and reachable == own else None

    def _add_impl_if_reachable(self, impl: Item) -> bool:
        owner = self._impl_owner(impl)
        if owner is None:
            return False

        path = self.names[owner]
        own_type = path + angled(parameter["name"] for parameter in owner.body["generics"]["params"])
        for fact in impl_facts(Printer(self.workspace, impl.crate, self._reach), impl, own_type):
            self._add(path, fact)
        return True


def declaration(printer: Printer, item: Item, name: str) -> str:
    """Prints an item that has no members."""
    body = item.body
    label = f" {name}" if name else ""
    match item.kind:
        case "function":
            return printer.function(name, body)
        case "constant" | "assoc_const":
            return f"const{label}: {printer.type(body['type'])}"
        case "static":
            return f"static: {printer.type(body['type'])}"
        case "type_alias" | "assoc_type":
            bounds = f": {printer.bounds(body['bounds'])}" if body.get("bounds") else ""
            value = f" = {printer.type(body['type'])}" if body["type"] else ""
            return f"type{label}{printer.parameters(body['generics'])}{bounds}{value}"
        case "macro":
            return "macro " + " ".join(body.split()[2:])
    raise SystemExit(f"cannot list the {item.kind} {item.name}; update {__file__}")


def fields_of(item: Item) -> list[Item]:
    shape, body = untag(item.body["kind"])
    return item.children(body if shape == "tuple" else body["fields"] if body else [])


def struct_facts(printer: Printer, item: Item) -> Iterator[str]:
    fields = [field for field in fields_of(item) if not field.simulation]
    if "non_exhaustive" not in item.attributes and all(field.public for field in fields):
        yield "exhaustive"
        if item.body["kind"] == "unit":
            yield "unit"

    for field in fields:
        if field.public:
            yield f"field {field.name}: {printer.type(field.body)}"


def enum_facts(printer: Printer, item: Item) -> Iterator[str]:
    if "non_exhaustive" not in item.attributes:
        yield "exhaustive"

    # Programs observe the order of variants through casts and comparisons.
    variants = [variant for variant in item.children(item.body["variants"]) if not variant.simulation]
    impls = item.children(impl for impl in item.body["impls"] if impl in item.crate.items)
    comparable = any(impl.body["trait"] and impl.body["trait"]["path"].endswith("PartialOrd") for impl in impls)
    ordered = comparable or not any(map(fields_of, variants))

    discriminant = -1
    for variant in variants:
        explicit = variant.body["discriminant"]
        discriminant = int(explicit["value"]) if explicit else discriminant + 1

        fields = sorted(f"{field.name}: {printer.type(field.body)}" for field in fields_of(variant))
        if "non_exhaustive" in variant.attributes:
            yield from (f"variant-field {variant.name}.{field}" for field in fields)
            fields = [".."]
        contents = "" if variant.body["kind"] == "plain" and not fields else f" {{ {', '.join(fields)} }}"
        yield f"variant {variant.name}{contents}" + (f" = {discriminant}" if ordered else "")


def trait_facts(printer: Printer, item: Item) -> Iterator[str]:
    if item.body["is_dyn_compatible"]:
        yield "dyn-compatible"

    for member in item.children(item.body["items"]):
        default = member.body[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]]
        if not member.simulation:
            yield ("provided " if default else "required ") + declaration(printer, member, member.name)


def impl_facts(printer: Printer, impl: Item, own_type: str) -> Iterator[str]:
    body = impl.body
    members = impl.children(body["items"])
    if not body["trait"] and not any(member.public for member in members):
        return

    self_type = printer.type(body["for"])
    printer = replace(printer, bindings={"Self": self_type})
    context = ("" if self_type == own_type else f" for {self_type}") + printer.where(body["generics"])

    if not body["trait"]:
        for member in members:
            if member.public:
                gate = f" {TESTING}" if member.testing or impl.testing else ""
                yield declaration(printer, member, member.name) + (f" in impl{context}" if context else "") + gate
        return

    # The trait determines everything but the associated types.
    trait = printer.path(body["trait"])
    types = sorted(declaration(printer, member, member.name) for member in members if member.kind == "assoc_type")
    if trait not in UNSTABLE_TRAITS:
        gate = f" {TESTING}" if impl.testing else ""
        yield f"impl {trait}{context}" + (f" {{ {'; '.join(types)} }}" if types else "") + gate
