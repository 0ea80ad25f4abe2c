"""Inspects annotations. Results are cached, so that no value pays for the inspection of its type."""

import dataclasses
import inspect
from collections import abc
from collections.abc import Callable, Iterator
from enum import Enum, Flag, auto
from functools import lru_cache, wraps
from types import NoneType
from typing import Annotated, Any, Literal, NewType, TypeVar, Union, get_args, get_origin, get_type_hints

from kvstore import _pydantic as pydantic

#: The annotations of arrays, each with the class that a read creates.
ARRAYS: dict[object, Any] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    abc.Sequence: list,
    abc.Set: frozenset,
}
MAPPINGS = (dict, abc.Mapping)
CACHED_TYPES = 4096


class Trait(Flag):
    """A property of a type, or of any type within it, that makes writes or updates need more work."""

    #: A read may reject or change a value that matches the annotations, for example in a validator.
    VALIDATES = auto()
    #: A read may reject such a value because of a constraint, such as a minimum, which changes no value.
    CONSTRAINS = auto()
    #: The text does not show the class of each part, as in a union, so a read-back must compare the classes.
    AMBIGUOUS = auto()
    #: A read may add members.
    DEFAULTS = auto()
    #: A read may reorder an array, as for a set.
    REORDERS = auto()
    #: A read may respell the name of a member, as for the keys of a `dict[UUID, int]`.
    RESPELLS = auto()
    #: A Pydantic model within the type has aliases.
    ALIASES = auto()
    #: The type may be unable to read what it writes, by design.
    WRITE_ONLY = auto()


