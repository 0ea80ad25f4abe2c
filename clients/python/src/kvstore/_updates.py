"""The three-way merge with which an update keeps what the application's type does not know.

`stored` is the document that was read, `base` is that document after passing through the type, and `new` is the
application's value. The differences from `base` to `new` are applied to `stored`; see `clients/SPECIFICATION.md`.

The merge works on JSON text, and splits only the objects and arrays that have changed.
"""

from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from typing import Any, Union, get_args
from uuid import UUID

import msgspec
from msgspec import Raw

from kvstore import _json as json
from kvstore import _model_input as model_input
from kvstore import _pydantic as pydantic
from kvstore import _types as types
from kvstore._comparison import MISSING, Difference, fingerprint, first_difference, is_number, match, pair_elements
from kvstore._decoding import MismatchError, decode
from kvstore._encoding import encode
from kvstore._types import Trait
from kvstore._unchanged import unchanged_collections

_split_object = msgspec.json.Decoder(dict[str, Raw]).decode
_split_array = msgspec.json.Decoder(list[Raw]).decode
#: Parses only to inspect member names.
_parse_names = json.parser(bool)

#: The traits with which a merged document might read back as another value.
_UNPREDICTABLE = Trait.VALIDATES | Trait.REORDERS | Trait.RESPELLS | Trait.ALIASES


class _ConflictError(Exception):
    """A stored part cannot be kept."""

    def __init__(self, pointer: str, problem: str) -> None:
        super().__init__(problem)
        self.pointer = pointer


def updated_text(key: str, stored: str, kinds: Sequence[object], value: object, new: bytes) -> bytes:
    """Returns the text that an update stores, or raises `ValueError`.

    kinds: the types as which `stored` was read, the latest first.
    new: the text of `value`.
    """
    # Threads that share an entry may have read it as different types.
    kind = next((kind for kind in kinds if types.is_instance(value, kind)), kinds[0])
    text = stored.encode().strip()
    try:
        return _update_changed_members(text, kind, value, new) or _Update(text, kind).apply(value, new)
    except _ConflictError as conflict:
        raise _rejection(key, conflict.pointer, str(conflict)) from conflict.__cause__
    except (msgspec.DecodeError, UnicodeEncodeError) as error:
        raise _rejection(key, "", "it has the escape of a lone surrogate") from error


def _rejection(key: str, pointer: str, problem: str) -> ValueError:
    return ValueError(
        f"cannot update key {key!r} without losing the stored part{json.at(pointer)}: {problem}; use a patch, or replace"
        " the document with if_version, put_text or, in a transaction, a delete before the put"
    )


def _update_changed_members(stored: bytes, kind: object, value: object, new: bytes) -> bytes | None:
    """Updates a record with its unchanged collections emptied, and then restores them. Returns `None` if that is unsafe."""
    if type(value) is not kind or not types.is_record(kind) or Trait.VALIDATES in types.traits(kind):
        return None

    stored_members, new_members = _members(stored), _members(new)
    kept = {name: stored_members[name] for name in unchanged_collections(kind, stored_members, new_members)}
    if not kept:
        return None

    emptied = {name: part[:1] + part[-1:] for name, part in kept.items()}
    try:
        merged = _Update(_object(stored_members | emptied), kind).apply(value, _object(new_members | emptied))
    except _ConflictError:
        return None  # A constraint may forbid an empty collection.
    return _object(_members(merged) | kept)


