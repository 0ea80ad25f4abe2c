"""Decodes JSON into annotated types. It checks each part, and does not coerce: "1" and true are not integers."""

import dataclasses
import json
import math
import re
from collections import abc
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Annotated, Any, Literal, NewType, TypeVar, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from kvstore import _aliases as aliases
from kvstore import _pydantic as pydantic
from kvstore._encoding import encode

_ARRAYS: dict[object, Any] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    abc.Sequence: list,
    abc.Set: frozenset,
}
_JSON_TYPES: dict[type, str] = {
    NoneType: "null",
    bool: "a boolean",
    int: "an integer",
    Decimal: "a decimal number",
    str: "a string",
    list: "an array",
    dict: "an object",
}
_SCALARS = (NoneType, bool, int, float, str, Decimal, UUID, datetime, date, time)


class MismatchError(Exception):
    """A part of a document does not fit its type. `Entry.decode` adds the key."""

    def __init__(self, pointer: str, problem: str) -> None:
        super().__init__(problem)
        self.pointer = pointer


def decode(text: str, kind: object) -> Any:
    """Decodes JSON text. Raises `MismatchError`, or `TypeError` for an unsupported type."""
    document = json.loads(text, parse_float=Decimal)
    if _is_projection(document) and _is_whole_document(kind):
        problem = "it is a projection from `fields`, so the type would only have defaults; decode it as a dict"
        raise MismatchError("", problem)
    return _convert(document, kind, "")


def _is_projection(document: object) -> bool:
    return isinstance(document, dict) and len(document) > 0 and all(name[:1] in ("", "/") for name in document)


def _is_whole_document(kind: Any) -> bool:
    """True for a class that has fields, none of which is named by a JSON Pointer."""
    origin = get_origin(kind) or kind
    if origin is Annotated:
        return _is_whole_document(get_args(kind)[0])
    if origin is Union:
        return all(option is NoneType or _is_whole_document(option) for option in get_args(kind))

    names: list[object] = []
    if pydantic.is_model(origin):
        names = pydantic.member_names(origin)
    elif isinstance(origin, type) and (dataclasses.is_dataclass(origin) or hasattr(origin, "__required_keys__")):
        names = list(_hints(kind))
    return len(names) > 0 and not any(name == "" or re.search(r"(^|['\"])/", str(name)) for name in names)


def _convert(part: Any, kind: Any, pointer: str) -> Any:
    kind = NoneType if kind is None else kind
    origin = get_origin(kind) or kind
    parameters = get_args(kind)

    if kind in _SCALARS:
        return _scalar(part, kind, pointer)
    if kind in (Any, object) or isinstance(kind, TypeVar):
        return json.loads(encode(part))
    if origin is Annotated:
        return _convert(part, parameters[0], pointer)
    if isinstance(kind, NewType):
        return _convert(part, kind.__supertype__, pointer)
    if type(origin).__name__ == "TypeAliasType":
        return _convert(part, _substitute(origin.__value__, kind), pointer)

    if origin is Union:
        return _union(part, kind, pointer)
    if origin is Literal or (isinstance(origin, type) and issubclass(origin, Enum)):
        return _choice(part, kind, pointer)
    if origin in (dict, abc.Mapping):
        return _mapping(part, kind, pointer)

    if isinstance(origin, type):
        if origin in _ARRAYS or hasattr(origin, "_fields"):
            return _array(part, kind, pointer)
        if pydantic.is_model(origin):
            return _model(part, kind, pointer)
        if dataclasses.is_dataclass(origin):
            return _dataclass(part, kind, pointer)
        if hasattr(origin, "__required_keys__"):
            return _members(part, kind, _hints(kind), _required_keys(kind), pointer)

    raise TypeError(f"cannot decode into {kind!r}; use a dataclass, a Pydantic model or a standard type")


