"""Invalid arguments fail immediately, with an error that names them. Covers both clients and their sessions."""

import inspect
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import pytest
from fake import CLIENTS, Blocking, Fake, answer

import kvstore
from kvstore import AsyncClient, AsyncSession, Client, Session
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]


@pytest.mark.parametrize(
    ("method", "arguments", "options", "message"),
    [
        ("put", [b"k", 1], {}, "key must be str, not bytes"),
        ("put", [None, 1], {}, "key must be str, not NoneType"),
        ("put", ["k", 1j], {}, "value cannot be written as JSON: .* complex"),
        ("put", ["k", b"raw"], {}, "value cannot be written as JSON: .*; put_raw stores bytes"),
        ("put", ["k", 1], {"ttl": "60"}, "ttl must be a number of seconds or a timedelta, not str"),
        ("put", ["k", 1], {"ttl": True}, "ttl must be a number of seconds or a timedelta, not bool"),
        ("put", ["k", 1], {"if_version": "7"}, "if_version must be int, not str"),
        ("put", ["k", 1], {"request_id": 7}, "request_id must be str, not int"),
        ("put", ["k", 1], {"timeout": "5"}, "timeout must be a number of seconds, not str"),
        ("put_text", ["k", {"a": 1}], {}, "text must be str, not dict"),
        ("put_text", ["k", None], {}, "text must be str, not NoneType"),
        ("put_raw", ["k", "text"], {}, "raw must be bytes, not str"),
        ("put_raw", ["k", None], {}, "raw must be bytes, not NoneType"),
        ("get", [5], {}, "key must be str, not int"),
        ("get", ["k"], {"consistency": None}, "consistency must be str, not NoneType"),
        ("delete", [5], {}, "key must be str, not int"),
        ("delete", ["k"], {"if_version": 1.0}, "if_version must be int, not float"),
        ("delete_range", [], {"prefix": b"a"}, "prefix must be str, not bytes"),
        ("delete_range", [], {"all": "yes"}, "all must be bool, not str"),
        ("batch_put", [[("k", 1)]], {}, "values must be a mapping, not list"),
        ("batch_put", [{1: 1}], {}, "a key of values must be str, not int"),
        ("batch_put", [{"k": object()}], {}, r"values\['k'\] cannot be written as JSON: .* object"),
        ("batch_put_text", ["k"], {}, "texts must be a mapping, not str"),
        ("batch_put_text", [{"k": 1}], {}, r"texts\['k'\] must be str, not int"),
        ("batch_get", ["abc"], {}, "keys must be an iterable of str, not str"),
        ("batch_get", [b"abc"], {}, "keys must be an iterable of str, not bytes"),
        ("batch_get", [7], {}, "keys must be an iterable of str, not int"),
        ("batch_get", [["a", 5]], {}, r"keys\[1\] must be str, not int"),
        ("range", [], {"prefix": b"a"}, "prefix must be str, not bytes"),
        ("range", [], {"start": 1}, "start must be str, not int"),
        ("range", [], {"end": 1}, "end must be str, not int"),
        ("range", [], {"limit": "9"}, "limit must be int, not str"),
        ("range", [], {"reverse": "no"}, "reverse must be bool, not str"),
        ("range", [], {"keys_only": None}, "keys_only must be bool, not NoneType"),
        ("range", [], {"page_size": 1.5}, "page_size must be int, not float"),
        ("scan", [], {"prefix": 5}, "prefix must be str, not int"),
        ("scan", [], {"timeout": "1"}, "timeout must be a number of seconds, not str"),
        ("stats", [], {"timeout": "1"}, "timeout must be a number of seconds, not str"),
        ("session", [], {"window": "9"}, "window must be int, not str"),
    ],
)
def test_an_argument_of_another_type_is_named(
    open_client: Open, serve: Serve, method: str, arguments: list[Any], options: dict[str, Any], message: str
) -> None:
    server = serve(answer(kv_pb2.PutResponse(version=7)))
    client = open_client(server)
    for _ in range(2):
        with pytest.raises(TypeError, match=f"^{message}"):
            client_call(client, method)(*arguments, **options)
    assert not server.requests


