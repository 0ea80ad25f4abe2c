"""Security directories: tokens, certificates and error messages."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from fake import CLIENTS, Fake, answer
from test_routing import Cluster, key_of, ring, router, until_at

from kvstore import Unavailable
from kvstore._routing import Ring
from kvstore._security import VARIABLE, Security, is_private
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]

STORED = answer(kv_pb2.PutResponse(version=7))
TOKEN = "kvt_marked-secret"
#: Keys and their certificates: one that is valid, and one that has ended.
PEM, ENDED = ((Path(__file__).parent / name).read_bytes() for name in ("localhost.pem", "ended.pem"))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory that trusts the fakes, and has a token."""
    return fill(tmp_path, {"ca.crt": PEM, "token": f"{TOKEN}\n".encode()})


def fill(directory: Path, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


def secured(serve: Serve, *, asks: bool = False) -> Fake:
    """A fake with TLS. With `asks`, it requires a client certificate."""
    return serve(STORED, credentials=grpc.ssl_server_credentials([(PEM, PEM)], PEM if asks else None, asks))


def test_token_goes_with_everything_to_leaders_too(open_client: Open, serve: Serve, directory: Path) -> None:
    first, second = secured(serve), secured(serve)
    Cluster(first, second)
    client = open_client(first, security=directory)
    until_at(second, lambda: client.put(key_of(1), 1))
    assert set(first.authorizations) | set(second.authorizations) == {f"Bearer {TOKEN}"}


def test_environment_names_the_directory(
    open_client: Open, serve: Serve, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, str(directory))
    node = secured(serve)
    assert open_client(node, route=False).put("a", 1) == 7
    assert open_client(node, route=False, headers={"Authorization": "Basic own"}).put("a", 1) == 7
    assert node.authorizations == [f"Bearer {TOKEN}", "Basic own"]


def test_certificate_is_shown_without_a_token(open_client: Open, serve: Serve, tmp_path: Path) -> None:
    fill(tmp_path, {"ca.crt": PEM, "tls.crt": PEM, "tls.key": PEM})
    node = secured(serve, asks=True)
    assert open_client(node, security=str(tmp_path), route=False).put("a", 1) == 7
    assert node.authorizations == [None]


def test_new_token_is_used_without_a_restart(
    open_client: Open, serve: Serve, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore._security.TOKEN_KEPT_SECONDS", 0.0)
    node = secured(serve)
    client = open_client(node, security=directory, route=False)
    for written in (b"", b"two words", b"kvt_new"):
        client.put("a", 1)
        fill(directory, {"token": written})
    client.put("a", 1)
    assert node.authorizations == [f"Bearer {TOKEN}"] * 3 + ["Bearer kvt_new"]


def test_token_goes_to_loopback_without_tls(open_client: Open, serve: Serve, directory: Path) -> None:
    node = serve(STORED)
    open_client(f"http://{node.endpoint}", security=directory, route=False).put("a", 1)
    assert node.authorizations == [f"Bearer {TOKEN}"]


@pytest.mark.parametrize("kind", CLIENTS)
def test_secured_client_sends_nothing_where_others_can_read_it(kind: str, directory: Path, tmp_path: Path) -> None:
    (tmp_path / "ca-only").mkdir()
    without_token = fill(tmp_path / "ca-only", {"ca.crt": PEM})
    for options in ({"security": directory}, {"security": without_token}, {"root_certificates": PEM}):
        with pytest.raises(ValueError, match=r"unencrypted .*; use https://kv\.invalid:1$") as refused:
            CLIENTS[kind](["https://kv.invalid:2", "http://kv.invalid:1"], **options)
        assert TOKEN not in str(refused.value)


def test_address_without_a_scheme_uses_tls_with_credentials(open_client: Open, serve: Serve, directory: Path) -> None:
    node = secured(serve)
    address = node.endpoint.removeprefix("https://")
    assert open_client(address, security=directory, route=False).put("a", 1) == 7
    assert open_client(address, root_certificates=PEM, route=False).put("a", 1) == 7
    assert router(address, headers=(("authorization", "Bearer own"),))._addresses == [(address, True)]


def test_leader_that_others_can_listen_to_is_not_used(directory: Path) -> None:
    told = Ring(ring(1, ["kv.invalid:1", "127.0.0.1:1"]))
    assert list(router("http://127.0.0.1:2", security=Security(directory))._learned(told)[0]) == ["127.0.0.1:1"]
    assert len(router("https://127.0.0.1:2", security=Security(directory))._learned(told)[0]) == 2


def test_default_endpoint_has_tls_with_a_directory(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KVSTORE_ENDPOINTS", raising=False)
    assert router(None, security=Security(directory))._addresses == [("127.0.0.1:9090", True)]


@pytest.mark.parametrize(
    ("address", "private"),
    [("127.0.0.1:1", True), ("[::1]:1", True), ("localhost:1", True), ("10.0.0.1:1", False), ("a.localhost:1", False)],
)
def test_private_addresses_are_those_of_this_machine(address: str, private: bool) -> None:
    assert is_private(address, secure=False) is private
    assert is_private(address, secure=True)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"ca.crt": b"marked"}, "ca.crt contains no PEM certificate"),
        ({"ca.crt": PEM[:-90] + PEM[-27:]}, "ca.crt contains a malformed certificate"),
        ({"tls.crt": PEM}, "tls.key is missing, but tls.crt exists"),
        ({"tls.key": PEM}, "tls.crt is missing, but tls.key exists"),
        ({"tls.crt": PEM, "tls.key": b"marked"}, "tls.key contains no PEM private key"),
        ({"tls.crt": PEM, "tls.key": ENDED}, "tls.key does not belong to the certificate in tls.crt"),
        (
            {"tls.crt": ENDED, "tls.key": ENDED},
            "tls.crt expired on 2021-01-01; renew it with kvstore cert create --renew",
        ),
        ({"token": b"marked secret"}, "token must contain exactly one token"),
    ],
)
def test_unfit_file_is_named_without_its_content(tmp_path: Path, files: dict[str, bytes], message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(f"{tmp_path}/{message}")) as refused:
        Security(fill(tmp_path, files))
    assert "marked" not in str(refused.value)


