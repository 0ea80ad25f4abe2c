"""Adapts a document to a Pydantic model where the model would misread it, guided by the model's core schema.

A model is written with its serialization aliases, but Pydantic looks only for its validation aliases, and silently uses
the default if they differ. Pydantic also parses each number with a fraction as a float, even for a `Decimal` or an `int`,
but it keeps every digit of a number in a string.
"""

import math
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from kvstore import _json as json
from kvstore import _pydantic as pydantic
from kvstore._pydantic import Schema

type Path = list[str | int]

_OBJECTS = ("model-fields", "dataclass-args", "typed-dict")
_WALKED = frozenset({dict, list, Decimal})
_ANY: Schema = {"type": "any"}

#: Reduces JSON text to the shapes of its numbers: "0" for a digit or a point, and "," for whatever can end a number.
_SHAPES = bytes.maketrans(b"123456789.+-E}] \t\r\n", b"000000000000e,,,,,,")
_LONG_NUMBER = b"0" * 16 + b","
_EXPONENT = re.compile(rb"e00*,")


class _MisreadNumberError(Exception):
    """The float of a number is an integer or infinite, and is not that number."""


def preparer(kind: Any) -> Callable[[bytes], bytes]:
    """Returns a function that adapts JSON text to the model `kind`. Most documents need no change."""
    profile = pydantic.profile(kind)
    schema = pydantic.adapter(kind).core_schema
    walker = _Walker(_for_validation if profile.has_one_way_aliases else None, quotes=True)

    def prepare(text: bytes) -> bytes:
        if profile.has_one_way_aliases or profile.has_decimals or _has_misread_number(text):
            return json.write(walker.walk(json.parse_decimals(text), schema, {}))
        return text

    return prepare


def with_written_names(document: object, kind: Any) -> object:
    """Renames the members that the model `kind` reads under another name than it writes."""
    return _Walker(_as_written, quotes=False).walk(document, pydantic.adapter(kind).core_schema, {})


def _has_misread_number(text: bytes) -> bool:
    # A number is followed by a delimiter, so the digits in a UUID or a time do not cause a parse.
    shapes = text.translate(_SHAPES)
    if _LONG_NUMBER not in shapes and not _EXPONENT.search(shapes) and shapes.endswith(b","):
        return False

    try:
        _check_numbers(text)
    except _MisreadNumberError:
        return True
    return False


def _check_number(text: str) -> None:
    number = float(text)
    if math.isinf(number) or (number.is_integer() and Decimal(text) != Decimal(number)):
        raise _MisreadNumberError


_check_numbers = json.parser(_check_number)


def _exact(number: Decimal, kinds: set[str]) -> object:
    """Returns the form in which a schema of one of these kinds reads the number exactly, or rejects it."""
    if "float" in kinds:
        return number if math.isfinite(number) else "out of range"
    if "decimal" in kinds:
        # A validator still receives a number if the float has the same digits.
        text = str(number)
        return number if "str" in kinds or (len(text) <= 15 and text[-1] != "0" and "E" not in text) else text
    if "int" in kinds and float(number).is_integer():
        return int(number) if number == int(number) else number if "str" in kinds else str(number)
    return number


