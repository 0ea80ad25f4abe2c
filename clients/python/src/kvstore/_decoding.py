"""Decodes JSON into annotated types. It checks each part, and does not coerce: "1" and true are not integers.

Each type is compiled once into a function that converts a parsed part.
"""

import dataclasses
import math
import re
from collections import abc
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache, partial
from types import NoneType
from typing import Any, NoReturn, Union, get_args, get_origin
from uuid import UUID

import msgspec

from kvstore import _json as json
from kvstore import _model_input as model_input
from kvstore import _pydantic as pydantic
from kvstore import _types as types
from kvstore._encoding import encode

type Converter = Callable[[Any], Any]

_JSON_TYPES: dict[type, str] = {
    NoneType: "null",
    bool: "a boolean",
    int: "an integer",
    Decimal: "a decimal number",
    str: "a string",
    list: "an array",
    dict: "an object",
}
#: The types that need no conversion if the parser returns them.
_PARSED = (NoneType, bool, int, str, Decimal)


class MismatchError(Exception):
    """A part of a document does not fit its type. `Entry.decode` adds the key."""

    def __init__(self, pointer: str, problem: str) -> None:
        super().__init__(problem)
        self.pointer = pointer

    def within(self, name: object) -> None:
        """Makes the pointer relative to the parent of the part."""
        self.pointer = json.child_pointer("", name) + self.pointer


def decode(text: str | bytes, kind: object) -> Any:
    """Decodes JSON text. Raises `MismatchError`, or `TypeError` for an unsupported type."""
    return _decoder(kind)(text)


def check_not_projection(text: str, kind: object) -> None:
    """Raises `MismatchError` if `text` is a projection, and `kind` is the type of the whole document."""
    if _is_whole_document(kind) and all(name[:1] in ("", "/") for name in _parse(text)):
        problem = "it is a projection from `fields`, so the type would only have defaults; decode it as a dict"
        raise MismatchError("", problem)


@types.per_type
def _is_whole_document(kind: Any) -> bool:
    """True for a class that has fields, none of which is named by a JSON Pointer."""
    kind = types.resolve(kind)
    origin = types.origin_of(kind)
    if origin is Union:
        return all(option is NoneType or _is_whole_document(option) for option in get_args(kind))

    names: list[object] = []
    if pydantic.is_model(origin):
        names = pydantic.member_names(origin)
    elif types.is_record(kind) or types.is_typed_dict(kind):
        names = list(types.hints(kind))
    return len(names) > 0 and not any(name == "" or re.search(r"(^|['\"])/", str(name)) for name in names)


@types.per_type
def _decoder(kind: Any) -> Callable[[str | bytes], Any]:
    resolved = types.resolve(kind)
    if pydantic.is_model(types.origin_of(resolved)):
        return _model_decoder(resolved)

    convert = _converter(kind)
    return lambda text: convert(_parse(text))


def _parse(text: str | bytes) -> Any:
    try:
        return json.parse_decimals(text)
    except ValueError as error:
        raise MismatchError("", str(error)) from error


def _model_decoder(kind: Any) -> Callable[[str | bytes], Any]:
    from pydantic import ValidationError

    validate = pydantic.adapter(kind).validator.validate_json
    prepare = model_input.preparer(kind)

    def decode_model(text: str | bytes) -> Any:
        try:
            return validate(prepare(text.encode() if isinstance(text, str) else text))
        except ValidationError as error:
            first = error.errors()[0]
            raise MismatchError("".join(json.child_pointer("", name) for name in first["loc"]), first["msg"]) from error
        except ValueError as error:
            raise MismatchError("", str(error)) from error

    return decode_model


@types.per_type
def _converter(kind: Any) -> Converter:
    if types.is_alias(kind):
        # Compiled on first use, because an alias may refer to itself.
        target = cache(lambda: _converter(types.resolve(kind)))
        return lambda part: target()(part)

    kind = types.resolve(kind)
    origin = types.origin_of(kind)
    if kind is Any:
        return _untyped
    if origin in _SCALARS:
        return _scalar(kind, _SCALARS[kind])
    if origin is Union:
        return _union(kind)
    if types.is_choice(kind):
        return partial(_choice, kind)
    if origin in types.MAPPINGS:
        return _mapping(kind)
    if origin in types.ARRAYS or types.is_named_tuple(kind):
        return _array(kind)

    if pydantic.is_model(origin):
        decode_model = _decoder(kind)
        return lambda part: decode_model(json.write(part))
    if types.is_record(kind):
        return _dataclass(kind)
    if types.is_typed_dict(kind):
        return _members(kind, lambda: (types.hints(kind), types.required_keys(kind)))
    return partial(_unsupported, kind)


