"""The fixtures: a fake server, a client of either kind, and a real server."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from fake import CLIENTS, Act, Fake

from kvstore.testing import Server


@pytest.fixture(scope="session")
def endpoints() -> Iterator[str]:
    """The endpoint of a server that all tests share."""
    with Server() as server:
        yield server.endpoint


@pytest.fixture
def key() -> str:
    """A key or prefix that no other test uses."""
    return str(uuid.uuid4())


@pytest.fixture(params=CLIENTS)
def open_client(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Opens a `Client`, and in a second run an `AsyncClient`, on fakes or addresses."""
    with ExitStack() as stack:

        def open_on(*endpoints: Fake | str, **options: Any) -> Any:
            names = [each if isinstance(each, str) else each.endpoint for each in endpoints]
            client = CLIENTS[request.param](names, **options)
            stack.callback(client.close)
            return client

        yield open_on


@pytest.fixture
def serve() -> Iterator[Callable[..., Fake]]:
    """Starts fakes; stops them after the test."""
    with ExitStack() as stack:

        def start(*acts: Act, **options: Any) -> Fake:
            fake = Fake(*acts, **options)
            stack.callback(fake.stop)
            return fake

        yield start


@pytest.fixture
def no_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disables backoff, so that calls end at the retry limit and never at the deadline."""
    monkeypatch.setattr("kvstore._retry.WAIT_FIRST_SECONDS", 0.0)
