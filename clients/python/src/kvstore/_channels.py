"""Opens the channel to a node: options, certificates, proxies, interceptors."""

import ipaddress
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio

from kvstore import _arguments as arguments
from kvstore import _green as green
from kvstore._drain import DrainingInterceptor
from kvstore._fork import FORKS, GRPC_FORK_SUPPORT
from kvstore._multiplex import Stream
from kvstore._pipeline import Pipeline
from kvstore._renewal import ConnectLimit
from kvstore._security import Security
from kvstore._streams import STREAMS_PER_CHANNEL
from kvstore.v1.kv_pb2_grpc import (
    AggregationServiceStub,
    FeedServiceStub,
    HistoryServiceStub,
    KvServiceStub,
    PastStateServiceStub,
    PipelineServiceStub,
    QueryServiceStub,
    QueueServiceStub,
)

#: A gRPC channel argument.
Option = tuple[str, int | str]

OPTIONS: list[Option] = [
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # Keep the reconnect backoff short, so that a call finds a restarted server before it gives up, even if a watch
    # has been retrying for a long time. gRPC's default backoff grows to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this is the connect timeout. gRPC's default of 20 s would spend the whole deadline on a dead
    # host. See `ConnectLimit` for slow handshakes.
    ("grpc.min_reconnect_backoff_ms", 1_000),
    # The server limits pages and batches to 4 MiB by default, which gRPC's default receive limit would reject.
    ("grpc.max_receive_message_length", 64 << 20),
    # This package does its own retries.
    ("grpc.enable_retries", 0),
    # By default, channels with the same address and options share one connection, so a dead one could not be replaced.
    ("grpc.use_local_subchannel_pool", 1),
]
#: The thread that reads a watch fetches its messages itself, which avoids a handover from a gRPC thread for each.
#: This feature makes gRPC's own fork support hang.
READ_IN_ONE_THREAD = ("SingleThreadedUnaryStream", 1)
#: gRPC takes a proxy from the environment (`http_proxy`) for every address. A proxy cannot reach this machine's loopback.
NO_PROXY = ("grpc.enable_http_proxy", 0)
#: gRPC closes the connection of a channel that has carried no stream for this long, or for up to twice as long.
STREAM_IDLE_MS = 30_000
#: The connect timeout once `ConnectLimit` is extended.
SLOW_CONNECT_MS = 10_000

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


class _UnregisteredChannel:
    """A proxy for a channel that keeps generated stubs from registering their methods with gRPC.

    With interceptors, grpcio registers a method during its first call. If another thread has just closed the channel,
    the registration uses freed memory and crashes the process.
    """

    def __init__(self, channel: grpc.Channel | grpc.aio.Channel) -> None:
        self._channel = channel

    def __getattr__(self, name: str) -> Any:
        def create_callable(method: str, *, _registered_method: bool = False, **codecs: Any) -> Any:
            return getattr(self._channel, name)(method, **codecs)

        return create_callable


class Stub(
    KvServiceStub,
    QueryServiceStub,
    HistoryServiceStub,
    AggregationServiceStub,
    PastStateServiceStub,
    PipelineServiceStub,
    QueueServiceStub,
    FeedServiceStub,
):
    """The methods of all key services on one channel, and its pipeline."""

    def __init__(self, channel: grpc.Channel | grpc.aio.Channel, stream_type: type[Stream] | None = None) -> None:
        """Without a `stream_type`, all calls are unary."""
        self.channel = channel
        unregistered = _UnregisteredChannel(channel)
        services: tuple[Any, ...] = Stub.__bases__
        for service in services:
            service.__init__(self, unregistered)
        self.pipeline = Pipeline(self.Multiplex, stream_type)


