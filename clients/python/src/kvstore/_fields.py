"""Tests on parts of JSON documents, for filters and transaction conditions."""

from __future__ import annotations

from typing import Any, Literal

from kvstore import _arguments as arguments
from kvstore.v1.kv_pb2 import FieldTest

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
    """Like `field`, but takes encoded JSON text, for example a decimal that a `float` would round."""
    if arguments.text("op", op) not in _TESTS:
        raise ValueError(f"op is {op!r}; use one of {', '.join(_TESTS)}")
    test: dict[str, Any] = {_TESTS[op]: arguments.text("text", text)}
    return FieldTest(pointer=arguments.text("pointer", pointer), **test)


def field_exists(pointer: str, exists: bool = True) -> FieldTest:
    """Tests whether the document has a part at a JSON Pointer."""
    return FieldTest(pointer=arguments.text("pointer", pointer), exists=arguments.flag("exists", exists))
