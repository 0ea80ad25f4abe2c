"""Support for Pydantic 2, which is imported only when the application passes a model.

Pydantic's own JSON has times of varying length and decimals as strings, which an index would order incorrectly, and
it replaces NaN and secrets without an error. This module corrects those parts, unless they have a custom serializer.
"""

import math
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, time
from decimal import Decimal
from functools import lru_cache
from typing import Any

type Schema = dict[str, Any]

_SECRET_MASK = "**********"

#: The core schemas that `_encoding` writes as Pydantic would, and that accept each value of their annotation.
_PLAIN_SCHEMAS = frozenset(
    {"any", "none", "bool", "int", "float", "decimal", "str", "date", "time", "datetime", "uuid", "literal", "enum"}
    | {"list", "tuple", "set", "frozenset", "dict", "default", "nullable", "definitions", "definition-ref"}
    | {"model", "model-fields", "model-field", "dataclass", "dataclass-args", "dataclass-field"}
)
#: The core schemas that affect only reads.
_VALIDATING_SCHEMAS = frozenset({"function-before", "function-after", "function-wrap", "union", "tagged-union"})
#: The entries of a core schema that hold other schemas.
_CHILDREN = frozenset(
    {"schema", "items_schema", "keys_schema", "values_schema", "extras_schema", "json_schema", "lax_schema"}
    | {"fields", "choices", "definitions", "steps", "arguments_schema"}
)
#: The entries that make a read reject some values, and change none.
_CONSTRAINTS = frozenset(
    {"gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places", "min_length", "max_length", "pattern"}
    | {"tz_constraint", "now_op", "version"}
)
#: The entries that do not make a read reject or change a value. Any other may do so if it is set.
_NEUTRAL_ENTRIES = _CHILDREN | frozenset(
    {"type", "ref", "schema_ref", "metadata", "config", "cls", "generic_origin", "model_name", "dataclass_name", "name"}
    | {
        "strict",
        "frozen",
        "slots",
        "init",
        "kw_only",
        "computed_fields",
        "microseconds_precision",
        "variadic_item_index",
    }
    | {"default", "default_factory", "default_factory_takes_data", "expected", "members", "sub_type", "missing"}
    | {"validation_alias", "serialization_alias", "extra_behavior"}
)