@pytest.mark.parametrize(
    "example",
    json.loads((Path(__file__).parents[3] / "tests/data/token_files.json").read_text()),
    ids=lambda example: example["name"],
)
def test_token_file_matches_the_shared_example(tmp_path: Path, example: dict[str, str]) -> None:
    fill(tmp_path, {"token": example["file"].encode("latin-1")})

    if "error" in example:
        with pytest.raises(ValueError, match=example["error"]):
            Security(tmp_path)
    else:
        assert Security(tmp_path).token() == example["token"]


def test_certificates_saved_on_windows_are_used(open_client: Open, serve: Serve, tmp_path: Path) -> None:
    saved = b"\xef\xbb\xbf" + PEM.replace(b"\n", b"\r\n")
    fill(tmp_path, {"ca.crt": saved, "tls.crt": saved, "tls.key": saved})
    assert open_client(secured(serve, asks=True), security=tmp_path, route=False).put("a", 1) == 7


@pytest.mark.parametrize("name", ["ca.crt", "tls.crt", "tls.key", "token", "present-certificate"])
def test_dangling_link_is_not_a_missing_file(tmp_path: Path, name: str) -> None:
    (tmp_path / name).symlink_to("gone")
    with pytest.raises(ValueError, match=f"{name} is a link whose target is missing"):
        Security(tmp_path)


def test_unreadable_file_and_directory_are_named(tmp_path: Path) -> None:
    (tmp_path / "ca.crt").mkdir()
    with pytest.raises(ValueError, match=r"ca\.crt cannot be read: Is a directory"):
        Security(tmp_path)
    with pytest.raises(ValueError, match=r"missing is not a directory; create it with kvstore cert create"):
        Security(tmp_path / "missing")


def test_token_is_in_no_text_about_the_client(directory: Path) -> None:
    security = Security(directory)
    asking = router("127.0.0.1:1", security=security)
    assert TOKEN in str(asking.headers)
    assert TOKEN not in f"{security!r} {asking!r}"


def test_foreign_node_is_refused_with_what_to_do(open_client: Open, serve: Serve, tmp_path: Path) -> None:
    node = secured(serve)
    with pytest.raises(Unavailable, match=r"use the ca\.crt of this cluster.*127\.0\.0\.1:\d+"):
        open_client(node, security=fill(tmp_path, {"ca.crt": ENDED})).put("a", 1)
    assert not node.requests
