"""Tests on parts of JSON documents, for filters and transaction conditions."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal

from kvstore import _arguments as arguments
from kvstore.v1.kv_pb2 import FieldTest, MembershipTest

#: A comparison operator. Only two numbers or two strings have an order.
Comparison = Literal["==", "!=", "<", "<=", ">", ">="]

_TESTS = {
    "==": "equal",
    "!=": "not_equal",
    "<": "less",
    "<=": "less_or_equal",
    ">": "greater",
    ">=": "greater_or_equal",
}


def field(pointer: str, op: Comparison, value: object) -> FieldTest:
    """Compares the part at a JSON Pointer, as in `field("/age", ">=", 18)`. A missing part fails every comparison."""
    return field_text(pointer, op, arguments.json_text("value", value))


def field_text(pointer: str, op: Comparison, text: str) -> FieldTest:
    """Like `field`, but takes encoded JSON text."""
    if arguments.text("op", op) not in _TESTS:
        raise ValueError(f"op is {op!r}; use one of {', '.join(_TESTS)}")
    test: dict[str, Any] = {_TESTS[op]: arguments.text("text", text)}
    return FieldTest(pointer=arguments.text("pointer", pointer), **test)


def field_exists(pointer: str, exists: bool = True) -> FieldTest:
    """Tests whether the document has a part at a JSON Pointer."""
    return FieldTest(pointer=arguments.text("pointer", pointer), exists=arguments.flag("exists", exists))


def field_contains(pointer: str, value: object) -> MembershipTest:
    """Tests whether the part at a JSON Pointer is an array with an element that equals `value`."""
    return field_contains_text(pointer, arguments.json_text("value", value))


def field_contains_text(pointer: str, text: str) -> MembershipTest:
    """Like `field_contains`, but takes encoded JSON text."""
    return MembershipTest(pointer=arguments.text("pointer", pointer), contains=arguments.text("text", text))


def field_one_of(pointer: str, values: Iterable[object]) -> MembershipTest:
    """Tests whether the part at a JSON Pointer equals one of `values`."""
    return field_one_of_text(pointer, _array_text(values))


def field_one_of_text(pointer: str, text: str) -> MembershipTest:
    """Like `field_one_of`, but takes an encoded JSON array."""
    return MembershipTest(pointer=arguments.text("pointer", pointer), one_of=arguments.text("text", text))


def field_contains_any(pointer: str, values: Iterable[object]) -> MembershipTest:
    """Like `field_contains`, but the element may equal any of `values`."""
    return field_contains_any_text(pointer, _array_text(values))


def field_contains_any_text(pointer: str, text: str) -> MembershipTest:
    """Like `field_contains_any`, but takes an encoded JSON array."""
    return MembershipTest(pointer=arguments.text("pointer", pointer), contains_any=arguments.text("text", text))


def _array_text(values: Iterable[object]) -> str:
    # A string would be read as its characters, and a mapping as its keys.
    if isinstance(values, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(values, Iterable):
        raise arguments.wrong_type("values", "a list of values", values)
    return arguments.json_text("values", list(values))
