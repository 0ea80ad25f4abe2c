"""Reads the members that a Pydantic model has written under other names than it validates.

A model is written with its serialization aliases, but Pydantic looks only for its validation aliases, and silently uses
the default if they differ. This module moves each such member, guided by the model's core schema.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from kvstore import _pydantic as pydantic

Schema = dict[str, Any]
Path = list[str | int]

_OBJECTS = ("model-fields", "dataclass-args", "typed-dict")


def for_validation(document: object, kind: Any) -> object:
    """Returns `document` with each member at the place where the model `kind` looks for it."""
    if not _has_aliases(kind):
        return document
    return _Mover().move(document, pydantic.adapter(kind).core_schema, {})


@lru_cache(maxsize=1024)
def _has_aliases(kind: Any) -> bool:
    return any(
        "serialization_alias" in part or "validation_alias" in part
        for part in _parts(pydantic.adapter(kind).core_schema)
    )


def _parts(schema: object) -> Iterator[Schema]:
    if isinstance(schema, dict):
        yield schema
        schema = list(schema.values())
    if isinstance(schema, (list, tuple)):
        for part in schema:
            yield from _parts(part)


class _Mover:
    """Walks a document together with its schema."""

    def __init__(self) -> None:
        self._definitions: dict[str, Schema] = {}

    def move(self, part: Any, schema: Schema, config: Schema) -> Any:
        if not isinstance(part, (dict, list)):
            return part

        schema, config = self._unwrap(schema, config)
        if "choices" in schema:
            return self.move(part, self._choose(part, schema, config), config)

        if isinstance(part, list):
            items = schema.get("items_schema") or {}
            items = items if isinstance(items, list) else [items]
            return [self.move(item, items[min(index, len(items) - 1)], config) for index, item in enumerate(part)]
        if schema.get("type") in _OBJECTS:
            return self._move_members(part, schema, config)
        return {name: self.move(item, schema.get("values_schema", {}), config) for name, item in part.items()}

    def _unwrap(self, schema: Schema, config: Schema) -> tuple[Schema, Schema]:
        """Skips references, defaults, validators and other wrappers, and returns the innermost configuration."""
        while True:
            config = schema.get("config", config)
            self._definitions |= {each["ref"]: each for each in schema.get("definitions", ())}
            wrapped = schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
            wrapped = wrapped or self._definitions.get(schema.get("schema_ref", "")) or schema.get("steps", [None])[0]
            if wrapped is None:
                return schema, config
            schema = wrapped

    def _choose(self, part: Any, union: Schema, config: Schema) -> Schema:
        """Returns the choice that is most likely to have written `part`."""

        def misfits(choice: Schema) -> int:
            schema, _ = self._unwrap(choice, config)
            if "choices" in schema:
                return misfits(self._choose(part, schema, config))
            if isinstance(part, list):
                return int("items_schema" not in schema)
            if schema.get("type") not in _OBJECTS:
                return len(part) + (1 if "values_schema" in schema else 1000)

            fields = {field.get("serialization_alias", name): field for name, field in _fields(schema)}
            tags = {name: self._unwrap(field, config)[0].get("expected") for name, field in fields.items()}
            wrong_tags = sum(part.get(name) not in expected for name, expected in tags.items() if expected)
            return len(part.keys() ^ fields.keys()) + 100 * wrong_tags

        choices = union["choices"].values() if isinstance(union["choices"], dict) else union["choices"]
        chosen: Schema = min((each[0] if isinstance(each, tuple) else each for each in choices), key=misfits)
        return chosen

    def _move_members(self, part: dict[str, Any], schema: Schema, config: Schema) -> dict[str, Any]:
        kept = dict(part)
        moved = []
        for name, field in _fields(schema):
            written = field.get("serialization_alias", name)
            paths = _validated_paths(name, field, config)
            found = next((each for each in [[written], *paths] if len(each) == 1 and each[0] in part), None)
            if found is not None:
                kept.pop(str(found[0]), None)
                moved.append((found if found in paths else paths[0], self.move(part[str(found[0])], field, config)))

        for path, value in moved:
            kept = _with(kept, path, value)
        return kept


def _fields(schema: Schema) -> list[tuple[str, Schema]]:
    fields = schema["fields"]
    return list(fields.items()) if isinstance(fields, dict) else [(field["name"], field) for field in fields]


def _validated_paths(name: str, field: Schema, config: Schema) -> list[Path]:
    """Returns the places in which Pydantic looks for a field, in order."""
    alias = field.get("validation_alias")
    if alias is None or config.get("validate_by_alias") is False:
        return [[name]]
    if isinstance(alias, str):
        return [[alias]]
    paths: list[Path] = alias if isinstance(alias[0], list) else [alias]
    return paths


def _with(container: Any, path: Path, value: object) -> Any:
    """Returns a copy of `container` that has `value` at `path`."""
    if not path:
        return value

    step, rest = path[0], path[1:]
    if isinstance(step, str):
        members = container if isinstance(container, dict) else {}
        return {**members, step: _with(members.get(step), rest, value)}

    items = list(container) if isinstance(container, list) else []
    items += [None] * (max(step + 1, -step) - len(items))
    items[step] = _with(items[step], rest, value)
    return items
