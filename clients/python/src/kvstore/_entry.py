"""A stored key, and the reads of its value."""

from dataclasses import dataclass
from typing import Any, overload

from kvstore import _arguments as arguments
from kvstore import _decoding as decoding
from kvstore import _json as json
from kvstore import _strict
from kvstore._updates import updated_text
from kvstore.errors import DecodeError


class _ReadTypes:
    """Holds the types of an entry's reads outside its fields, so that comparing and pickling ignore them."""

    __slots__ = ("_kinds",)
    #: The latest is first. It is unset before the first typed read, and `None` if the entry has only part of a document.
    _kinds: tuple[object, ...] | None


@dataclass(frozen=True, slots=True)
class Entry(_ReadTypes):
    """A stored key with its value and metadata. With `keys_only`, both `text` and `raw` are `None`."""

    #: The key.
    key: str
    #: The version of the write that stored it.
    version: int
    #: Seconds left until it expires; `None` when it does not.
    ttl: int | None = None
    #: The JSON text, byte for byte as it was stored; `None` when the value is raw.
    text: str | None = None
    #: The bytes; `None` when the value is JSON.
    raw: bytes | None = None
    #: The id of the lease to which the key is attached, if any.
    lease: int | None = None

    def json(self) -> Any:
        """The value, decoded from its JSON text. A number is a `Decimal` if a `float` would change it."""
        if self.text is None:
            kind = "holds raw bytes; read them in `raw`" if self.raw is not None else "was read without its value"
            raise ValueError(f"the entry of key {self.key!r} {kind}")
        return json.parse(self.text)

    @overload
    def decode[T](self, kind: type[T], *, strict: bool = False) -> T: ...

    @overload
    def decode(self, kind: object, *, strict: bool = False) -> Any: ...

    def decode(self, kind: object, *, strict: bool = False) -> Any:
        """Returns the value as a `kind`, or raises a `DecodeError` that names the key and the field.

        The entry remembers `kind`, so that an update keeps the members that `kind` does not know.

        kind: a dataclass, Pydantic model, `TypedDict`, `NamedTuple`, enum, `datetime`, `date`, `time`, `Decimal`,
        `UUID` or JSON type, or a collection or union of these, such as `list[User]`.
        strict: also raise if `kind` would drop a member, change a number or a JSON type, or generate a default.
        """
        value = decode_entry(self, kind, strict)
        kinds: tuple[object, ...] | None = getattr(self, "_kinds", ())
        if kinds == ():
            _set_kinds(self, (kind,))
        elif kinds is not None and kinds[0] is not kind:
            _set_kinds(self, (kind, *(other for other in kinds if other != kind)))
        return value


# Writing the slots directly takes half as long as the constructor of a frozen class.
_set_kinds = vars(_ReadTypes)["_kinds"].__set__
_set_key, _set_version, _set_ttl, _set_text, _set_raw, _set_lease = (
    vars(Entry)[name].__set__ for name in ("key", "version", "ttl", "text", "raw", "lease")
)


def entry(item: Any) -> Entry:
    """Converts a response message that holds a key to an entry."""
    text = item.value or None  # JSON text is never empty.
    found = object.__new__(Entry)
    _set_key(found, item.key)
    _set_version(found, item.version)
    _set_ttl(found, item.ttl if item.HasField("ttl") else None)
    _set_text(found, text)
    _set_raw(found, item.raw if text is None and item.HasField("raw") else None)
    _set_lease(found, item.lease or None)
    return found


def partial_entry(item: Any) -> Entry:
    """Like `entry`, for one part of a document, into which an update must not merge."""
    found = entry(item)
    _set_kinds(found, None)
    return found


def decode_entry(found: Entry, kind: object, strict: bool) -> Any:
    """Like `Entry.decode`, but does not remember the type."""
    text = found.text
    if text is None:
        problem = "it holds raw bytes; read them in `raw`" if found.raw is not None else "it was read with keys_only"
        raise DecodeError(found.key, "", problem)

    try:
        if text.startswith(('{"/', '{""')):
            decoding.check_not_projection(text, kind)
        return _strict.decode(text, kind) if strict else decoding.decode(text, kind)
    except decoding.MismatchError as mismatch:
        raise DecodeError(found.key, mismatch.pointer, str(mismatch)) from mismatch.__cause__


def inherit_types(successor: Entry, earlier: Entry) -> None:
    """Makes an update of `successor` merge as an update of `earlier` would."""
    _set_kinds(successor, getattr(earlier, "_kinds", ()))


def text_to_put(value: object, read: object) -> bytes:
    """Encodes the value of a put. If `read` is an entry with a typed read, keeps what that type does not know."""
    return merged_text(value, arguments.json_bytes("value", value), read)


def merged_text(value: object, new: bytes, read: object) -> bytes:
    """Like `text_to_put`, for a value whose text is `new`."""
    if isinstance(read, Entry) and read.text is not None and (kinds := getattr(read, "_kinds", None)):
        return updated_text(read.key, read.text, kinds, value, new)
    return new
