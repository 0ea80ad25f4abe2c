"""Encodes a value for a write, and rejects a record that would not read back. See `clients/SPECIFICATION.md`.

Only a record that has validators or constraints, or that departs from its annotations, is decoded for this check.
"""

import dataclasses
from typing import Any

from kvstore import _json as json
from kvstore import _types as types
from kvstore._comparison import first_difference
from kvstore._decoding import MismatchError, decode
from kvstore._encoding import Unverified, encode

_DROPPED = "a read would drop this member; if it belongs to a subclass, name the subclass in the annotation"
_CHANGED = "a read would change this value; check its annotation, its validators and its serializer"


def checked_text(value: object) -> bytes:
    """Returns the JSON text of a value. Raises `TypeError` or `ValueError` rather than lose content."""
    unverified: Unverified = []
    text = encode(value, unverified)
    for record, converted, may_change in unverified:
        _check_reads_back(record, text if record is value else json.write(converted), may_change)
    return text


def _check_reads_back(record: object, text: bytes, may_change: bool) -> None:
    kind = type(record)
    try:
        copy = decode(text, kind)
    except MismatchError as mismatch:
        if types.Trait.WRITE_ONLY in types.traits(kind):
            return
        raise _rejection(kind, mismatch.pointer, f"{mismatch}; correct the value or the annotation") from mismatch
    except Exception:
        # No read can return this class, for example because a field has an unsupported type or a validator needs a context.
        return
    if not may_change:
        return

    # Text is compared instead of objects, because only what is written must survive. That exempts excluded fields.
    again = encode(copy)
    if again != text and (difference := first_difference(json.parse_decimals(text), json.parse_decimals(again))):
        raise _rejection(kind, difference.pointer, _DROPPED if difference.is_missing else _CHANGED)

    if types.Trait.AMBIGUOUS in types.traits(kind):
        _check_classes(kind, record, copy, "")


def _check_classes(kind: type, part: Any, copy: Any, pointer: str) -> None:
    """Rejects a part that would read back as another class, or whose members Pydantic has not written."""
    children: list[tuple[object, Any, Any]] = []
    if isinstance(part, (list, tuple)) and isinstance(copy, (list, tuple)):
        children = [(index, *pair) for index, pair in enumerate(zip(part, copy, strict=False))]
    elif isinstance(part, dict) and isinstance(copy, dict):
        if len(part) > len(copy):
            raise _rejection(kind, pointer, "a member would be dropped; add it to the TypedDict")
        children = [(key, item, copy.get(key)) for key, item in part.items()]
    elif _has_fields(part) and _has_fields(copy):
        if not (isinstance(part, type(copy)) or isinstance(copy, type(part))):
            problem = (
                f"a {type(part).__name__} would become a {type(copy).__name__}; give each a distinct Literal field"
            )
            raise _rejection(kind, pointer, problem)
        names = _field_names(part)
        if dataclasses.is_dataclass(part) and (dropped := [name for name in names if name not in _field_names(copy)]):
            raise _rejection(kind, json.child_pointer(pointer, dropped[0]), _DROPPED)
        children = [(name, getattr(part, name, None), getattr(copy, name, None)) for name in names]

    for name, child, child_copy in children:
        if isinstance(child, (list, tuple, dict)) or _has_fields(child):
            _check_classes(kind, child, child_copy, json.child_pointer(pointer, name))


def _has_fields(part: object) -> bool:
    return hasattr(type(part), "__pydantic_fields__") or hasattr(type(part), "__dataclass_fields__")


def _field_names(record: Any) -> list[str]:
    if dataclasses.is_dataclass(record):
        return [field.name for field in dataclasses.fields(record)]
    return list(type(record).__pydantic_fields__)


def _rejection(kind: type, pointer: str, problem: str) -> ValueError:
    return ValueError(f"the {kind.__name__} would not read back{json.at(pointer)}: {problem}")
