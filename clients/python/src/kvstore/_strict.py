"""Strict reads and writes, which fail instead of changing a value. See `clients/SPECIFICATION.md`."""

import json
from decimal import Decimal
from typing import Any

from kvstore import _decoding as decoding
from kvstore._decoding import MismatchError
from kvstore._encoding import EncodedValue, encode


def strict(value: object, kind: object = None) -> object:
    """Returns `value` for use in any write, or raises `ValueError` unless it would read back equal.

    kind: the type as which the value will be read. The default is the value's own class.
    """
    kind = type(value) if kind is None else kind
    text = encode(value)
    try:
        copy = decode(text, kind)
    except MismatchError as mismatch:
        raise ValueError(f"the value would not read back{_at(mismatch.pointer)}: {mismatch}") from mismatch

    if copy != value:
        raise ValueError(
            "the value would read back changed; check for excluded fields, instances of subclasses, one-way serializers"
            " and validators that change a value again"
        )
    return EncodedValue(text)


def decode(text: str, kind: object) -> Any:
    """Like `_decoding.decode`, but raises `MismatchError` unless the result holds all of the document, and only that."""
    value = decoding.decode(text, kind)
    written = _written(value)
    _check_kept(json.loads(text, parse_float=Decimal), written, "")

    # Only a default can make two reads differ.
    again = _written(decoding.decode(text, kind))
    if again != written:
        raise MismatchError("", "a field is missing, and its default differs on each read; store the field")
    return value


def _written(value: object) -> object:
    try:
        return json.loads(encode(value), parse_float=Decimal)
    except ValueError as error:
        raise MismatchError("", f"the result could not be written again: {error}") from error


def _check_kept(stored: Any, written: Any, pointer: str) -> None:
    """Raises if writing the decoded value would drop a member, or change a number or a JSON type."""
    if isinstance(stored, dict) and isinstance(written, dict):
        for name, member in stored.items():
            child = decoding.child_pointer(pointer, name)
            if name in written:
                _check_kept(member, written[name], child)
            elif member not in (None, [], {}):
                raise MismatchError(child, "the type would drop this member; correct its name, or add the field")
    elif isinstance(stored, list) and isinstance(written, list) and len(stored) == len(written):
        try:
            _check_elements(stored, written, pointer)
        except MismatchError:
            # A set has its own order.
            if sorted(map(encode, stored)) != sorted(map(encode, written)):
                raise
    elif not (isinstance(stored, str) and isinstance(written, str)) and not _is_same_scalar(stored, written):
        raise MismatchError(pointer, "the type would change this value; correct the value, or use an exact type")


def _check_elements(stored: list[Any], written: list[Any], pointer: str) -> None:
    for index, pair in enumerate(zip(stored, written, strict=True)):
        _check_kept(*pair, f"{pointer}/{index}")


def _is_same_scalar(stored: object, written: object) -> bool:
    return stored == written and isinstance(stored, bool) == isinstance(written, bool)


def _at(pointer: str) -> str:
    return f" at {pointer}" if pointer else ""
