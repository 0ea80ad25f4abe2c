"""The exceptions raised by failed calls, with one class per error category, built from the gRPC status.

A transport error (a connection reset, a proxy, the client's own deadline) has no ErrorInfo with domain "kvstore". It
does not reveal whether a write was applied, so the write raises `OutcomeUnknown`.
"""

from collections.abc import Iterable, Mapping
from typing import Any, cast

import grpc
from google.rpc import error_details_pb2, status_pb2

_DOMAIN = "kvstore"
_DETAILS_KEY = "grpc-status-details-bin"
_CODES = {code.value[0]: code for code in grpc.StatusCode}

# The codes of transport errors. Other codes without an ErrorInfo, such as a proxy's UNAUTHENTICATED or UNIMPLEMENTED,
# mean that the call was rejected.
_TRANSPORT = frozenset({"UNAVAILABLE", "CANCELLED", "UNKNOWN", "INTERNAL", "ABORTED"})
_MADE_BY_TRANSPORT = _TRANSPORT | {"DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED"}
# Prefixes of gRPC's messages for calls that had no connection, which has no code of its own. The tests fail if gRPC
# changes this wording.
_UNCONNECTED = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
# Substrings of gRPC's messages for a connection that was accepted, but whose TLS or HTTP/2 handshake timed out.
_SLOW_HANDSHAKE = ("before receiving SETTINGS", "Handshake timed out", "Handshake read failed (Endpoint closing)")
# Substrings of gRPC's TLS handshake errors, with advice for each. The first match wins.
_ADVICE = {
    "certificate has expired": "the node's certificate has expired; its operator must renew it (kvstore cert create --renew)",
    "CERTIFICATE_VERIFY_FAILED": "the node's certificate was not issued by a trusted CA; use the ca.crt of this cluster",
    "Hostname Verification": "the node's certificate does not name this host; use an endpoint that it names",
    "not in peer certificate": "the node's certificate does not name this host; use an endpoint that it names",
    "WRONG_VERSION_NUMBER": "the node does not use TLS on this port; use http://",
    "Unwrap failed": "the node requires a certificate of this cluster in tls.crt",
    "Socket closed": "the node closed the connection; it may require https://, or a certificate of this cluster in tls.crt",
}


class KvError(Exception):
    """The base class for the errors of failed calls."""

    def __init__(
        self,
        message: str,
        code: str,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        retry_after: float = 0.0,
    ) -> None:
        # Pass all arguments, so that the error can be pickled.
        super().__init__(message, code, reason, metadata, retry_after)
        #: A human-readable description.
        self.message = message
        #: The name of the gRPC code, as "INVALID_ARGUMENT"; "UNAVAILABLE" for every failure of the transport but a deadline
        #: or a limit.
        self.code = code
        #: The stable reason, as "INVALID_JSON". Empty when the transport failed.
        self.reason = reason
        #: Machine-readable details, such as {"limit": "kvstore.limits.value-size", "max": "1048576"}.
        self.metadata = dict(metadata or {})
        #: The minimum retry delay in seconds that the server requested, or 0.
        self.retry_after = retry_after
        #: True if nothing was sent, because no node could be reached.
        self.unsent = False
        #: True if the call tried every endpoint, and none accepted a connection.
        self._all_unreachable = False

    def __str__(self) -> str:
        return f"{self.reason or self.code}: {self.message}"


class InvalidArgument(KvError):
    """The request is invalid. Retrying it cannot succeed."""


class VersionMismatch(KvError):
    """`if_version` or `if_unchanged` did not match, or `transact` kept conflicting. Nothing was written. Read the key again."""


class KeyNotFound(KvError):
    """The key of a touch, a patch, or a put with `keep_ttl` or `if_exists` does not exist. Nothing was written."""


class FieldNotFound(KvError):
    """The key exists, but its document has no part at the JSON Pointer."""


class LeaseNotFound(KvError):
    """The lease has expired, was revoked or never existed. Grant a new lease."""


class LockLost(KvError):
    """A lock did not last until the end of its block or transaction, so another holder may have run."""


class ClaimLost(KvError):
    """A job's claim has ended, or a lease no longer holds its feed. The call changed nothing."""


class FeedNotFound(KvError):
    """The feed was deleted or never existed."""


class PatchFailed(KvError):
    """The patch does not apply to the stored document. Nothing was written."""


class Unsupported(KvError):
    """The request was not applied because the node, or a proxy in front of it, does not implement it."""


class Overloaded(KvError):
    """The request was not applied because a server limit was reached. Reduce the request rate."""


class QuotaExceeded(KvError):
    """The write would add data to a tenant that has reached its quota. It was not applied, and is not retried."""

    @property
    def tenant(self) -> str:
        """The tenant's prefix, such as "tenants/acme/"."""
        return self.metadata.get("tenant", "")


class Unavailable(KvError):
    """The request was not applied because no node can currently serve it."""


class OutcomeUnknown(KvError):
    """The write may or may not have been applied. Retry with the same `request_id` to apply it only once."""


class DeadlineExceeded(KvError):
    """A read timed out."""


