"""Builds the field expressions of indexes and orderings."""

from kvstore import _arguments as arguments


def descending(field: str) -> str:
    """Orders a field of an index or of `sort` from its greatest value to its least.

    field: a JSON Pointer or, in an index, a result of `nocase` or `as_time`.
    """
    return f"-{arguments.text('field', field)}"


def nocase(field: str) -> str:
    """Indexes case-folded strings, for queries with `ignore_case`.

    field: a JSON Pointer or a result of `each`.
    """
    return f"nocase({arguments.text('field', field)})"


def as_time(field: str) -> str:
    """Indexes RFC 3339 strings as instants, for queries with the option `as_time`.

    field: a JSON Pointer or a result of `each`.
    """
    return f"time({arguments.text('field', field)})"


def each(pointer: str) -> str:
    """Indexes each element of the array at a JSON Pointer, for `field_contains`.

    An index can have one such field, which cannot be descending.
    """
    return f"each({arguments.text('pointer', pointer)})"
