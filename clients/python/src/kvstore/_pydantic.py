"""Support for Pydantic 2, which is imported only when the application passes a model.

Pydantic's own JSON has times of varying length and decimals as strings, which the server would order incorrectly, and
it replaces NaN and secrets without an error. This module corrects those parts, unless they have a custom serializer.
"""

import math
from collections import deque
from datetime import datetime, time
from decimal import Decimal
from functools import lru_cache
from typing import Any

_SECRET_MASK = "**********"


def is_model(kind: object) -> bool:
    """True for the class of a Pydantic model or Pydantic dataclass."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


@lru_cache(maxsize=1024)
def adapter(kind: Any) -> Any:
    """Returns the `TypeAdapter` of a type."""
    from pydantic import TypeAdapter

    return TypeAdapter(kind)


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


def quote_decimals(document: object, model: object) -> object:
    """Returns `document` with strings for the numbers that became decimals in `model`."""
    return _quote(document, _dump(model, "python"))


def _dump(model: object, mode: str) -> Any:
    kind: Any = type(model)
    return adapter(kind).dump_python(model, mode=mode, by_alias=True, round_trip=True)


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
    if isinstance(original, float) and not math.isfinite(original) and encoded is None:
        return original
    if hasattr(original, "get_secret_value") and encoded == _SECRET_MASK:
        raise ValueError(f"a {type(original).__name__} would be stored as asterisks; give it a field_serializer")
    return encoded


def _default_json(value: object) -> object:
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(value, serialize_unknown=True)


def _quote(part: Any, validated: Any) -> object:
    if isinstance(part, dict) and isinstance(validated, dict):
        by_name = {str(_default_json(key)): item for key, item in validated.items()}
        return {name: _quote(item, by_name.get(name)) for name, item in part.items()}

    if isinstance(part, list) and isinstance(validated, (set, frozenset)):
        return [_quote(item, next(iter(validated), None)) for item in part]
    if isinstance(part, list) and isinstance(validated, (list, tuple, deque)) and len(part) == len(validated):
        return list(map(_quote, part, validated, strict=True))

    return str(part) if isinstance(part, Decimal) and isinstance(validated, Decimal) else part
