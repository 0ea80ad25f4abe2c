"""Validates arguments before anything is sent. Each `TypeError` or `ValueError` names the argument."""

import math
import operator
from collections.abc import Iterable
from datetime import timedelta
from numbers import Real
from typing import Any

from kvstore._writes import checked_text

#: A time to live: seconds, or a `timedelta`. It is rounded up to whole seconds.
Ttl = float | timedelta

U32_MAX, U64_MAX = 2**32 - 1, 2**64 - 1


def wrong_type(name: str, wanted: str, value: object) -> TypeError:
    """Returns the error for an argument that is not of type `wanted`."""
    return TypeError(f"{name} must be {wanted}, not {type(value).__name__}")


def text(name: str, value: object) -> str:
    """Validates and returns a string that can be encoded as UTF-8."""
    if not isinstance(value, str):
        raise wrong_type(name, "str", value)
    if not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError as error:
            raise ValueError(f"{name} cannot be sent as UTF-8: {error}") from None
    return value


def optional_text(name: str, value: object) -> str | None:
    """Validates and returns a string or `None`."""
    return None if value is None else text(name, value)


def raw_bytes(name: str, value: object) -> bytes:
    """Validates a bytes-like value and returns it as bytes."""
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise wrong_type(name, "bytes", value)
    return bytes(value)


def whole(name: str, value: object, largest: int = U32_MAX) -> int | None:
    """Validates and returns `None` or an integer from 0 to `largest`."""
    return None if value is None else number(name, value, 0, largest)


def ttl(value: object, name: str = "ttl") -> int | None:
    """Validates a time to live or another duration, and rounds it up to whole seconds so that it never ends early."""
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, float):
        if not 0 <= value <= U32_MAX:
            raise ValueError(f"{name} is {value} seconds; it must be from 0 to {U32_MAX}")
        return math.ceil(value)
    try:
        return whole(name, value)
    except TypeError:
        raise wrong_type(name, "a number of seconds or a timedelta", value) from None


def required_ttl(value: object) -> int:
    """Like `ttl`, but rejects `None`."""
    seconds = ttl(value)
    if seconds is None:
        raise wrong_type("ttl", "a number of seconds or a timedelta", value)
    return seconds


def lease_id(name: str, value: object) -> int:
    """Validates and returns a lease id."""
    return number(name, value, 0, U64_MAX)


def expiry(seconds: object, keep_ttl: object, lease: object) -> dict[str, Any]:
    """Validates the lifetime options of a put, and returns them as request fields."""
    if keep_ttl is False and lease is None:
        return {} if seconds is None else {"ttl": ttl(seconds)}
    return {"ttl": ttl(seconds), "keep_ttl": flag("keep_ttl", keep_ttl), "lease": whole("lease", lease, U64_MAX)}


def number(name: str, value: object, smallest: int, largest: int) -> int:
    """Validates and returns an integer from `smallest` to `largest`."""
    try:
        # True and False are numbers in Python, and always a mistake here.
        whole = operator.index(None if isinstance(value, bool) else value)  # type: ignore[arg-type]
    except TypeError:
        raise wrong_type(name, "int", value) from None
    if not smallest <= whole <= largest:
        raise ValueError(f"{name} is {whole}; it must be from {smallest} to {largest}")
    return whole


def flag(name: str, value: object) -> bool:
    """Validates and returns a boolean. Integers are accepted, as in Python's own conditions."""
    if not isinstance(value, int):
        raise wrong_type(name, "bool", value)
    return bool(value)


def timeout(value: object) -> float:
    """Validates and returns a timeout in seconds."""
    # `float` is a `Real`, but much faster to check.
    if isinstance(value, bool) or not isinstance(value, (float, Real)):
        raise wrong_type("timeout", "a number of seconds", value)
    seconds = float(value)
    if not 0 < seconds < math.inf:
        raise ValueError(f"timeout is {value}; it must be above 0 and finite")
    return seconds


def window(value: object) -> int:
    """Validates and returns a session's maximum number of operations in flight."""
    number = whole("window", value)
    if number is None:
        raise wrong_type("window", "int", value)
    if number < 1:
        raise ValueError(f"window is {number}; it must be at least 1")
    return number


def texts(name: str, values: object) -> list[str]:
    """Validates an iterable of strings. A single string is rejected, because it would be read as its characters."""
    if isinstance(values, (str, bytes, bytearray, memoryview)) or not isinstance(values, Iterable):
        raise wrong_type(name, "an iterable of str", values)
    return [text(f"{name}[{index}]", value) for index, value in enumerate(values)]


def instances[M](name: str, values: object, kind: type[M]) -> list[M]:
    """Validates and returns an iterable of `kind` instances."""
    if not isinstance(values, Iterable):
        raise wrong_type(name, f"an iterable of {kind.__name__}", values)
    every = list(values)
    for index, value in enumerate(every):
        if not isinstance(value, kind):
            raise wrong_type(f"{name}[{index}]", kind.__name__, value)
    return every


def mapping(name: str, values: object) -> list[tuple[str, Any]]:
    """Validates a mapping with string keys and returns its items."""
    items = getattr(values, "items", None)
    if isinstance(values, type) or not callable(items):
        raise wrong_type(name, "a mapping", values)
    return [(text(f"a key of {name}", key), value) for key, value in items()]


def json_text(name: str, value: object) -> str:
    """Encodes `value` as JSON text, or raises rather than lose content."""
    return json_bytes(name, value).decode()


def json_bytes(name: str, value: object) -> bytes:
    """Like `json_text`, but in UTF-8."""
    try:
        return checked_text(value)
    except TypeError as error:
        hint = "; put_raw stores bytes" if isinstance(value, (bytes, bytearray, memoryview)) else ""
        raise TypeError(f"{name} cannot be written as JSON: {error}{hint}") from error
    except ValueError as error:
        raise ValueError(f"{name} cannot be written as JSON: {error}") from error


def headers(given: object) -> tuple[tuple[str, str | bytes], ...]:
    """Validates headers and returns them as gRPC metadata."""
    return () if given is None else tuple(_header(name, value) for name, value in mapping("headers", given))


def _header(name: str, value: object) -> tuple[str, str | bytes]:
    where, sent_name = f"headers[{name!r}]", name.lower()
    if sent_name.endswith("-bin"):
        return sent_name, raw_bytes(where, value)
    sent = text(where, value)
    if not (sent.isascii() and sent.isprintable()):
        # The value stays out of the message, as it may be a secret.
        raise ValueError(f"{where} must be printable ASCII on one line")
    return sent_name, sent


def interceptors(given: object, kinds: tuple[type, ...]) -> tuple[Any, ...]:
    """Validates and returns a list of interceptors, each an instance of one of `kinds`."""
    if given is None:
        return ()
    if not isinstance(given, Iterable):
        raise wrong_type("interceptors", "a list of gRPC's client interceptors", given)
    every = tuple(given)
    for index, each in enumerate(every):
        if not isinstance(each, kinds):
            names = " or ".join(f"{kind.__module__.split('._')[0]}.{kind.__name__}" for kind in kinds)
            raise wrong_type(f"interceptors[{index}]", names, each)
    return every
