"""Finds the collections of a record that an update has not changed, without decoding them.

Decoding and encoding the stored document would double the cost of an update. A collection is certainly unchanged if
its stored text, without the members that the type does not know, is the new text. msgspec removes those members
through a skeleton of the type: nested structs with the same member names, whose other parts stay JSON text.
"""

from collections.abc import Callable
from contextlib import suppress
from types import NoneType
from typing import Any, Union, get_args

import msgspec
from msgspec import Raw

from kvstore import _json as json
from kvstore import _types as types


def unchanged_collections(kind: Any, stored: dict[str, bytes], new: dict[str, bytes]) -> list[str]:
    """Returns the names of such members. `kind` must be a record that has no validators."""
    names = []
    for name, parse_known in _collection_parsers(kind).items():
        with suppress(KeyError, ValueError):
            if new[name][:1] in b"[{" and (
                stored[name] == new[name] or json.write(parse_known(stored[name])) == new[name]
            ):
                names.append(name)
    return names


@types.per_type
def _collection_parsers(kind: Any) -> dict[str, Callable[[bytes], object]]:
    """Has a parser for each member whose annotation also allows an empty collection."""
    return {
        member: msgspec.json.Decoder(_skeleton(hint, (kind,))).decode
        for _, member, hint in types.written_fields(kind)
        if _item_kind(_without_none(hint)) is not None
    }


def _without_none(kind: Any) -> Any:
    kind = types.resolve(kind)
    options = [option for option in get_args(kind) if option is not NoneType]
    return types.resolve(options[0]) if types.origin_of(kind) is Union and len(options) == 1 else kind


def _item_kind(kind: Any) -> Any:
    """Returns the type of the elements or values of a collection of any size, or `None` for another type."""
    origin, arguments = types.origin_of(kind), get_args(kind)
    if origin in types.MAPPINGS:
        return arguments[1] if arguments else Any
    if origin in types.ARRAYS and (origin is not tuple or arguments[1:] == (...,)):
        return arguments[0] if arguments else Any
    return None


def _skeleton(kind: Any, enclosing: tuple[Any, ...]) -> Any:
    kind = _without_none(kind)
    if kind in enclosing:
        return Raw
    enclosing = (*enclosing, kind)

    if (item_kind := _item_kind(kind)) is not None:
        item = _skeleton(item_kind, enclosing)
        container: Any = dict if types.origin_of(kind) in types.MAPPINGS else list
        return Raw if item is Raw else (container[str, item] if container is dict else container[item]) | None

    if types.is_record(kind) and (fields := types.written_fields(kind)):
        parts = [(f"field{index}", _skeleton(hint, enclosing)) for index, (_, _, hint) in enumerate(fields)]
        # A struct rejects some member names, such as one with a quote.
        with suppress(ValueError):
            names = {f"field{index}": member for index, (_, member, _) in enumerate(fields)}
            return msgspec.defstruct("Skeleton", parts, rename=names, gc=False) | None
    return Raw
