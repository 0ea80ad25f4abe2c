"""Clients and sessions follow a replaced certificate. The node rejects its user, which makes the change visible."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore import Unauthenticated, Unavailable
from kvstore.testing import Server

PAIR = ("tls.crt", "tls.key")


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr("kvstore._security.CERTIFICATES_KEPT_SECONDS", 0.0)
    create = [os.environ["KVSTORE"], "cert", "create", "--out", str(tmp_path)]
    subprocess.run([*create, "--user", "admin", "--user", "unknown", "n1=127.0.0.1"], check=True)
    for name in ("client", "first"):
        shutil.copytree(tmp_path / "admin", tmp_path / name)
    subprocess.run([*create, "--renew", "--user", "admin"], check=True)

    with Server({"kvstore.security.dir": str(tmp_path / "n1")}) as server:
        yield server


def install(home: Path, user: str, names: tuple[str, ...] = PAIR) -> None:
    for name in names:
        shutil.copy(home / user / name, home / "client")


def test_only_a_complete_pair_applies(open_client: Callable[..., Any], server: Server, tmp_path: Path) -> None:
    client = open_client(server.endpoint, security=tmp_path / "client", timeout=30)
    for name in PAIR:
        (tmp_path / "client" / name).unlink()
    for name in PAIR:
        client.put("a", 1)
        install(tmp_path, "unknown", (name,))

    with pytest.raises(Unauthenticated):
        client.put("a", 1)
    with pytest.raises(Unauthenticated):
        next(client.watch(progress=True))


def test_retired_channels_are_closed(open_client: Callable[..., Any], server: Server, tmp_path: Path) -> None:
    client = open_client(server.endpoint, security=tmp_path / "client", timeout=30, route=False)
    for user in ("admin", "first") * 3:
        install(tmp_path, user)
        client.put("a", 1)
    assert len(getattr(client, "_client", client)._endpoints._renewal._retired) == 1


def test_session_moves_in_order(server: Server, tmp_path: Path) -> None:
    session = server.client(security=tmp_path / "client").session(window=8)
    puts = []
    for user in ("admin", "first") * 3:
        puts += [session.put("a", number) for number in range(20)]
        install(tmp_path, user)
    versions = [put.result() for put in puts]
    assert versions == sorted(versions)

    install(tmp_path, "unknown")
    with pytest.raises(Unauthenticated):
        session.get("a").result()


def test_async_session_moves_in_order(server: Server, tmp_path: Path) -> None:
    async def run() -> None:
        async with server.async_client(security=tmp_path / "client") as client:
            session = client.session(window=8)
            puts = [asyncio.create_task(session.put("a", number)) for number in range(120)]
            for put, user in zip(puts[::20], ("admin", "first") * 3, strict=True):
                await put
                install(tmp_path, user)
            versions = await asyncio.gather(*puts)
            assert versions == sorted(versions)

            # gRPC may report the failed send instead of the node's rejection.
            install(tmp_path, "unknown")
            with pytest.raises((Unauthenticated, Unavailable)):
                await session.get("a")

    asyncio.run(run())
