"""The pytest fixtures of the kvstore client.

pytest loads this plugin in every project of the environment. It is therefore outside the `kvstore` package, has no
hooks or options, and imports gRPC only when a test requests a server.
"""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from kvstore import Client
    from kvstore.testing import Server


@pytest.fixture
def kvstore_settings() -> Mapping[str, str | float | bool]:
    """The settings of `kvstore_server`. Override or parametrize this fixture to change them."""
    return {}


@pytest.fixture
def kvstore_server(kvstore_settings: Mapping[str, str | float | bool]) -> Iterator[Server]:
    """An empty kvstore node for this test."""
    from kvstore.testing import Server

    with Server(kvstore_settings) as server:
        yield server


@pytest.fixture
def kvstore_client(kvstore_server: Server) -> Client:
    """A blocking client of `kvstore_server`."""
    return kvstore_server.client()