class _Update:
    """One update of a stored document that was read as `kind`."""

    def __init__(self, stored: bytes, kind: object) -> None:
        self._stored = stored
        self._kind = kind
        self._traits = types.traits(kind)
        self._base = self._through_type(stored)

    def apply(self, value: object, new: bytes) -> bytes:
        if self._stored == self._base:
            return new
        if Trait.ALIASES in self._traits:
            self._use_written_names()

        try:
            merged = self._merge(self._stored, self._base, new, "")
            if merged != new and (self._traits & _UNPREDICTABLE or type(value) is not self._kind):
                self._verify(merged, value, new)
        except _ConflictError:
            if _first_loss(self._stored, self._base) is None:
                return new
            raise
        return merged

    def _through_type(self, text: bytes) -> bytes:
        try:
            return encode(decode(text, self._kind))
        except MismatchError as mismatch:
            raise _ConflictError(mismatch.pointer, f"the result would not read back: {mismatch}") from mismatch
        except (TypeError, ValueError) as error:
            raise _ConflictError("", f"the type cannot write what it has read: {error}") from error

    def _use_written_names(self) -> None:
        """Renames stored members, so that none is stored under both its validation and its serialization alias."""
        self._stored = json.write(_with_written_names(json.parse_decimals(self._stored), self._kind))

    def _verify(self, merged: bytes, value: object, new: bytes) -> None:
        if not types.is_instance(value, self._kind):
            # A value from `entry.json()` may already have all that must be kept.
            if loss := _first_loss(merged, new):
                raise _ConflictError(
                    loss.pointer, f"the new value is a {type(value).__name__}, which is not the type that was read"
                )
            if _is_equal(merged, new):
                return

        result = self._through_type(merged)
        if not (_is_equal(result, new) or _is_equal(merged, new)):
            wanted, found = json.parse_decimals(new), json.parse_decimals(result)
            difference = first_difference(wanted, found) or first_difference(found, wanted)
            raise _ConflictError(
                difference.pointer if difference else "", "the result would not read back as the new value"
            )

    def _merge(self, stored: bytes, base: bytes, new: bytes, pointer: str) -> bytes:
        if stored in (base, new):
            return new
        if base == new and not (
            Trait.DEFAULTS in self._traits and _adds_members(_parse_names(stored), _parse_names(base))
        ):
            return stored

        if stored[:1] == base[:1] == new[:1] == b"{":
            return self._merge_members(_members(stored), _members(base), _members(new), pointer)
        if stored[:1] == base[:1] == new[:1] == b"[":
            return self._merge_elements(_elements(stored), _elements(base), _elements(new), pointer)
        return stored if _is_equal(base, new) else new

    def _merge_members(
        self, stored: dict[str, bytes], base: dict[str, bytes], new: dict[str, bytes], pointer: str
    ) -> bytes:
        if Trait.RESPELLS in self._traits:
            written = {_meaning(name): name for name in base if name not in stored}
            stored = {
                name if name in base else written.get(_meaning(name), name): part for name, part in stored.items()
            }

        merged = {name: part for name, part in stored.items() if name in new or name not in base}
        for name, part in new.items():
            is_known = name in stored and name in base
            merged[name] = (
                self._merge(stored[name], base[name], part, json.child_pointer(pointer, name)) if is_known else part
            )
        return _object(merged)

    def _merge_elements(self, stored: list[bytes], base: list[bytes], new: list[bytes], pointer: str) -> bytes:
        # The index in `stored` of each element of `base`.
        if self._traits & (Trait.VALIDATES | Trait.REORDERS):
            sources = pair_elements(_parsed(base), _parsed(stored))
        else:
            sources = {index: index for index in range(len(base))}
        origins = self._find_unchanged(base, new)

        merged = list(new)
        for index, origin in origins.items():
            if (source := sources.get(origin)) is not None:
                merged[index] = self._merge(stored[source], base[origin], new[index], f"{pointer}/{source}")

        kept = set(origins.values())
        read_as = {source: origin for origin, source in sources.items()}
        gone = [source for source in range(len(stored)) if read_as.get(source) not in kept]
        added = [part for index, part in enumerate(new) if index not in origins]
        if gone and added:
            # The elements of a value from `entry.json()` may still be as stored.
            intact = set(map(fingerprint, _parsed(added)))
            for source in gone:
                loss = _first_loss(stored[source], base[read_as[source]]) if source in read_as else None
                if loss and fingerprint(json.parse_decimals(stored[source])) not in intact:
                    problem = "its array has both lost and gained elements, and a changed element has no identity"
                    raise _ConflictError(f"{pointer}/{source}{loss.pointer}", problem)

        # The application has never seen an element that a validator has dropped, so it cannot have removed it.
        merged += [stored[source] for source in gone if source not in read_as and stored[source][:1] in b"{["]
        return b"[" + b",".join(merged) + b"]"

    def _find_unchanged(self, base: list[bytes], new: list[bytes]) -> dict[int, int]:
        """Maps the index of each unchanged element of `new` to its index in `base`."""
        origins = match(enumerate(new), enumerate(base))
        if len(origins) in (len(base), len(new)):
            return origins

        def keys(parts: list[bytes], matched: set[int]) -> Iterator[tuple[int, Hashable]]:
            for index, part in enumerate(parts):
                if index not in matched:
                    yield index, fingerprint(json.parse_decimals(part), self._generated_names)

        return origins | match(keys(new, set(origins)), keys(base, set(origins.values())))

    @cached_property
    def _generated_names(self) -> set[str]:
        """The names of the members whose default differs on each read, such as a random id."""
        if Trait.DEFAULTS not in self._traits or (again := self._through_type(self._stored)) == self._base:
            return set()
        return set(_differing_names(json.parse_decimals(self._base), json.parse_decimals(again)))