def is_model(kind: object) -> bool:
    """True for the class of a Pydantic model or Pydantic dataclass."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


@lru_cache(maxsize=1024)
def adapter(kind: Any) -> Any:
    """Returns the `TypeAdapter` of a type."""
    from pydantic import TypeAdapter

    return TypeAdapter(kind)


@dataclass(frozen=True)
class Profile:
    """What the core schema of a model, with all models within it, does to values."""

    #: Only Pydantic can write the model, for example because it has a serializer.
    needs_dump: bool
    #: A read may reject or change a value that matches the annotations.
    validates: bool
    has_constraints: bool
    #: A serializer or an excluded field may be meant to write what the model cannot read.
    may_be_write_only: bool
    has_aliases: bool
    #: A field is written under a name that Pydantic does not read first.
    has_one_way_aliases: bool
    has_decimals: bool
    has_defaults: bool
    has_sets: bool
    #: A union has no discriminator, or Pydantic dumps a part as its annotation, whatever members it has.
    is_ambiguous: bool
    #: A dict has keys other than strings.
    has_typed_keys: bool


@lru_cache(maxsize=1024)
def profile(kind: Any) -> Profile:
    """Inspects a model."""
    schemas = list(_schemas(adapter(kind).core_schema))
    names = {schema["type"] for schema in schemas}
    entries = {name for schema in schemas for name, value in schema.items() if value is not None and value is not False}
    settings = [setting for schema in schemas for setting in schema.get("config", {}).items()]

    needs_dump = (
        not names <= _PLAIN_SCHEMAS | _VALIDATING_SCHEMAS
        or not entries.isdisjoint({"serialization", "serialization_exclude_if", "root_model", "init_only"})
        or any(
            name.startswith("ser_json") or (name, value) == ("extra_fields_behavior", "allow")
            for name, value in settings
        )
    )
    has_one_way_aliases = any(each.get("validation_alias") != each.get("serialization_alias") for each in schemas) or (
        ("validate_by_alias", False) in settings
    )
    validates = (
        needs_dump
        or has_one_way_aliases
        or not (names <= _PLAIN_SCHEMAS and entries <= _NEUTRAL_ENTRIES | _CONSTRAINTS)
        or any(name.startswith("str_") and value for name, value in settings)
    )
    return Profile(
        needs_dump=needs_dump,
        validates=validates,
        has_constraints=not entries.isdisjoint(_CONSTRAINTS),
        may_be_write_only=any(map(_may_be_write_only, schemas)),
        has_aliases=not entries.isdisjoint({"validation_alias", "serialization_alias"}),
        has_one_way_aliases=has_one_way_aliases,
        has_decimals="decimal" in names,
        has_defaults=validates or "default" in names,
        has_sets=not names.isdisjoint({"set", "frozenset"}),
        is_ambiguous=not names.isdisjoint({"union", "dataclass", "typed-dict"}),
        has_typed_keys=any(
            each["keys_schema"]["type"] not in ("str", "any") for each in schemas if "keys_schema" in each
        ),
    )


def _schemas(part: object) -> Iterator[Schema]:
    """Yields a core schema and all schemas within it."""
    if isinstance(part, dict):
        is_schema = isinstance(part.get("type"), str)
        if is_schema:
            yield part
            yield from _schemas(replaced_schema(part))
        part = [child for name, child in part.items() if name in _CHILDREN or not is_schema]
    if isinstance(part, (list, tuple)):
        for child in part:
            yield from _schemas(child)


def replaced_schema(schema: Schema) -> Schema | None:
    """Returns the schema of the annotation whose validation a `PlainValidator` replaces."""
    return schema.get("serialization", {}).get("schema") if schema["type"] == "function-plain" else None


def _may_be_write_only(schema: Schema) -> bool:
    if schema.get("serialization_exclude") or schema.get("init_only"):
        return bool(schema["schema"]["type"] != "default")

    serializer = schema.get("serialization", {}).get("function")
    return serializer is not None and not (getattr(serializer, "__module__", None) or "").startswith("pydantic.")


def plain_fields(kind: Any) -> list[tuple[str, str, Any]]:
    """Returns the attribute, the member name and the annotation of each written field, or nothing if `dump` is needed."""
    if profile(kind).needs_dump or not hasattr(kind, "__pydantic_fields__"):
        return []

    fields = kind.__pydantic_fields__.items()
    return [(name, field.serialization_alias or name, field.annotation) for name, field in fields if not field.exclude]


def member_names(kind: Any) -> list[object]:
    """Returns the name or the alias of each field, or nothing if the model accepts any member."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    if config.get("extra") == "allow" or getattr(kind, "__pydantic_root_model__", False):
        return []

    fields = getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})
    return [field.validation_alias or name for name, field in fields.items()]


def dump(model: object) -> object:
    """Returns the content of a model, for `_encoding`."""
    return _restore(_dump(model, "json"), _dump(model, "python"))


def _dump(model: object, mode: str) -> Any:
    kind: Any = type(model)
    # The write's own check replaces the warnings, and sees a subclass's members only if they are dumped.
    return adapter(kind).dump_python(
        model, mode=mode, by_alias=True, round_trip=True, polymorphic_serialization=True, warnings=False
    )


def _restore(encoded: Any, original: Any) -> object:
    """Replaces the parts of Pydantic's JSON that this client encodes differently with their original values."""
    if isinstance(original, dict) and isinstance(encoded, dict):
        if len(original) == len(encoded) and not all(isinstance(key, str) for key in original):
            original = dict(zip(encoded, original.values(), strict=True))
        elif len(original) > len(encoded) and set(map(str, original)) == set(encoded):
            raise ValueError("two keys of a dict have the same JSON name; use keys of one type")
        return {name: _restore(item, original.get(name)) for name, item in encoded.items()}

    if isinstance(original, (list, tuple, deque)) and isinstance(encoded, list) and len(original) == len(encoded):
        return list(map(_restore, encoded, original, strict=True))
    if isinstance(original, (set, frozenset)) and isinstance(encoded, list):
        # The two dumps of a set can differ in order.
        originals = {str(_default_json(item)): item for item in original}
        return [_restore(item, originals.get(str(item))) for item in sorted(encoded, key=str)]

    if isinstance(original, (datetime, time, Decimal)) and encoded == _default_json(original):
        return original
    if type(original) is int and type(encoded) is float and abs(original) > 2**53:
        return original
    if isinstance(original, float) and not math.isfinite(original) and encoded is None:
        return original
    if hasattr(original, "get_secret_value") and encoded == _SECRET_MASK:
        raise ValueError(f"a {type(original).__name__} would be stored as asterisks; give it a field_serializer")
    return encoded


def _default_json(value: object) -> object:
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(value, serialize_unknown=True)