@dataclass(frozen=True)
class Connector:
    """Holds a client's connection settings: the trusted certificates, in PEM, and the interceptors."""

    root_certificates: bytes | None
    interceptors: tuple[Any, ...]
    security: Security | None
    limit: ConnectLimit

    def _options(self, address: str, extra: Sequence[Option]) -> list[Option]:
        options = dict([*_options(address), *extra])
        if self.limit.is_extended:
            options["grpc.min_reconnect_backoff_ms"] = SLOW_CONNECT_MS
        return list(options.items())

    def _credentials(self) -> grpc.ChannelCredentials:
        if self.security is not None:
            return self.security.credentials(self.root_certificates)
        return grpc.ssl_channel_credentials(self.root_certificates)


class ThreadConnector(Connector):
    """Opens channels for threads."""

    def __call__(self, address: str, secure: bool) -> grpc.Channel:
        """The channel to `address`."""
        return self._open(address, secure, [], self.interceptors)

    def for_streams(self, address: str, secure: bool) -> grpc.Channel:
        """Returns a channel to `address` for watches and sessions."""
        if green.is_cooperative():
            # Without READ_IN_ONE_THREAD, all streams of the channel share one thread of gevent's pool.
            channel = self._open(address, secure, _stream_options(), self.interceptors)
            green.reserve_thread(channel)
            return channel

        if GRPC_FORK_SUPPORT:
            return self._open(address, secure, _stream_options(), self.interceptors)
        options = [*_stream_options(), READ_IN_ONE_THREAD]
        return self._open(address, secure, options, (*self.interceptors, DrainingInterceptor()))

    def _open(self, address: str, secure: bool, extra: list[Option], interceptors: tuple[Any, ...]) -> grpc.Channel:
        options = self._options(address, extra)
        channel: grpc.Channel
        if secure:
            channel = grpc.secure_channel(address, self._credentials(), options)
        else:
            channel = grpc.insecure_channel(address, options)
        FORKS.register()
        return grpc.intercept_channel(channel, *interceptors) if interceptors else channel


class LoopConnector(Connector):
    """Opens channels for asyncio."""

    def __call__(self, address: str, secure: bool, extra: Sequence[Option] = ()) -> grpc.aio.Channel:
        """The channel to `address`."""
        options, interceptors = self._options(address, extra), self.interceptors
        if secure:
            channel = grpc.aio.secure_channel(address, self._credentials(), options, interceptors=interceptors)
        else:
            channel = grpc.aio.insecure_channel(address, options, interceptors=interceptors)
        FORKS.register()
        # A gRPC thread stays active as long as the channel is open.
        FORKS.stays(channel)
        return channel

    def for_streams(self, address: str, secure: bool) -> grpc.aio.Channel:
        """Returns a channel to `address` for watches and sessions."""
        return self(address, secure, _stream_options())


def certificates(given: object) -> bytes | None:
    """Validates and returns PEM certificates."""
    if given is None:
        return None
    pem = arguments.raw_bytes("root_certificates", given)
    if b"-----BEGIN CERTIFICATE-----" not in pem:
        raise ValueError("root_certificates contains no PEM certificate (-----BEGIN CERTIFICATE-----)")
    return pem


def _stream_options() -> list[Option]:
    return [
        ("grpc.client_idle_timeout_ms", STREAM_IDLE_MS),
        # Connection scaling makes gRPC open more connections if the server allows fewer streams than a channel carries.
        (
            "grpc.service_config",
            json.dumps({"connectionScaling": {"maxConnectionsPerSubchannel": STREAMS_PER_CHANNEL}}),
        ),
        ("grpc.max_connections_per_subchannel_cap", STREAMS_PER_CHANNEL),
        # A service config from DNS would replace the one above.
        ("grpc.service_config_disable_resolution", 1),
    ]


def _options(address: str) -> list[Option]:
    return [*OPTIONS, NO_PROXY] if is_loopback(address) else OPTIONS


def is_loopback(address: str) -> bool:
    """True if `address`, as `host:port`, is on this machine's loopback."""
    host = urlsplit(f"//{address}").hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
