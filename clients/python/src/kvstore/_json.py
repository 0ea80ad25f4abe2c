"""Parses and writes JSON text without changing a number. Parsed documents consist of built-in types and decimals."""

import json
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any

import msgspec

#: Writes valid parts only: it would turn NaN into `null`, so `_encoding` prepares the values of applications.
write = msgspec.json.Encoder(decimal_format="number").encode


def parser(parse_float: Callable[[str], object]) -> Callable[[str | bytes], Any]:
    """Returns a function that parses JSON, and calls `parse_float` for each number with a fraction or an exponent."""
    decode = msgspec.json.Decoder(float_hook=parse_float).decode

    def parse(text: str | bytes) -> Any:
        try:
            try:
                return decode(text)
            except msgspec.DecodeError:
                # Only `json` accepts the escape of a lone surrogate.
                return json.loads(text, parse_float=parse_float)
        except InvalidOperation:
            raise ValueError("the exponent of a number is too large for a Decimal; read the entry's text") from None

    return parse


def float_or_decimal(text: str) -> float | Decimal:
    """Returns a float if writing it would give the same number, and a decimal otherwise."""
    number = float(text)
    # A float keeps 15 digits.
    if len(text) <= 15 and "e" not in text and "E" not in text:
        return number

    shortest = repr(number)
    return number if shortest == text or Decimal(shortest) == Decimal(text) else Decimal(text)


#: Parses a document for an untyped read.
parse = parser(float_or_decimal)
#: Parses a document without floats.
parse_decimals = parser(Decimal)


def child_pointer(pointer: str, name: object) -> str:
    """Returns the JSON Pointer of a member or an element."""
    return f"{pointer}/{str(name).replace('~', '~0').replace('/', '~1')}"


def at(pointer: str) -> str:
    """Returns the words that locate a part in a message."""
    return f" at {pointer}" if pointer else ""