def client_call(client: Any, method: str) -> Any:
    """`range` and `scan` reject arguments when called, not when iteration starts."""
    return getattr(client._client if isinstance(client, Blocking) and method in ("range", "scan") else client, method)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ttl": -1}, "ttl is -1; it must be from 0 to 4294967295"),
        ({"ttl": timedelta(seconds=-0.5)}, "ttl is -0.5 seconds"),
        ({"ttl": float("nan")}, "ttl is nan"),
        ({"ttl": 2**32}, "ttl is 4294967296"),
        ({"if_version": 2**64}, "if_version is"),
        ({"request_id": "\ud800"}, "request_id cannot be sent as UTF-8"),
        ({"key": "\ud800"}, "key cannot be sent as UTF-8"),
        ({"value": float("nan")}, "value cannot be written as JSON"),
    ],
)
def test_a_value_that_cannot_be_sent_is_named(open_client: Open, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        open_client("127.0.0.1:1").put(**{"key": "a", "value": 1, **options})


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"endpoints": 9090}, "endpoints must be an iterable of str, not int"),
        ({"endpoints": b"n1:1"}, "endpoints must be an iterable of str, not bytes"),
        ({"endpoints": [("n1", 9090)]}, r"endpoints\[0\] must be str, not tuple"),
        ({"timeout": None}, "timeout must be a number of seconds, not NoneType"),
        ({"route": "no"}, "route must be bool, not str"),
        ({"root_certificates": "ca.pem"}, "root_certificates must be bytes, not str"),
        ({"headers": "authorization: x"}, "headers must be a mapping, not str"),
        ({"headers": {"authorization": 1}}, r"headers\['authorization'\] must be str, not int"),
        ({"call_hook": 1}, "call_hook must be a function"),
        ({"interceptors": 1}, "interceptors must be a list"),
        ({"interceptors": [print]}, r"interceptors\[0\] must be grpc.*UnaryUnaryClientInterceptor or"),
    ],
)
def test_an_argument_of_the_client_is_named(kind: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises(TypeError, match=f"^{message}"):
        (Client if kind == "Client" else AsyncClient)(**options)


def test_types_that_stand_for_the_right_ones_are_taken(open_client: Open, serve: Serve) -> None:
    class Key(str, Enum):  # noqa: UP042, because `str` of such a member, unlike a `StrEnum`, is not its value
        A = "a"

    class Number:
        def __index__(self) -> int:
            return 60

    server = serve(answer(kv_pb2.PutResponse(version=7)))
    client = open_client(server)
    client.put_raw(Key.A, bytearray(b"\xff"), ttl=Number(), timeout=5)
    client.put_raw("a", memoryview(b"\xff"))
    assert (server.requests[0].key, server.requests[0].raw, server.requests[0].ttl) == ("a", b"\xff", 60)
    with pytest.raises(TypeError, match="timeout"):
        client.put("a", 1, timeout=Decimal(5))


def test_sessions_refuse_as_clients_do(serve: Serve) -> None:
    with Client(serve(lambda requests, context: iter(())).endpoint) as client:
        session = client.session()
        with pytest.raises(TypeError, match="key must be str, not int"):
            session.get(5)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="keys must be an iterable of str, not str"):
            session.batch_get("abc")


@pytest.mark.parametrize("kind", [Client, AsyncClient, Session, AsyncSession])
def test_help_tells_every_parameter(kind: type) -> None:
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if name.startswith("_") and name != "__init__":
            continue
        assert inspect.getdoc(method), name
        for parameter in inspect.signature(method).parameters.values():
            assert parameter.kind not in (parameter.VAR_KEYWORD, parameter.VAR_POSITIONAL), f"{name}: {parameter}"


def test_the_version_is_that_of_the_package() -> None:
    from importlib.metadata import version

    assert kvstore.__version__ == version("kvstore-client")


def test_the_licence_is_that_of_the_repository() -> None:
    package = Path(__file__).parents[1]
    assert (package / "LICENSE").read_text() == (package.parents[1] / "LICENSE").read_text()
