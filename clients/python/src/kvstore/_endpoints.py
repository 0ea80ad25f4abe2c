"""A client's endpoints: their addresses, one channel each, and failover between them."""

import os
import threading
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

from kvstore._arguments import texts
from kvstore._fork import FORKS
from kvstore._renewal import ConnectLimit, Renewal
from kvstore._retry import may_be_retried
from kvstore._security import Security, check_private
from kvstore.errors import DeadlineExceeded, KvError

#: The default endpoints, without and with a security directory.
DEFAULT, DEFAULT_SECURED = "http://127.0.0.1:9090", "https://127.0.0.1:9090"
VARIABLE = "KVSTORE_ENDPOINTS"

#: Header names and values, in gRPC's metadata format.
Headers = tuple[tuple[str, str | bytes], ...]


def parse(
    endpoints: str | Sequence[str] | None, default: str = DEFAULT, scheme: str = "http"
) -> list[tuple[str, bool]]:
    """Returns each address as `host:port`, with a flag that is true for TLS. `scheme` applies to those without one."""
    if endpoints is None:
        endpoints = os.environ.get(VARIABLE) or default
    given = (
        [part.strip() for part in endpoints.split(",")] if isinstance(endpoints, str) else texts("endpoints", endpoints)
    )
    if not given:
        raise ValueError("no endpoint was given; give at least one http://host:port")
    return [_parse_one(endpoint, scheme) for endpoint in given]


def _parse_one(endpoint: str, scheme: str) -> tuple[str, bool]:
    parts = urlsplit(endpoint if "://" in endpoint else f"{scheme}://{endpoint}")
    try:
        complete = bool(parts.hostname and parts.port and parts.path in ("", "/") and parts.scheme in ("http", "https"))
    except ValueError:  # The port is no number.
        complete = False
    if not complete or parts.query or parts.fragment or parts.username:
        raise ValueError(f"endpoint {endpoint!r} is invalid; use http://host:port, https://host:port or host:port")
    return parts.netloc, parts.scheme == "https"


class Endpoints[C, S]:
    """Opens channels on first use. Calls go to the last endpoint that responded, and fail over to the next one."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        connect: Callable[[str, bool], C],
        stub: Callable[[C], S],
        headers: Headers = (),
        security: Security | None = None,
        *,
        has_own_ca: bool = False,
        limit: ConnectLimit | None = None,
    ) -> None:
        #: True if no request may cross the network in plaintext.
        self._expects_tls = security is not None or has_own_ca
        has_own_login = "authorization" in dict(headers)
        default = DEFAULT if security is None else DEFAULT_SECURED
        self._addresses = parse(endpoints, default, "https" if self._expects_tls or has_own_login else "http")
        if self._expects_tls:
            check_private(self._addresses)

        self.endpoint_count = len(self._addresses)
        #: True if some endpoint uses TLS.
        self.secure = any(secure for _, secure in self._addresses)
        self._connect, self._stub = connect, stub
        self._headers = headers
        #: Supplies the token. `None` if there is no directory, or if the caller set an authorization header.
        self._login = None if has_own_login else security
        self._lock = threading.Lock()
        #: Channels with their stubs, by address as in `parse`.
        self._open: dict[tuple[str, bool], tuple[C, S]] = {}
        self._security = security if self.secure else None
        self._limit = limit or ConnectLimit()
        self._renewal: Renewal[C] = Renewal(self._security, self._limit)
        self._next = 0
        #: True once `close` was called.
        self.closed = False
        FORKS.follow(self)

    @property
    def headers(self) -> Headers:
        """Returns the headers for every call: the caller's headers and the token."""
        token = self._login.token() if self._login is not None else ""
        return (*self._headers, ("authorization", f"Bearer {token}")) if token else self._headers

    def current(self) -> tuple[int, S]:
        """Returns the index and stub of the preferred endpoint."""
        number = self._next
        if (opened := self._open.get(self._addresses[number])) is not None and not self.closed:
            return number, opened[1]

        FORKS.check()
        with FORKS, self._lock:
            self.check()
            return self._next, self._at(self._addresses[self._next])[1]

    def current_address(self) -> tuple[int, tuple[str, bool]]:
        """Returns the index and address of the preferred endpoint, without opening its channel."""
        FORKS.check()
        with self._lock:
            self.check()
            return self._next, self._addresses[self._next]

    def check(self) -> None:
        """Raises when the client was closed."""
        if self.closed:
            raise RuntimeError("the client is closed")

    def _at(self, address: tuple[str, bool]) -> tuple[C, S]:
        """Returns the channel to `address` and its stub. The caller must hold the lock."""
        if address not in self._open:
            channel = self._connect(*address)
            self._open[address] = (channel, self._stub(channel))
        return self._open[address]

    def failed(self, number: int, error: KvError) -> None:
        """Records that endpoint `number` returned `error`.

        Fails over to the next endpoint if that may help, unless another call has already done so. If there was no
        connection and the client's certificate has expired, adds that to the error's message.
        """
        if error.unsent and self._security is not None and (expiry := self._security.expiry()):
            error.message = f"{expiry}: {error.message}"
            error.args = (error.message, *error.args[1:])

        with self._lock:
            if error.unsent:
                self._limit.connect_failed(number, self.endpoint_count, error)
            if self._next == number and (may_be_retried(error) or isinstance(error, DeadlineExceeded)):
                self._next = (number + 1) % len(self._addresses)

    def _forked(self) -> object:
        """Resets the connections in a forked child, where no other thread holds the lock."""
        self._lock = threading.Lock()
        parents, self._open = self._open, {}
        return parents, self._renewal.take_channels()

    def close(self) -> list[C]:
        """Rejects further calls and returns the channels to close."""
        with self._lock:
            self.closed = True
        return self._take_channels()

    def _take_channels(self) -> list[C]:
        with self._lock:
            channels = [channel for channel, _ in self._open.values()]
            self._open.clear()
            return channels + self._renewal.take_channels()
