"""Compares a parsed document with the result of passing it through a type. Documents have decimals, and no floats."""

from collections import defaultdict, deque
from collections.abc import Callable, Container, Hashable, Iterable
from decimal import Decimal
from typing import Any, NamedTuple

from kvstore._json import child_pointer

#: Stands for a part that the second document lacks.
MISSING = object()


class Difference(NamedTuple):
    """A part of the first document that the second does not keep."""

    pointer: str
    is_missing: bool


def is_number(part: object) -> bool:
    """True for a JSON number."""
    return type(part) in (int, Decimal)


def is_same(before: object, after: object) -> bool:
    """Compares two scalars. Unlike in Python, `true` is not 1."""
    return before == after and isinstance(before, bool) == isinstance(after, bool)


def first_difference(
    before: Any, after: Any, is_kept: Callable[[Any, Any], bool] = is_same, pointer: str = ""
) -> Difference | None:
    """Finds a part of `before` for which `is_kept` is false. Added members and the order of elements do not count."""
    if type(before) is dict and type(after) is dict:
        return _first_of(((name, part, after.get(name, MISSING)) for name, part in before.items()), is_kept, pointer)
    if type(before) is not list or type(after) is not list:
        return None if is_kept(before, after) else Difference(pointer, after is MISSING)

    def compare(partners: dict[int, int]) -> Difference | None:
        parts = (
            (index, part, after[partners[index]] if index in partners else MISSING) for index, part in enumerate(before)
        )
        return _first_of(parts, is_kept, pointer)

    by_position = {index: index for index in range(min(len(before), len(after)))}
    if (difference := compare(by_position)) is None:
        return None
    # A set has its own order.
    by_content = pair_elements(before, after)
    return difference if by_content == by_position else compare(by_content)


def _first_of(
    parts: Iterable[tuple[object, Any, Any]], is_kept: Callable[[Any, Any], bool], pointer: str
) -> Difference | None:
    for name, before, after in parts:
        if difference := first_difference(before, after, is_kept):
            return Difference(child_pointer(pointer, name) + difference.pointer, difference.is_missing)
    return None


def fingerprint(part: Any, ignored: Container[str] = ()) -> Hashable:
    """Returns a value that is equal for equal JSON, apart from the `ignored` members at any depth."""
    if type(part) is dict:
        return frozenset((name, fingerprint(item, ignored)) for name, item in part.items() if name not in ignored)
    if type(part) is list:
        return tuple(fingerprint(item, ignored) for item in part)
    return (bool, part) if type(part) is bool else part


def match(first: Iterable[tuple[int, Hashable]], second: Iterable[tuple[int, Hashable]]) -> dict[int, int]:
    """Maps indexes of `first` to indexes of `second` that have the same key, in order and in linear time."""
    unmatched: defaultdict[Hashable, deque[int]] = defaultdict(deque)
    for index, key in second:
        unmatched[key].append(index)
    return {index: unmatched[key].popleft() for index, key in first if unmatched.get(key)}


def pair_elements(before: list[Any], after: list[Any]) -> dict[int, int]:
    """Finds the element that each element of `before` has become, although the type may have reordered the array."""
    objects = [part for part in before + after if type(part) is dict]
    common = [name for name in objects[0] if all(name in part for part in objects)] if objects else []

    def outline(part: Any) -> Hashable:
        """Keeps what a type does not usually change."""
        if type(part) is dict:
            return tuple(None if type(part[name]) in (dict, list) else outline(part[name]) for name in common)
        if type(part) is list:
            return len(part), list
        return float(Decimal(part)) if is_number(part) else fingerprint(part)

    partners = match(enumerate(map(outline, before)), enumerate(map(outline, after)))
    taken = set(partners.values())
    others = (index for index in range(len(after)) if index not in taken)
    return partners | dict(zip([index for index in range(len(before)) if index not in partners], others, strict=False))
