"""Encodes values as JSON: everything that `json` accepts, and the types that `_decoding` reads.

Times and decimals are written so that the server's filters and indexes order them correctly.
"""

import dataclasses
import json
import re
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from uuid import UUID

from kvstore import _pydantic as pydantic

_plain = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode
#: A member name that `json` may have converted from another type, and that may therefore occur twice.
_CONVERTED_NAME = re.compile(r'"(?:[-0-9][-+.e0-9]*|true|false|null)":')


class EncodedValue:
    """JSON text that is written as it is."""

    def __init__(self, text: str) -> None:
        self.text = text


def encode(value: object) -> str:
    """Returns compact JSON text. Raises `TypeError` or `ValueError` rather than lose content."""
    try:
        text = _plain(value)
    except TypeError:
        pass
    else:
        if _CONVERTED_NAME.search(text):
            json.loads(text, object_pairs_hook=_unique)
        return text

    # The `default` hook of `json` can write neither an exact number nor a member name.
    try:
        return _typed(value)
    except RecursionError:
        raise ValueError("it contains itself, or is nested too deeply") from None


def _typed(value: object) -> str:
    if value is None or isinstance(value, (str, int, float)):
        return _plain(value)

    if isinstance(value, EncodedValue):
        return value.text
    if isinstance(value, dict):
        members = _unique([(_name(key), item) for key, item in value.items()])
        return "{" + ",".join(f"{_plain(name)}:{_typed(item)}" for name, item in members.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ",".join(map(_typed, value)) + "]"
    if isinstance(value, (set, frozenset)):
        # Sorted, so that equal sets have the same text in every process.
        return "[" + ",".join(sorted(map(_typed, value))) + "]"

    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"{value!r} is not a JSON number")
        return str(value)

    return _typed(_simplify(value))


def _simplify(value: object) -> object:
    """Converts one level of a typed value."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, UUID):
        return str(value)

    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"the datetime {value} has no time zone; set its tzinfo, as in datetime.now(timezone.utc)")
        return value.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, time):
        if value.tzinfo is not None:
            raise ValueError(f"the time {value} has a time zone but no date; use a datetime, or remove its tzinfo")
        return value.isoformat(timespec="microseconds")

    if pydantic.is_model(type(value)):
        return pydantic.dump(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        # Storing an entry in place of its value is a common mistake.
        if type(value).__module__.startswith("kvstore._"):
            raise TypeError(f"{type(value).__name__} is the result of a call; pass its content, such as entry.json()")

        members = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if not members and getattr(value, "__dict__", None):
            raise TypeError(f"the dataclass {type(value).__name__} has attributes but no fields; annotate them")
        return members

    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def _name(key: object) -> str:
    if isinstance(key, str):
        return key

    text = _typed(key)
    if text[0] in "[{":
        raise TypeError(f"a {type(key).__name__} cannot be the key of a JSON object")
    return str(json.loads(text)) if text[0] == '"' else text


def _unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members: dict[str, object] = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f"two keys of a dict both become {_plain(name)}; use keys of one type")
        members[name] = value
    return members