def per_type[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Caches a function of an annotation."""
    by_class = lru_cache(maxsize=CACHED_TYPES)(function)
    # Unions are equal in any order, but their order matters to a read, so the text is part of the key.
    by_text = lru_cache(maxsize=CACHED_TYPES)(lambda kind, _: function(kind))

    @wraps(function)
    def cached(kind: Any) -> T:
        if isinstance(kind, type):
            return by_class(kind)
        try:
            hash(kind)
        except TypeError:
            return function(kind)
        result: T = by_text(kind, repr(kind))
        return result

    return cached


def resolve(kind: Any) -> Any:
    """Returns the type behind aliases, `Annotated` and `NewType`. Every form of an unknown type becomes `Any`."""
    origin = origin_of(kind)
    if kind is None:
        return NoneType
    if kind is object or isinstance(kind, TypeVar):
        return Any
    if origin is Annotated:
        return resolve(get_args(kind)[0])
    if isinstance(kind, NewType):
        return resolve(kind.__supertype__)
    if is_alias(kind):
        return resolve(_substitute(origin.__value__, kind))
    return kind


def origin_of(kind: Any) -> Any:
    """Returns a type without its arguments, such as `list` for `list[int]`."""
    return get_origin(kind) or kind


def is_alias(kind: Any) -> bool:
    """True for the result of a `type` statement, which may be recursive."""
    return type(origin_of(kind)).__name__ == "TypeAliasType"


def is_choice(kind: Any) -> bool:
    """True for a literal or an enum."""
    return get_origin(kind) is Literal or (isinstance(kind, type) and issubclass(kind, Enum))


def is_typed_dict(kind: Any) -> bool:
    """True for a `TypedDict`."""
    return hasattr(origin_of(kind), "__required_keys__")


def is_named_tuple(kind: Any) -> bool:
    """True for a `NamedTuple`."""
    origin = origin_of(kind)
    return isinstance(origin, type) and issubclass(origin, tuple) and hasattr(origin, "_fields")


def is_record(kind: Any) -> bool:
    """True for the class of a dataclass or a Pydantic model."""
    origin = origin_of(kind)
    return isinstance(origin, type) and (pydantic.is_model(origin) or dataclasses.is_dataclass(origin))


def has_default(field: dataclasses.Field[Any]) -> bool:
    """True if a dataclass can be created without the field."""
    return field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING


@per_type
def hints(kind: Any) -> dict[str, Any]:
    """Returns the field types of a class, with the arguments of a generic class applied."""
    origin = origin_of(kind)
    try:
        found = get_type_hints(origin)
    except NameError as error:
        raise TypeError(f"cannot decode into {origin.__name__}: {error}; define it at module level") from error

    for base in getattr(origin, "__orig_bases__", ()):
        if dataclasses.is_dataclass(origin_of(base)):
            found |= {name: hint for name, hint in hints(base).items() if name not in origin.__annotations__}
    return {name: _substitute(hint, kind) for name, hint in found.items()}


def written_fields(kind: Any) -> list[tuple[str, str, Any]]:
    """Returns the attribute, member name and type of each field of a record, or nothing if they do not describe its JSON."""
    origin = origin_of(kind)
    if pydantic.is_model(origin):
        return pydantic.plain_fields(origin)
    try:
        return [(field.name, field.name, hints(kind)[field.name]) for field in dataclasses.fields(origin)]
    except TypeError:
        return []


def required_keys(kind: Any) -> frozenset[str]:
    """Returns the required keys of a `TypedDict`, whose own record ignores markers in postponed annotations."""
    origin = origin_of(kind)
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


def is_instance(value: object, kind: Any) -> bool:
    """True if a read as `kind` could return the class of `value`. The parts of the value are not inspected."""
    kind = resolve(kind)
    origin = origin_of(kind)
    if origin is Union:
        return any(is_instance(value, option) for option in get_args(kind))
    if is_record(kind):
        return type(value) is origin
    if origin in ARRAYS:
        return isinstance(value, (list, tuple, set, frozenset))
    if origin is Any or origin is Literal:
        return True
    return isinstance(value, dict if is_typed_dict(kind) else origin)


@per_type
def traits(kind: Any) -> Trait:
    """Returns the traits of a type and of all types within it."""
    found = Trait(0)
    for trait in _traits(kind, []):
        found |= trait
    return found


def _traits(kind: Any, seen: list[Any]) -> Iterator[Trait]:
    if kind in seen:
        return
    seen.append(kind)
    kind = resolve(kind)
    origin, parts = origin_of(kind), list(get_args(kind))

    if pydantic.is_model(origin):
        yield from _model_traits(pydantic.profile(kind))
        return
    if is_record(kind) or is_typed_dict(kind) or is_named_tuple(kind):
        try:
            parts = list(hints(kind).values())
        except TypeError:
            yield Trait.WRITE_ONLY
        yield from _dataclass_traits(origin) if is_record(kind) else [Trait.VALIDATES]
    elif origin is Union:
        if sum(resolve(option) not in (NoneType, bool, int, str) for option in parts) > 1:
            yield Trait.VALIDATES | Trait.AMBIGUOUS
    elif ARRAYS.get(origin) in (set, frozenset):
        yield Trait.REORDERS
    elif origin in MAPPINGS and parts and resolve(parts[0]) not in (str, Any):
        yield Trait.RESPELLS

    for part in () if origin is Literal else parts:
        yield from _traits(part, seen)


def _dataclass_traits(origin: Any) -> Iterator[Trait]:
    fields = dataclasses.fields(origin)
    if any(has_default(field) or not field.init for field in fields):
        yield Trait.DEFAULTS

    # `dataclass` compiles its `__init__` from a string, and keeps one that the class defines.
    is_generated = getattr(getattr(origin.__init__, "__code__", None), "co_filename", "<").startswith("<")
    if hasattr(origin, "__post_init__") or not is_generated:
        yield Trait.VALIDATES
        try:
            inspect.signature(origin).bind(**{field.name: None for field in fields if field.init})
        except TypeError, NameError:
            yield Trait.WRITE_ONLY


def _model_traits(profile: pydantic.Profile) -> Iterator[Trait]:
    if profile.validates:
        yield Trait.VALIDATES
    if profile.has_constraints:
        yield Trait.CONSTRAINS
    if profile.is_ambiguous:
        yield Trait.AMBIGUOUS
    if profile.has_defaults:
        yield Trait.DEFAULTS
    if profile.has_sets:
        yield Trait.REORDERS
    if profile.has_typed_keys:
        yield Trait.RESPELLS
    if profile.has_aliases:
        yield Trait.ALIASES
    if profile.may_be_write_only:
        yield Trait.WRITE_ONLY
