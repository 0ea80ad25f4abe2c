"""Encodes values as JSON: everything that `json` accepts, and the types that `_decoding` reads.

A value is first converted to parts that `_json.write` stores exactly. A record (a dataclass or a Pydantic model) has a
converter that is compiled once from its annotations, and that also verifies the class of each part. Any other value, and
a record that departs from its annotations, is converted by the classes that it has.
"""

import dataclasses
import math
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType
from typing import Any, Literal, NamedTuple, NoReturn, Union, get_args
from uuid import UUID

from msgspec import Raw

from kvstore import _json as json
from kvstore import _pydantic as pydantic
from kvstore import _types as types

type Converter = Callable[[Any], Any]
#: The outermost records of a value that might not read back.
type Unverified = list[UnverifiedRecord]

#: The classes that need no conversion.
_WRITABLE = frozenset({NoneType, bool, int, str, UUID, date})


class UnverifiedRecord(NamedTuple):
    """A record that a read might reject."""

    record: object
    converted: object
    #: True if a read might also change the record.
    may_change: bool


class _UnexpectedClassError(Exception):
    """A part of a record does not have the class that its annotation names."""


def encode(value: object, unverified: Unverified | None = None) -> bytes:
    """Returns compact JSON text. Raises `TypeError` or `ValueError` for content that JSON cannot hold."""
    try:
        return json.write(_convert(value, unverified))
    except RecursionError:
        raise ValueError("it contains itself, or is nested too deeply") from None


def _convert(value: Any, unverified: Unverified | None = None) -> Any:
    kind = type(value)
    if kind in _WRITABLE:
        return value
    if kind in _SCALARS:
        return _SCALARS[kind](value)

    if isinstance(value, (dict, frozendict)):
        members = value if all(type(key) is str for key in value) else _with_names(value)
        return {name: item if type(item) in _WRITABLE else _convert(item, unverified) for name, item in members.items()}
    if isinstance(value, (list, tuple)):
        return [item if type(item) in _WRITABLE else _convert(item, unverified) for item in value]
    if isinstance(value, (set, frozenset)):
        return _sorted([_convert(item, unverified) for item in value])
    if isinstance(value, Enum):
        return _convert(value.value)
    if (convert := _class_converter(kind)) is not None:
        return convert(value, unverified)
    raise TypeError(f"Object of type {kind.__name__} is not JSON serializable")


@types.per_type
def _class_converter(kind: Any) -> Callable[[Any, Unverified | None], Any] | None:
    """Returns the converter of a record, or of a subclass of a scalar type."""
    for base, convert_scalar in _SCALARS.items():
        if issubclass(kind, base):
            return lambda value, _: convert_scalar(value)
    if not types.is_record(kind):
        return None
    # Storing an entry in place of its value is a common mistake.
    if kind.__module__.startswith("kvstore._"):
        raise TypeError(f"{kind.__name__} is the result of a call; pass its content, such as entry.json()")

    convert_annotated = _annotated(kind)
    validates = types.Trait.VALIDATES in types.traits(kind)
    constrains = types.Trait.CONSTRAINS in types.traits(kind)

    def convert(value: Any, unverified: Unverified | None) -> Any:
        try:
            converted, may_change = convert_annotated(value), validates
        except _UnexpectedClassError:
            converted, may_change = _convert(_content(value)), True

        if unverified is not None and (may_change or constrains):
            unverified.append(UnverifiedRecord(value, converted, may_change))
        return converted

    return convert


def _content(record: Any) -> object:
    """Returns the members of a record, whatever their classes."""
    if pydantic.is_model(type(record)):
        return pydantic.dump(record)

    members = {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}
    if not members and getattr(record, "__dict__", None):
        raise TypeError(f"the dataclass {type(record).__name__} has attributes but no fields; annotate them")
    return members


def _float(value: float) -> object:
    if type(value) is float and 1e-4 <= abs(value) < 1e16:
        return value
    if not math.isfinite(value):
        raise ValueError(f"Out of range float values are not JSON compliant: {value!r}")
    # Exponents are spelled as `json` does, because `has_value` compares text.
    return Raw(float.__repr__(value))


def _decimal(value: Decimal) -> object:
    if not value.is_finite():
        raise ValueError(f"{value!r} is not a JSON number")
    return Raw(str(value))


def _datetime(value: datetime) -> object:
    """Converts to UTC with six fractional digits, so that an index orders the text like the instants."""
    offset = value.utcoffset()
    if offset is None:
        raise ValueError(f"the datetime {value} has no time zone; set its tzinfo, as in datetime.now(timezone.utc)")
    if offset:
        value = value.astimezone(UTC)

    if type(value) is not datetime:
        return value.isoformat(timespec="microseconds").replace("+00:00", "Z")
    # `write` omits a fraction of zero.
    return value if value.microsecond else Raw(json.write(value)[:-2] + b'.000000Z"')


def _time(value: time) -> str:
    if value.tzinfo is not None:
        raise ValueError(f"the time {value} has a time zone but no date; use a datetime, or remove its tzinfo")
    return value.isoformat(timespec="microseconds")


#: Converts each scalar type and its subclasses. `datetime` precedes its base class `date`.
_SCALARS: dict[type, Converter] = {
    float: _float,
    Decimal: _decimal,
    datetime: _datetime,
    time: _time,
    date: date.isoformat,
    UUID: str,
    str: str.__str__,
    int: int.__int__,
}


def _sorted(items: list[Any]) -> list[Raw]:
    """Orders the elements of a set, so that equal sets have the same text in every process."""
    return list(map(Raw, sorted(map(json.write, items))))


