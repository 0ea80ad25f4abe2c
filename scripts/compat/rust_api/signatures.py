"""Prints types and signatures in a normal form, without parameter names or the workspace's type aliases."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from rustdoc import Crate, External, Item, Json, Workspace, untag

# Standard names that are unambiguous without their module.
WELL_KNOWN = frozenset(
    "Arc AsRef Box Clone Copy Debug Default Display Drop Duration Eq Fn FnMut FnOnce From Future Hash Into "
    "IntoIterator Iterator Option Ord PartialEq PartialOrd Pin RefUnwindSafe Send Sized String StructuralPartialEq "
    "Sync TryFrom Unpin UnwindSafe Vec".split()
)


def external_name(external: External) -> str:
    """Names a dependency's item. rustdoc only has the private path, so this omits most modules, which may change."""
    crate, modules, name = external.path[0], external.path[1:-1], external.path[-1]
    if crate in ("core", "alloc", "std"):
        return name if name in WELL_KNOWN or modules == ("result",) else "::".join(["std", *modules[:1], name])

    # Only the module distinguishes the ends of different channels.
    channel = [module for module in modules if module in ("broadcast", "mpsc", "oneshot", "watch")]
    return "::".join([crate, *(channel if name in ("Sender", "Receiver") else []), name])


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Printer:
    workspace: Workspace
    crate: Crate
    name_of: Callable[[Item | External], str]
    # The values of `Self` and of the parameters of the alias that is being expanded.
    bindings: dict[str, str] = field(default_factory=dict)

    def type(self, value: Json) -> str:
        kind, body = untag(value)
        match kind:
            case "resolved_path":
                return self.path(body)
            case "generic" | "primitive":
                return self._bound_name(body)
            case "tuple":
                return f"({', '.join(map(self.type, body))}{',' if len(body) == 1 else ''})"
            case "slice":
                return f"[{self.type(body)}]"
            case "array":
                return f"[{self.type(body['type'])}; {self._bound_name(body['len'])}]"
            case "borrowed_ref":
                lifetime = self._bound_name(body["lifetime"] or "'_")
                prefix = "&" if lifetime == "'_" else f"&{lifetime} "
                return prefix + ("mut " if body["is_mutable"] else "") + self.type(body["type"])
            case "raw_pointer":
                return ("*mut " if body["is_mutable"] else "*const ") + self.type(body["type"])
            case "impl_trait":
                return f"impl {self.bounds(body)}"
            case "dyn_trait":
                traits = sorted(self._binder(bound) + self.path(bound["trait"]) for bound in body["traits"])
                return "dyn " + " + ".join(traits + ([self._bound_name(body["lifetime"])] if body["lifetime"] else []))
            case "function_pointer":
                return f"{self._binder(body)}{self._qualifiers(body)}fn{self._signature(body['sig'])}"
            case "qualified_path":
                return f"{self.type(body['self_type'])}::{body['name']}{self._arguments(body['args'])}"
        raise SystemExit(f"cannot print a type of kind {kind}; update {__file__}")

    def path(self, path: Json) -> str:
        target = self.workspace.resolve(self.crate, path["id"])
        if isinstance(target, External) or target.kind not in ("type_alias", "struct", "enum"):
            return self.name_of(target) + self._arguments(path["args"])

        # Bind every parameter, so that omitting a default makes no difference.
        given = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        lifetimes = [self._term(argument) for argument in given if "lifetime" in argument]
        others = [self._term(argument) for argument in given if "lifetime" not in argument]
        definition = replace(self, crate=target.crate, bindings={})
        for parameter in target.body["generics"]["params"]:
            kind, body = untag(parameter["kind"])
            if kind == "lifetime":
                value = lifetimes.pop(0) if lifetimes else "'_"
            elif others:
                value = others.pop(0)
            else:
                value = definition.type(body["default"]) if kind == "type" else body["default"]
            definition.bindings[parameter["name"]] = value

        if target.kind == "type_alias":
            return definition.type(target.body["type"])
        return self.name_of(target) + angled(definition.bindings.values())

    def function(self, name: str, body: Json) -> str:
        generics = body["generics"]
        head = f"{self._qualifiers(body)}fn {name}".rstrip()
        return head + self.parameters(generics) + self._signature(body["sig"]) + self.where(generics)

    def parameters(self, generics: Json) -> str:
        """Prints generic parameters without their bounds, which `where` prints."""
        parts = []
        for parameter in generics["params"]:
            kind, body = untag(parameter["kind"])
            name, default = parameter["name"], body.get("default")
            if kind == "const":
                parts.append(f"const {name}: {self.type(body['type'])}" + (f" = {default}" if default else ""))
            elif not body.get("is_synthetic"):
                parts.append(name + (f" = {self.type(default)}" if default else ""))
        return angled(parts)

    def where(self, generics: Json) -> str:
        clauses = [(parameter["name"], untag(parameter["kind"])[1]) for parameter in generics["params"]]
        for kind, body in map(untag, generics["where_predicates"]):
            subject = body["lifetime"] if kind == "lifetime_predicate" else self._binder(body) + self.type(body["type"])
            clauses.append((subject, body))

        bounds: dict[str, list[Json]] = {}
        for subject, body in clauses:
            if not body.get("is_synthetic"):
                outlives = [{"outlives": lifetime} for lifetime in body.get("outlives", [])]
                bounds.setdefault(subject, []).extend(body.get("bounds", []) + outlives)

        text = ", ".join(f"{subject}: {self.bounds(bounds[subject])}" for subject in sorted(bounds) if bounds[subject])
        return f" where {text}" if text else ""

    def bounds(self, bounds: Json) -> str:
        parts = set()
        for kind, body in map(untag, bounds):
            if kind == "trait_bound":
                parts.add(self._binder(body) + ("?" if body["modifier"] == "maybe" else "") + self.path(body["trait"]))
            elif kind == "outlives":
                parts.add(self._bound_name(body))
            else:
                parts.add(f"use<{', '.join(untag(captured)[1] for captured in body)}>")
        return " + ".join(sorted(parts))

    def _bound_name(self, name: str) -> str:
        return self.bindings.get(name, name)

    def _binder(self, body: Json) -> str:
        names = angled(parameter["name"] for parameter in body["generic_params"])
        return f"for{names} " if names else ""

    def _qualifiers(self, body: Json) -> str:
        return "".join(f"{word} " for word in ("const", "async", "unsafe") if body["header"][f"is_{word}"])

    def _signature(self, signature: Json) -> str:
        receiver = replace(self, bindings={"Self": "self"})
        inputs = [(receiver if name == "self" else self).type(value) for name, value in signature["inputs"]]
        return f"({', '.join(inputs)})" + (f" -> {self.type(signature['output'])}" if signature["output"] else "")

    def _term(self, term: Json) -> str:
        kind, body = untag(term)
        if kind == "type":
            return self.type(body)
        return self._bound_name(body if kind == "lifetime" else body["value"] or body["expr"])

    def _arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, body = untag(arguments)
        if kind == "parenthesized":
            return self._signature({"inputs": [("", value) for value in body["inputs"]], "output": body["output"]})

        parts = [self._term(argument) for argument in body["args"]]
        for constraint in body["constraints"]:
            kind, value = untag(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self._term(value)}" if kind == "equality" else f": {self.bounds(value)}"))
        return angled(parts)