def _members(text: bytes) -> dict[str, bytes]:
    return {name: bytes(part) for name, part in _split_object(text).items()}


def _object(members: dict[str, bytes]) -> bytes:
    return json.write({name: Raw(part) for name, part in members.items()})


def _elements(text: bytes) -> list[bytes]:
    return list(map(bytes, _split_array(text)))


def _parsed(parts: list[bytes]) -> list[Any]:
    return list(map(json.parse_decimals, parts))


def _is_equal(first: bytes, second: bytes) -> bool:
    return first == second or fingerprint(json.parse_decimals(first)) == fingerprint(json.parse_decimals(second))


def _first_loss(stored: bytes, written: bytes) -> Difference | None:
    """Finds an unknown member or a rounded number."""

    def is_kept(before: object, after: object) -> bool:
        return after is not MISSING and (before == after or not (is_number(before) and is_number(after)))

    return first_difference(json.parse_decimals(stored), json.parse_decimals(written), is_kept)


def _adds_members(stored: Any, base: Any) -> bool:
    if type(stored) is dict and type(base) is dict:
        nested = (name for name, part in base.items() if type(part) in (dict, list))
        return not base.keys() <= stored.keys() or any(_adds_members(stored[name], base[name]) for name in nested)
    return type(stored) is list and type(base) is list and any(map(_adds_members, stored, base, strict=False))


def _differing_names(first: Any, second: Any) -> Iterator[str]:
    if type(first) is list and type(second) is list:
        for pair in zip(first, second, strict=False):
            yield from _differing_names(*pair)
    elif type(first) is dict and type(second) is dict:
        for name in first.keys() & second.keys():
            if type(first[name]) in (dict, list):
                yield from _differing_names(first[name], second[name])
            elif first[name] != second[name]:
                yield name


def _meaning(name: str) -> Hashable:
    """Returns the key of a dict that a member name may stand for, whatever its spelling."""
    for parse in (UUID, Decimal, datetime.fromisoformat):
        with suppress(ValueError, ArithmeticError, TypeError):
            return hash(key := parse(name)), key
    return name


def _with_written_names(part: Any, kind: Any) -> Any:
    """Applies `model_input.with_written_names` to each Pydantic model within `kind`."""
    kind = types.resolve(kind)
    if Trait.ALIASES not in types.traits(kind) or type(part) not in (dict, list):
        return part

    origin, arguments = types.origin_of(kind), get_args(kind)
    if pydantic.is_model(origin):
        return model_input.with_written_names(part, kind)
    if origin is Union:
        with suppress(MismatchError):
            read = decode(json.write(part), kind)
            return _with_written_names(part, next((each for each in arguments if types.is_instance(read, each)), Any))
        return part

    if type(part) is list:
        kinds = (
            list(types.hints(kind).values())
            if types.is_named_tuple(kind)
            else [each for each in arguments if each is not ...]
        )
        return [_with_written_names(item, kinds[min(index, len(kinds) - 1)]) for index, item in enumerate(part)]
    if origin in types.MAPPINGS:
        return {name: _with_written_names(item, arguments[1]) for name, item in part.items()}
    return {name: _with_written_names(item, types.hints(kind).get(name, Any)) for name, item in part.items()}