def _scalar(part: Any, kind: Any, pointer: str) -> Any:
    if type(part) is kind:
        return part

    with suppress(ValueError, ArithmeticError):
        if kind is float and type(part) in (int, Decimal) and math.isfinite(part):
            return float(part)
        # The range check keeps a number such as 1e999999999 from being expanded.
        if kind is int and type(part) is Decimal and math.isfinite(part) and part == int(part):
            return int(part)
        if kind is Decimal and type(part) in (int, str) and Decimal(part).is_finite():
            return Decimal(part)
        if kind is UUID and type(part) is str:
            return UUID(part)
        if kind in (datetime, date, time) and type(part) is str:
            return kind.fromisoformat(part)

    raise _unexpected(part, kind, pointer)


def _union(part: Any, kind: Any, pointer: str) -> Any:
    options = get_args(kind)
    if type(part) in (NoneType, bool, int, str) and type(part) in options:
        return part

    # Otherwise, a class with a subset of another's fields would match first, and drop the remaining members.
    if isinstance(part, dict):
        options = tuple(sorted(options, key=lambda option: _unknown_members(part, option)))

    failures = []
    for option in options:
        try:
            return _convert(part, option, pointer)
        except MismatchError as failure:
            failures.append(failure)

    deepest = max(failures, key=lambda failure: failure.pointer.count("/"))
    raise deepest if deepest.pointer != pointer or deepest.__cause__ else _unexpected(part, kind, pointer)


def _unknown_members(part: dict[str, Any], kind: Any) -> int:
    origin = get_origin(kind) or kind
    if dataclasses.is_dataclass(origin) or hasattr(origin, "__required_keys__"):
        return len(part.keys() - _hints(kind).keys())
    if hasattr(origin, "model_fields"):
        names = {field.serialization_alias or name for name, field in origin.model_fields.items()}
        return len(part.keys() - names - origin.model_fields.keys())
    return 0


def _choice(part: Any, kind: Any, pointer: str) -> Any:
    """Decodes a literal or an enum."""
    # Calling the enum also covers combined flags and `_missing_`.
    if isinstance(kind, type) and type(part) in (int, str):
        with suppress(ValueError, TypeError):
            return kind(part)

    choices = {encode(choice): choice for choice in get_args(kind) or kind}
    text = encode(part)
    if text not in choices:
        raise MismatchError(pointer, f"expected one of {', '.join(choices)}")
    return choices[text]


def _array(part: Any, kind: Any, pointer: str) -> Any:
    if not isinstance(part, list):
        raise _unexpected(part, kind, pointer)

    origin = get_origin(kind) or kind
    kinds = get_args(kind)
    if origin not in _ARRAYS:
        kinds = tuple(_hints(kind).get(name, Any) for name in origin._fields)
    elif origin is not tuple or not kinds or kinds[-1] is Ellipsis:
        kinds = (kinds[:1] or (Any,)) * len(part)
    if len(kinds) != len(part):
        raise MismatchError(pointer, f"expected {len(kinds)} elements, found {len(part)}")

    items = [_convert(item, kinds[index], f"{pointer}/{index}") for index, item in enumerate(part)]
    return _ARRAYS[origin](items) if origin in _ARRAYS else origin(*items)


def _mapping(part: Any, kind: Any, pointer: str) -> dict[Any, Any]:
    if not isinstance(part, dict):
        raise _unexpected(part, kind, pointer)

    key_kind, item_kind = get_args(kind) or (str, Any)
    items = {}
    for name, item in part.items():
        child = child_pointer(pointer, name)
        items[_key(name, key_kind, child)] = _convert(item, item_kind, child)
    return items


def _key(name: str, kind: Any, pointer: str) -> Any:
    try:
        return _convert(name, kind, pointer)
    except MismatchError:
        # Member names are strings even if the keys were numbers.
        with suppress(ValueError, MismatchError):
            return decode(name, kind)
        raise


