"""Strict reads, which fail instead of dropping a member or changing a value. See `clients/SPECIFICATION.md`."""

from typing import Any

from kvstore import _decoding as decoding
from kvstore._comparison import MISSING, first_difference, is_same
from kvstore._decoding import MismatchError
from kvstore._encoding import encode
from kvstore._json import parse_decimals


def decode(text: str, kind: object) -> Any:
    """Like `_decoding.decode`, but raises `MismatchError` unless the result holds all of the document, and only that."""
    value = decoding.decode(text, kind)
    written = _written(value)
    if written == text.encode():
        return value

    if difference := first_difference(parse_decimals(text), parse_decimals(written), _is_kept):
        if difference.is_missing:
            raise MismatchError(
                difference.pointer, "the type would drop this member; correct its name, or add the field"
            )
        raise MismatchError(
            difference.pointer, "the type would change this value; correct the value, or use an exact type"
        )

    # Only a default can make two reads differ.
    if _written(decoding.decode(text, kind)) != written:
        raise MismatchError("", "a field is missing, and its default differs on each read; store the field")
    return value


def _written(value: object) -> bytes:
    try:
        return encode(value)
    except ValueError as error:
        raise MismatchError("", f"the result could not be written again: {error}") from error


def _is_kept(stored: object, written: object) -> bool:
    if written is MISSING:
        return stored in (None, [], {})
    # A type may respell a string, such as a time.
    return (isinstance(stored, str) and isinstance(written, str)) or is_same(stored, written)
