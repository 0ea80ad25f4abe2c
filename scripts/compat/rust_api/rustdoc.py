"""Loads the rustdoc JSON of several crates, and resolves re-exports between them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FORMAT_VERSION = 57

# A module can have a type, a value and a macro of the same name. All other kinds are types.
NAMESPACES = {"function": "value", "constant": "value", "static": "value", "macro": "macro"}

Json = Any


def untag(value: Json) -> tuple[str, Json]:
    """Splits a serialized Rust enum into its variant and its contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Item:
    """A definition in the workspace. Each has one instance, so items compare by identity."""

    def __init__(self, crate: Crate, raw: Json) -> None:
        self.crate = crate
        self.name: str = raw["name"] or ""
        self.kind, self.body = untag(raw["inner"])
        self.attributes: list[Json] = raw["attrs"]
        self.deprecated = raw["deprecation"] is not None

        conditions = [text for text in map(str, self.attributes) if "CfgTrace" in text and "Not(" not in text]
        self.testing = any('"testing"' in text for text in conditions)
        # Only this workspace's tests enable the `simulation` feature.
        self.simulation = not self.testing and any('"simulation"' in text for text in conditions)
        self.public = raw["visibility"] == "public" and not self.simulation

    def children(self, ids: Iterable[int]) -> list[Item]:
        return [self.crate.items[child] for child in ids]


@dataclass(frozen=True)
class External:
    """A definition in a dependency, or one that no path can name because it is inside a function."""

    path: tuple[str, ...]
    kind: str


@dataclass(frozen=True)
class Export:
    """A public name in a module."""

    name: str
    target: Item | External
    testing: bool
    deprecated: bool

    @property
    def key(self) -> tuple[str, str]:
        return self.name, NAMESPACES.get(self.target.kind, "type")


class Crate:
    def __init__(self, file: Path) -> None:
        raw = json.loads(file.read_bytes())
        if raw["format_version"] != FORMAT_VERSION:
            raise SystemExit(f"{file} has format {raw['format_version']}, not {FORMAT_VERSION}; update {__file__}")

        # rustdoc copies each blanket impl to every type that it covers. Only the original is needed.
        self.items = {
            item["id"]: Item(self, item)
            for item in raw["index"].values()
            if item["crate_id"] == 0 and not item["inner"].get("impl", {}).get("blanket_impl")
        }
        self.paths = {int(key): External(tuple(value["path"]), value["kind"]) for key, value in raw["paths"].items()}
        self.root: Item = self.items[raw["root"]]


class Workspace:
    def __init__(self, directory: Path) -> None:
        self.crates = {file.stem: Crate(file) for file in sorted(directory.glob("*.json"))}
        self.definitions: dict[External, Item] = {}
        for crate in self.crates.values():
            self._index(crate.root, ())

    def _index(self, item: Item, parent: tuple[str, ...]) -> None:
        path = (*parent, item.name)
        self.definitions[External(path, item.kind)] = item
        if item.kind in ("module", "enum"):
            for child in item.children(item.body["items" if item.kind == "module" else "variants"]):
                self._index(child, path)

    def resolve(self, crate: Crate, item_id: int) -> Item | External:
        """Returns the definition to which an id in `crate` refers."""
        if item_id in crate.items:
            return crate.items[item_id]
        external = crate.paths.get(item_id, External((crate.root.name, "_"), "struct"))
        return self.definitions.get(external, external)

    def exports(self, module: Item) -> list[Export]:
        """Returns the public names of a module, sorted. Explicit names shadow those from globs."""
        public = [item for item in module.children(module.body["items"]) if item.public]
        public.sort(key=lambda item: not (item.kind == "use" and item.body["is_glob"]))

        names = {export.key: export for item in public for export in self._exports_of(item)}
        return [names[key] for key in sorted(names)]

    def _exports_of(self, item: Item) -> Iterator[Export]:
        if item.kind != "use":
            yield Export(item.name, item, item.testing, item.deprecated)
            return

        target = self.resolve(item.crate, item.body["id"])
        if not item.body["is_glob"]:
            yield Export(item.body["name"], target, item.testing, item.deprecated)
        elif isinstance(target, Item) and target.kind == "module":
            for export in self.exports(target):
                yield Export(export.name, export.target, item.testing or export.testing, export.deprecated)
        else:
            raise SystemExit(f"cannot list `pub use {item.body['source']}::*`; export its names explicitly")