def _dataclass(part: Any, kind: Any, pointer: str) -> Any:
    origin = get_origin(kind) or kind
    fields = dataclasses.fields(origin)
    hints = _hints(kind)
    required = {each.name for each in fields if each.init and not _has_default(each)}
    members = _members(part, kind, {each.name: hints[each.name] for each in fields}, required, pointer)

    assigned = {each.name: members.pop(each.name) for each in fields if not each.init and each.name in members}
    try:
        instance = origin(**members)
    except (ValueError, TypeError, AssertionError) as error:
        raise MismatchError(pointer, f"{origin.__name__} rejected the value: {error}") from error

    for name, value in assigned.items():
        object.__setattr__(instance, name, value)
    return instance


def _has_default(field: dataclasses.Field[Any]) -> bool:
    return field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING


def _members(part: Any, kind: Any, hints: dict[str, Any], required: abc.Set[str], pointer: str) -> dict[str, Any]:
    if not isinstance(part, dict):
        raise _unexpected(part, kind, pointer)
    if missing := required - part.keys():
        raise MismatchError(child_pointer(pointer, min(missing)), "the field is missing and has no default")

    return {
        name: _convert(part[name], hint, child_pointer(pointer, name)) for name, hint in hints.items() if name in part
    }


def _model(part: Any, kind: Any, pointer: str) -> Any:
    from pydantic import ValidationError

    validate = pydantic.adapter(kind).validate_json
    text = encode(aliases.for_validation(part, kind))
    try:
        model = validate(text)
        if not _changes_as_float(part):
            return model

        # Pydantic parses JSON numbers as floats, but keeps every digit of a decimal in a string.
        exact = encode(aliases.for_validation(pydantic.quote_decimals(part, model), kind))
        return model if exact == text else validate(exact)
    except ValidationError as error:
        first = error.errors()[0]
        for name in first["loc"]:
            pointer = child_pointer(pointer, str(name))
        raise MismatchError(pointer, first["msg"]) from error


def _changes_as_float(part: object) -> bool:
    if isinstance(part, (dict, list)):
        return any(map(_changes_as_float, part.values() if isinstance(part, dict) else part))
    return isinstance(part, Decimal) and str(part) != repr(float(part)).removesuffix(".0")


@lru_cache(maxsize=1024)
def _hints(kind: Any) -> dict[str, Any]:
    """Returns the field types of a class, with the arguments of a generic class applied."""
    origin = get_origin(kind) or kind
    try:
        hints = get_type_hints(origin)
    except NameError as error:
        raise TypeError(f"cannot decode into {origin.__name__}: {error}; define it at module level") from error

    for base in getattr(origin, "__orig_bases__", ()):
        if dataclasses.is_dataclass(get_origin(base) or base):
            hints |= {name: hint for name, hint in _hints(base).items() if name not in origin.__annotations__}
    return {name: _substitute(hint, kind) for name, hint in hints.items()}


@lru_cache(maxsize=1024)
def _required_keys(kind: Any) -> frozenset[str]:
    """Returns the required keys of a `TypedDict`, whose own record ignores markers in postponed annotations."""
    origin = get_origin(kind) or kind
    required = set()
    for name, hint in get_type_hints(origin, include_extras=True).items():
        marker = getattr(get_origin(hint), "__name__", "")
        if marker == "Required" or (name in origin.__required_keys__ and marker != "NotRequired"):
            required.add(name)
    return frozenset(required)


def _substitute(hint: Any, generic: Any) -> Any:
    """Replaces the type variables in `hint` with the arguments of `generic`, such as `Page[User]`."""
    bound = dict(zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False))
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    if get_origin(hint) and (variables := getattr(hint, "__parameters__", ())):
        return hint[tuple(bound.get(variable, variable) for variable in variables)]
    return hint


def child_pointer(pointer: str, name: str) -> str:
    """Returns the JSON Pointer of a member."""
    return f"{pointer}/{name.replace('~', '~0').replace('/', '~1')}"


def _unexpected(part: object, kind: Any, pointer: str) -> MismatchError:
    # The message omits the value, which may be confidential.
    expected = str(kind) if get_origin(kind) else kind.__name__
    return MismatchError(pointer, f"expected {expected}, found {_JSON_TYPES.get(type(part), 'another type')}")