def _unsupported(kind: Any, _: object) -> NoReturn:
    raise TypeError(f"cannot decode into {kind!r}; use a dataclass, a Pydantic model or a standard type")


def _untyped(part: Any) -> Any:
    if type(part) is dict:
        return {name: _untyped(item) for name, item in part.items()}
    if type(part) is list:
        return list(map(_untyped, part))
    return json.float_or_decimal(str(part)) if type(part) is Decimal else part


def _float(number: int | Decimal) -> float:
    result = float(number)
    if not math.isfinite(result):
        raise OverflowError
    return result


def _integer(number: Decimal) -> int:
    # The range check keeps a number such as 1e999999999 from being expanded.
    if not math.isfinite(number) or number != int(number):
        raise ValueError
    return int(number)


def _decimal(number: int | str) -> Decimal:
    result = Decimal(number)
    if not result.is_finite():
        raise ValueError
    return result


def _uuid(text: str) -> UUID:
    try:
        # Several times as fast as the constructor, which accepts more forms.
        return msgspec.convert(text, UUID)
    except msgspec.ValidationError:
        return UUID(text)


#: For each scalar type, the conversions from the other parsed types that it accepts.
_SCALARS: dict[object, dict[type, Converter]] = {
    NoneType: {},
    bool: {},
    str: {},
    int: {Decimal: _integer},
    float: {int: _float, Decimal: _float},
    Decimal: {int: _decimal, str: _decimal},
    UUID: {str: _uuid},
    datetime: {str: datetime.fromisoformat},
    date: {str: date.fromisoformat},
    time: {str: time.fromisoformat},
}


def _scalar(kind: type, conversions: dict[type, Converter]) -> Converter:
    def convert(part: Any) -> Any:
        if type(part) is kind:
            return part
        try:
            return conversions[type(part)](part)
        except KeyError, ValueError, ArithmeticError:
            raise _unexpected(part, kind) from None

    return convert


def _union(kind: Any) -> Converter:
    options = [(option, _converter(option)) for option in get_args(kind)]
    unconverted = {option for option in (NoneType, bool, int, str) if option in get_args(kind)}
    options = [option for option in options if option[0] is not NoneType]

    def convert(part: Any) -> Any:
        if type(part) in unconverted:
            return part

        ordered = options
        if type(part) is dict and len(options) > 1:
            # Otherwise, a class with a subset of another's fields would match first, and drop the remaining members.
            ordered = sorted(options, key=lambda option: _count_unknown(part, option[0]))

        failures = []
        for _, convert_option in ordered:
            try:
                return convert_option(part)
            except MismatchError as failure:
                failures.append(failure)

        deepest = max(failures, key=lambda failure: failure.pointer.count("/"))
        raise deepest if deepest.pointer or deepest.__cause__ else _unexpected(part, kind)

    return convert


def _count_unknown(part: dict[str, Any], kind: Any) -> int:
    origin = types.origin_of(kind)
    if dataclasses.is_dataclass(origin) or types.is_typed_dict(kind):
        return len(part.keys() - types.hints(kind).keys())
    if hasattr(origin, "model_fields"):
        names = {field.serialization_alias or name for name, field in origin.model_fields.items()}
        return len(part.keys() - names - origin.model_fields.keys())
    return 0


def _choice(kind: Any, part: Any) -> Any:
    """Decodes a literal or an enum."""
    if type(part) in (int, str):
        if isinstance(kind, type):
            # Calling the enum also covers combined flags and `_missing_`.
            with suppress(ValueError, TypeError):
                return kind(part)
        for choice in get_args(kind):
            if type(choice) is type(part) and choice == part:
                return part

    choices = {encode(choice).decode(): choice for choice in get_args(kind) or kind}
    text = encode(part).decode()
    if text not in choices:
        raise MismatchError("", f"expected one of {', '.join(choices)}")
    return choices[text]


