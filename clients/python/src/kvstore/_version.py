"""The cluster version check, which prevents an older node from silently ignoring a new request field.

This module does no I/O and does not sleep.
"""

import time

from kvstore import _arguments as arguments
from kvstore._operations import Operation
from kvstore.errors import DeadlineExceeded, Unsupported
from kvstore.v1 import kv_pb2

#: How long a node that has just started may report a lower version.
STARTUP_SECONDS = 3.0
RETRY_SECONDS = 0.1

CLUSTER_VERSION: Operation[int] = Operation(
    "get_ring",
    kv_pb2.GetRingRequest(),
    lambda response: 0 if response is None else int(response.cluster_version),
    missing="UNIMPLEMENTED",
)


class VersionCheck:
    """One check, which shares the timeout of the call that needs it."""

    def __init__(self, timeout: float, required: int) -> None:
        self._required = required
        now = time.monotonic()
        self._deadline = now + arguments.timeout(timeout)
        self._retry_until = now + min(STARTUP_SECONDS, timeout / 2)

    def time_left(self) -> float:
        """Returns the seconds left for the call. Raises if the deadline has passed."""
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise DeadlineExceeded("the cluster version check timed out; nothing was sent", "DEADLINE_EXCEEDED")
        return left

    def wait_after(self, version: int) -> float:
        """Returns the seconds until the next attempt after a version that is too low, or raises `Unsupported`."""
        if time.monotonic() + RETRY_SECONDS < self._retry_until:
            return RETRY_SECONDS
        message = (
            f"this request needs cluster version {self._required}, but the node reports {version};"
            " upgrade all nodes and run `kvstore cluster upgrade`"
        )
        raise Unsupported(message, "FAILED_PRECONDITION", "FAILED_PRECONDITION")
