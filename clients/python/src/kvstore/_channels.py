"""Opens the channel to a node: options, certificates, proxies, interceptors."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio

from kvstore import _arguments as arguments
from kvstore._fork import FORKS, GRPC_FORK_SUPPORT
from kvstore._security import Security

OPTIONS: list[tuple[str, int]] = [
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # Keep the reconnect backoff short, so that a call finds a restarted server before it gives up, even if a watch
    # has been retrying for a long time. gRPC's default backoff grows to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this is the connect timeout. gRPC's default of 20 s would spend the whole deadline on a dead
    # host.
    ("grpc.min_reconnect_backoff_ms", 1_000),
    # The server limits pages and batches to 4 MiB by default, which gRPC's default receive limit would reject.
    ("grpc.max_receive_message_length", 64 << 20),
    # This package does its own retries.
    ("grpc.enable_retries", 0),
]
#: The thread that reads a scan fetches its messages itself. Handing each over from another thread takes twice the time.
#: This feature makes gRPC's own fork support hang.
SCAN_IN_ONE_THREAD = ("SingleThreadedUnaryStream", 1)
#: gRPC takes a proxy from the environment (`http_proxy`) for every address. A proxy cannot reach this machine's loopback.
NO_PROXY = ("grpc.enable_http_proxy", 0)

THREAD_INTERCEPTORS: tuple[type, ...] = (
    grpc.UnaryUnaryClientInterceptor,
    grpc.UnaryStreamClientInterceptor,
    grpc.StreamStreamClientInterceptor,
)
LOOP_INTERCEPTORS: tuple[type, ...] = (
    grpc.aio.UnaryUnaryClientInterceptor,
    grpc.aio.UnaryStreamClientInterceptor,
    grpc.aio.StreamStreamClientInterceptor,
)


@dataclass(frozen=True)
class Connector:
    """Holds a client's connection settings: the trusted certificates, in PEM, and the interceptors."""

    root_certificates: bytes | None
    interceptors: tuple[Any, ...]
    security: Security | None = None

    def _credentials(self) -> grpc.ChannelCredentials:
        if self.security is not None:
            return self.security.credentials(self.root_certificates)
        return grpc.ssl_channel_credentials(self.root_certificates)


class ThreadConnector(Connector):
    """Opens channels for threads."""

    def __call__(self, address: str, secure: bool) -> grpc.Channel:
        """The channel to `address`."""
        options = _options(address) if GRPC_FORK_SUPPORT else [*_options(address), SCAN_IN_ONE_THREAD]
        channel: grpc.Channel
        if secure:
            channel = grpc.secure_channel(address, self._credentials(), options)
        else:
            channel = grpc.insecure_channel(address, options)
        FORKS.register()
        return grpc.intercept_channel(channel, *self.interceptors) if self.interceptors else channel


class LoopConnector(Connector):
    """Opens channels for asyncio."""

    def __call__(self, address: str, secure: bool) -> grpc.aio.Channel:
        """The channel to `address`."""
        options, interceptors = _options(address), self.interceptors
        if secure:
            channel = grpc.aio.secure_channel(address, self._credentials(), options, interceptors=interceptors)
        else:
            channel = grpc.aio.insecure_channel(address, options, interceptors=interceptors)
        FORKS.register()
        # A gRPC thread stays active as long as the channel is open.
        FORKS.stays(channel)
        return channel


def certificates(given: object) -> bytes | None:
    """Validates and returns PEM certificates."""
    if given is None:
        return None
    pem = arguments.raw_bytes("root_certificates", given)
    if b"-----BEGIN CERTIFICATE-----" not in pem:
        raise ValueError("root_certificates contains no PEM certificate (-----BEGIN CERTIFICATE-----)")
    return pem


def _options(address: str) -> list[tuple[str, int]]:
    return [*OPTIONS, NO_PROXY] if is_loopback(address) else OPTIONS


def is_loopback(address: str) -> bool:
    """True if `address`, as `host:port`, is on this machine's loopback."""
    host = urlsplit(f"//{address}").hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