def _array(kind: Any) -> Converter:
    origin, kinds = types.origin_of(kind), get_args(kind)
    if origin not in types.ARRAYS:
        return _tuple(kind, lambda: [types.hints(kind).get(name, Any) for name in origin._fields], origin._make)
    if origin is tuple and kinds and kinds[-1] is not Ellipsis:
        return _tuple(kind, lambda: kinds, tuple)

    build, convert_item = types.ARRAYS[origin], _converter(kinds[0] if kinds else Any)

    def convert(part: Any) -> Any:
        if type(part) is not list:
            raise _unexpected(part, kind)

        items: list[Any] = []
        try:
            for item in part:
                items.append(convert_item(item))
        except MismatchError as mismatch:
            mismatch.within(len(items))
            raise
        return items if build is list else build(items)

    return convert


def _tuple(kind: Any, kinds: Callable[[], abc.Iterable[Any]], build: Converter) -> Converter:
    converters = cache(lambda: list(map(_converter, kinds())))

    def convert(part: Any) -> Any:
        if type(part) is not list:
            raise _unexpected(part, kind)
        if len(part) != len(converters()):
            raise MismatchError("", f"expected {len(converters())} elements, found {len(part)}")

        items: list[Any] = []
        try:
            for convert_item, item in zip(converters(), part, strict=True):
                items.append(convert_item(item))
        except MismatchError as mismatch:
            mismatch.within(len(items))
            raise
        return build(items)

    return convert


def _mapping(kind: Any) -> Converter:
    convert_name, convert_item = map(_converter, get_args(kind) or (str, Any))

    def convert_key(name: str) -> Any:
        try:
            return convert_name(name)
        except MismatchError:
            # Member names are strings even if the keys were numbers.
            with suppress(MismatchError):
                return convert_name(_parse(name))
            raise

    def convert(part: Any) -> Any:
        if type(part) is not dict:
            raise _unexpected(part, kind)

        items = {}
        try:
            for name, item in part.items():
                items[convert_key(name)] = convert_item(item)
        except MismatchError as mismatch:
            mismatch.within(name)
            raise
        return items

    return convert


def _dataclass(kind: Any) -> Converter:
    origin = types.origin_of(kind)
    fields = dataclasses.fields(origin)
    required = {field.name for field in fields if field.init and not types.has_default(field)}
    assigned = [field.name for field in fields if not field.init]
    convert_members = _members(
        kind, lambda: ({field.name: types.hints(kind)[field.name] for field in fields}, required)
    )

    def convert(part: Any) -> Any:
        members = convert_members(part)
        later = [(name, members.pop(name)) for name in assigned if name in members] if assigned else ()
        try:
            instance = origin(**members)
        except (ValueError, TypeError, AssertionError) as error:
            raise MismatchError("", f"{origin.__name__} rejected the value: {error}") from error

        for name, value in later:
            object.__setattr__(instance, name, value)
        return instance

    return convert


def _members(kind: Any, describe: Callable[[], tuple[dict[str, Any], abc.Set[str]]]) -> Converter:
    """Converts the members of an object. `describe` returns their types, and the names of those that are required."""

    # Compiled on first use, because a class may refer to itself.
    @cache
    def fields() -> list[tuple[str, object, Converter, bool]]:
        hints, required = describe()
        return [
            (name, hint if hint in _PARSED else None, _converter(hint), name in required)
            for name, hint in hints.items()
        ]

    def convert(part: Any) -> Any:
        if type(part) is not dict:
            raise _unexpected(part, kind)

        members = {}
        try:
            for name, unconverted, convert_member, is_required in fields():
                if name in part:
                    member = part[name]
                    members[name] = member if type(member) is unconverted else convert_member(member)
                elif is_required:
                    raise MismatchError("", "the field is missing and has no default")
        except MismatchError as mismatch:
            mismatch.within(name)
            raise
        return members

    return convert


def _unexpected(part: object, kind: Any) -> MismatchError:
    # The message omits the value, which may be confidential.
    expected = str(kind) if get_origin(kind) else kind.__name__
    return MismatchError("", f"expected {expected}, found {_JSON_TYPES.get(type(part), 'another type')}")