class _Walker:
    """Walks a document together with its schema."""

    def __init__(self, move: Callable[[Schema, Schema, Schema], Schema] | None, *, quotes: bool) -> None:
        #: Moves the members of one object, given its schema and the configuration.
        self._move = move
        self._quotes = quotes
        self._definitions: dict[str, Schema] = {}
        #: By the id of an object's schema, the schemas of its members under each name that they may have.
        self._members: dict[int, dict[str, Schema]] = {}
        #: The results of `_kinds` and `_innermost`, by the id of the schema.
        self._known_kinds: dict[int, set[str]] = {}
        self._unwrapped: dict[int, tuple[Schema, Schema | None]] = {}

    def walk(self, part: Any, schema: Schema, config: Schema) -> Any:
        if type(part) is Decimal and self._quotes:
            if id(schema) not in self._known_kinds:
                self._known_kinds[id(schema)] = self._kinds(schema)
            return _exact(part, self._known_kinds[id(schema)])
        if type(part) not in (dict, list):
            return part

        schema, config = self._unwrap(schema, config)
        if "choices" in schema:
            return self.walk(part, self._choose(part, schema, config), config)

        if type(part) is list:
            items = schema.get("items_schema") or schema.get("fields") or _ANY
            items = items if isinstance(items, list) else [items]
            return [self.walk(item, items[min(index, len(items) - 1)], config) for index, item in enumerate(part)]
        if schema.get("type") not in _OBJECTS:
            return {name: self.walk(item, schema.get("values_schema", _ANY), config) for name, item in part.items()}

        members = self._members_of(schema, config)
        for name, item in part.items():
            if type(item) in _WALKED and name in members:
                part[name] = self.walk(item, members[name], config)
        return part if self._move is None else self._move(part, schema, config)

    def _members_of(self, schema: Schema, config: Schema) -> dict[str, Schema]:
        if id(schema) not in self._members:
            fields = _fields(schema)
            read = {spelling: field for name, field in fields for spelling in _read_names(name, field, config)}
            self._members[id(schema)] = read | {field.get("serialization_alias", name): field for name, field in fields}
        return self._members[id(schema)]

    def _kinds(self, schema: Schema) -> set[str]:
        """Returns the type of a schema, or the types of a union's choices."""
        schema, _ = self._unwrap(schema, {})
        if "choices" not in schema:
            return {schema["type"]}
        return {kind for choice in _choices(schema) for kind in self._kinds(choice)}

    def _unwrap(self, schema: Schema, config: Schema) -> tuple[Schema, Schema]:
        """Skips references, defaults, validators and other wrappers, and returns the innermost configuration."""
        if id(schema) not in self._unwrapped:
            self._unwrapped[id(schema)] = self._innermost(schema)
        inner, own_config = self._unwrapped[id(schema)]
        return inner, config if own_config is None else own_config

    def _innermost(self, schema: Schema) -> tuple[Schema, Schema | None]:
        config = None
        while True:
            config = schema.get("config", config)
            if "definitions" in schema:
                self._definitions |= {each["ref"]: each for each in schema["definitions"]}
            wrapped = schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
            wrapped = wrapped or self._definitions.get(schema.get("schema_ref", "")) or schema.get("steps", [None])[0]
            wrapped = wrapped or pydantic.replaced_schema(schema)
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

        return min(_choices(union), key=misfits)


def _for_validation(part: Schema, schema: Schema, config: Schema) -> Schema:
    """Moves each member to a place where Pydantic looks for it."""
    kept = dict(part)
    moved = []
    for name, field in _fields(schema):
        paths = _validated_paths(name, field, config)
        candidates: list[Path] = [[field.get("serialization_alias", name)], *paths]
        found = next((each for each in candidates if len(each) == 1 and each[0] in part), None)
        if found is not None:
            kept.pop(str(found[0]), None)
            moved.append((found if found in paths else paths[0], part[str(found[0])]))

    for path, value in moved:
        kept = _with(kept, path, value)
    return kept


def _as_written(part: Schema, schema: Schema, config: Schema) -> Schema:
    """Leaves each member only under the name that a write gives it."""
    written = {name: field.get("serialization_alias", name) for name, field in _fields(schema)}
    for name, field in _fields(schema):
        for spelling in _read_names(name, field, config):
            if spelling in part and spelling not in written.values():
                part.setdefault(written[name], part.pop(spelling))
    return part


def _read_names(name: str, field: Schema, config: Schema) -> list[str]:
    """Returns the member names under which Pydantic looks for a field, in order."""
    names = [str(path[0]) for path in _validated_paths(name, field, config) if len(path) == 1]
    return [*names, name] if config.get("validate_by_name") else names


def _choices(union: Schema) -> list[Schema]:
    choices = union["choices"].values() if isinstance(union["choices"], dict) else union["choices"]
    return [each[0] if isinstance(each, tuple) else each for each in choices]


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