class Unauthenticated(KvError):
    """The server requires a credential, or rejected the token or certificate."""


class PermissionDenied(KvError):
    """The authenticated user lacks permission for the operation."""


class Corruption(KvError):
    """Data on the server is corrupt."""


class DecodeError(ValueError):
    """A stored value does not fit the type that was passed to `Entry.decode`."""

    def __init__(self, key: str, pointer: str, problem: str) -> None:
        super().__init__(key, pointer, problem)
        #: The entry's key.
        self.key = key
        #: The JSON Pointer of the part that does not fit, which is empty for the whole value.
        self.pointer = pointer
        self._problem = problem

    def __str__(self) -> str:
        location = f" at {self.pointer}" if self.pointer else ""
        return f"cannot decode key {self.key!r}{location}: {self._problem}"


class PermanentFailure(Exception):
    """A handler of `work` raises this to make its job a dead letter at once, because no retry can succeed."""


_BY_REASON: dict[str, type[KvError]] = {
    "KEY_NOT_FOUND": KeyNotFound,
    "FIELD_NOT_FOUND": FieldNotFound,
    "LEASE_NOT_FOUND": LeaseNotFound,
    "PATCH_FAILED": PatchFailed,
    "CLAIM_LOST": ClaimLost,
    "FEED_NOT_FOUND": FeedNotFound,
}
_BY_CODE: dict[str, type[KvError]] = {
    "INVALID_ARGUMENT": InvalidArgument,
    "ABORTED": VersionMismatch,
    "RESOURCE_EXHAUSTED": Overloaded,
    "UNAVAILABLE": Unavailable,
    "DEADLINE_EXCEEDED": DeadlineExceeded,
    "UNIMPLEMENTED": Unsupported,
    "DATA_LOSS": Corruption,
    "UNAUTHENTICATED": Unauthenticated,
    "PERMISSION_DENIED": PermissionDenied,
}


def lock_lost(name: str, consequence: str) -> LockLost:
    """Returns the error of a lock that was lost."""
    return LockLost(f"lock {name!r} was lost, so {consequence}", "ABORTED", "LOCK_LOST", {"key": name})


def from_rpc(error: grpc.RpcError, *, write: bool) -> KvError:
    """Returns the error of a call that failed in gRPC."""
    call = cast(Any, error)  # gRPC's errors also have the methods of a call, which its type stubs omit.
    status = status_pb2.Status()
    for name, value in call.trailing_metadata() or ():
        if name == _DETAILS_KEY:
            status.ParseFromString(value)
    return _build(call.code().name, call.details() or "", status.details, write=write)


def metadata_of(error: grpc.RpcError) -> tuple[Any, Any]:
    """Returns the metadata of an error: the initial and the trailing part."""
    call = cast(Any, error)
    return call.initial_metadata(), call.trailing_metadata()


def _may_be_transport(error: grpc.RpcError) -> bool:
    """True if gRPC or a proxy can produce the code of `error` at any point of a call."""
    return cast(Any, error).code().name in _MADE_BY_TRANSPORT


def is_slow_handshake(error: KvError) -> bool:
    """True if a node accepted the connection, but did not complete the handshake within the connect timeout."""
    return error.unsent and any(part in error.message for part in _SLOW_HANDSHAKE)


def from_status(status: status_pb2.Status, *, write: bool) -> KvError:
    """Converts the status in a session or pipeline response to an error."""
    code = _CODES.get(status.code, grpc.StatusCode.UNKNOWN)
    return _build(code.name, status.message, status.details, write=write)


def from_transport(message: str, *, write: bool) -> KvError:
    """Returns the error of a call that ended without a status."""
    return _build("UNAVAILABLE", message, (), write=write)


def _build(code: str, message: str, details: Iterable[Any], *, write: bool) -> KvError:
    info, retry = error_details_pb2.ErrorInfo(), error_details_pb2.RetryInfo()
    for detail in details:
        detail.Unpack(info)
        detail.Unpack(retry)
    reason = info.reason if info.domain == _DOMAIN else ""
    if not reason and code == "UNAVAILABLE" and message.startswith(_UNCONNECTED):
        advice = next((f"{advice}: " for part, advice in _ADVICE.items() if part in message), "")
        unreachable = Unavailable(f"no node can be reached, nothing was sent: {advice}{message}", code)
        unreachable.unsent = True
        return unreachable
    unknown = reason == "OUTCOME_UNKNOWN" or (write and not reason and code in _MADE_BY_TRANSPORT)
    if not reason and code in _TRANSPORT:
        code = "UNAVAILABLE"
    kind = OutcomeUnknown if unknown else _BY_REASON.get(reason) or _BY_CODE.get(code, KvError)
    if kind is VersionMismatch and reason != "VERSION_MISMATCH":
        kind = KvError
    if reason == "QUOTA" and "tenant" in info.metadata:
        kind = QuotaExceeded
    retry_after = retry.retry_delay.seconds + retry.retry_delay.nanos / 1e9
    return kind(message, code, reason, dict(info.metadata) if reason else None, retry_after)
