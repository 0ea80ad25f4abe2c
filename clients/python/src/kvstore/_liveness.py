"""Detects that the node of a session is frozen.

Session operations have no deadline and may wait for an election, so silence alone does not end a session. Instead, a
silent session probes its node with GetRing, and ends if the probe times out too.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import grpc

from kvstore._clock import grpc_timeout
from kvstore._endpoints import Headers
from kvstore._fork import FORKS
from kvstore.errors import DeadlineExceeded, from_rpc
from kvstore.v1.kv_pb2 import GetRingRequest

if TYPE_CHECKING:
    from kvstore.v1.kv_pb2_grpc import KvServiceAsyncStub, KvServiceStub

#: Bounds on a probe's timeout, which is otherwise the client's timeout.
PROBE_MIN_SECONDS = 1.0
PROBE_MAX_SECONDS = 10.0


class Liveness:
    """Monitors one session, and calls `cancel` if its node stops responding while `waiting` returns true."""

    def __init__(
        self, timeout: float, headers: Headers, waiting: Callable[[], bool], cancel: Callable[[], object]
    ) -> None:
        self._timeout = min(max(timeout, PROBE_MIN_SECONDS), PROBE_MAX_SECONDS)
        self._headers = headers
        self._waiting = waiting
        self._cancel = cancel
        #: True if the session was waiting at the last check, and has received nothing since.
        self._silent = False
        #: The reason why the monitor cancelled the session, if it did.
        self.failure: str | None = None

    def responded(self) -> None:
        """Records that the session has received a response."""
        self._silent = False

    def monitor(self, stub: KvServiceStub, ended: threading.Event) -> None:
        """Runs until `ended` is set."""
        while not ended.wait(self._timeout / 2):
            if self._needs_probe():
                # gRPC raises ValueError if the client has just closed the channel.
                with FORKS, suppress(ValueError):
                    try:
                        stub.GetRing(GetRingRequest(), timeout=grpc_timeout(self._timeout), metadata=self._headers)
                    except grpc.RpcError as failure:
                        self._probe_failed(failure)

    async def monitor_async(self, stub: KvServiceAsyncStub) -> None:
        """Runs until it is cancelled."""
        while True:
            await asyncio.sleep(self._timeout / 2)
            if self._needs_probe():
                try:
                    await stub.GetRing(GetRingRequest(), timeout=grpc_timeout(self._timeout), metadata=self._headers)
                except grpc.RpcError as failure:
                    self._probe_failed(failure)

    def _needs_probe(self) -> bool:
        was_silent = self._silent
        self._silent = self._waiting()
        return was_silent and self._silent

    def _probe_failed(self, failure: grpc.RpcError) -> None:
        if self._silent and isinstance(from_rpc(failure, write=False), DeadlineExceeded):
            self.failure = f"the node has not responded for more than {self._timeout:g} seconds"
            self._cancel()