def _with_names(mapping: Mapping[Any, Any]) -> dict[str, Any]:
    """Replaces the keys with their member names."""
    members = {}
    for key, item in mapping.items():
        text = json.write(_convert(key)).decode()
        if text[0] in "[{":
            raise TypeError(f"a {type(key).__name__} cannot be the key of a JSON object")

        name = json.parse(text) if text[0] == '"' else text
        if name in members:
            raise ValueError(f'two keys of a dict both become "{name}"; use keys of one type')
        members[name] = item
    return members


def _unexpected(_: object) -> NoReturn:
    raise _UnexpectedClassError


@types.per_type
def _annotated(kind: Any) -> Converter:
    """Returns a converter that accepts only what a read as `kind` returns."""
    if types.is_alias(kind):
        # Compiled on first use, because an alias may refer to itself.
        target = cache(lambda: _annotated(types.resolve(kind)))
        return lambda value: target()(value)

    kind = types.resolve(kind)
    origin, arguments = types.origin_of(kind), get_args(kind)
    if kind is Any:
        return _untyped
    if kind is float:
        return lambda value: _float(value) if type(value) is float else _integer_as_float(value)
    if origin is Literal:
        choices = [(type(choice), choice) for choice in arguments]
        return lambda value: _convert(value) if (type(value), value) in choices else _unexpected(value)
    if origin is Union:
        return _union(arguments)
    if origin in types.MAPPINGS:
        return _mapping(*(arguments or (str, Any)))
    if origin in types.ARRAYS:
        return _array(origin, arguments)
    if types.is_record(kind):
        return _record(kind)

    if origin in _WRITABLE or origin in _SCALARS or types.is_choice(kind):
        convert = _convert if origin in _WRITABLE else _SCALARS.get(kind, _convert)
        return lambda value: convert(value) if type(value) is kind else _unexpected(value)
    return _unexpected


def _untyped(value: object) -> Any:
    try:
        return _convert(value)
    except TypeError:
        # Pydantic can serialize more classes.
        raise _UnexpectedClassError from None


def _integer_as_float(value: object) -> object:
    return value if type(value) is int and abs(value) <= 2**53 else _unexpected(value)


def _union(options: tuple[Any, ...]) -> Converter:
    writable = {option for option in _WRITABLE if option in options}
    converters = [_annotated(option) for option in options if option not in list(writable)]

    def convert(value: object) -> Any:
        if type(value) in writable:
            return value
        for convert_option in converters:
            try:
                return convert_option(value)
            except _UnexpectedClassError:
                continue
        raise _UnexpectedClassError

    return convert


def _mapping(key_kind: Any, item_kind: Any) -> Converter:
    verify_key, convert_item = _annotated(key_kind), _annotated(item_kind)

    def convert(value: Any) -> Any:
        if not isinstance(value, (dict, frozendict)):
            raise _UnexpectedClassError
        if key_kind is not str or not all(type(key) is str for key in value):
            for key in value:
                verify_key(key)
            value = _with_names(value)
        return {name: convert_item(item) for name, item in value.items()}

    return convert


def _array(origin: Any, kinds: tuple[Any, ...]) -> Converter:
    if origin is tuple and kinds and kinds[-1] is not Ellipsis:
        converters = list(map(_annotated, kinds))

        def convert_tuple(value: Any) -> Any:
            if type(value) is not tuple or len(value) != len(converters):
                raise _UnexpectedClassError
            return [convert(item) for convert, item in zip(converters, value, strict=True)]

        return convert_tuple

    convert = _annotated(kinds[0] if kinds else Any)
    if types.ARRAYS[origin] in (set, frozenset):
        return lambda value: (
            _sorted(list(map(convert, value))) if type(value) in (set, frozenset) else _unexpected(value)
        )
    return lambda value: [convert(item) for item in value] if type(value) in (list, tuple) else _unexpected(value)


def _record(kind: Any) -> Converter:
    origin = types.origin_of(kind)
    # Compiled on first use, because a class may refer to itself.
    compiled: Converter | None = None

    def convert(value: Any) -> Any:
        nonlocal compiled
        if type(value) is not origin:
            raise _UnexpectedClassError
        if compiled is None:
            compiled = _compile_record(kind)
        try:
            return compiled(value)
        except KeyError:
            # `model_construct` can leave a field without a value.
            raise _UnexpectedClassError from None

    return convert


def _compile_record(kind: Any) -> Converter:
    """Generates one expression for all members, which is three times as fast as a loop over the fields."""
    origin = types.origin_of(kind)
    fields = types.written_fields(kind)
    if not fields:
        return _unexpected

    # A model's `__getattr__` slows down the access to its attributes.
    has_dict = not dataclasses.is_dataclass(origin)
    names: dict[str, Any] = {}
    members = []
    for index, (attribute, member, hint) in enumerate(fields):
        names |= {f"kind{index}": hint, f"convert{index}": _annotated(hint)}
        part = f"fields[{attribute!r}]" if has_dict else f"fields.{attribute}"
        if isinstance(hint, type) and (hint in _WRITABLE or hint in _SCALARS):
            names[f"scalar{index}"] = _SCALARS.get(hint)
            expected = "part" if hint in _WRITABLE else f"scalar{index}(part)"
            members.append(f"{member!r}: {expected} if type(part := {part}) is kind{index} else convert{index}(part)")
        else:
            members.append(f"{member!r}: convert{index}({part})")

    source = f"def convert(value):\n fields = value{'.__dict__' if has_dict else ''}\n return {{{', '.join(members)}}}"
    exec(source, names)
    converter: Converter = names["convert"]
    return converter
