"""Raw `Multiplex` streams for system tests, which need behavior that no client library has.

Importing this module restarts the program in the Python client's test environment, which has gRPC.
"""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.system.harness import ROOT, run

CLIENT = ROOT / "clients/python"
if Path(sys.prefix) != (environment := CLIENT / run(CLIENT / "make-venv").strip()):
    os.execv(environment / "bin/python", [str(environment / "bin/python"), *sys.orig_argv[1:]])
sys.path.append(str(CLIENT / "src"))

import grpc  # type: ignore[import-untyped]
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-not-found]
from kvstore.v1 import kv_pb2

SERVICE = "/kvstore.v1.PipelineService"
ORDERED = (("kvstore-ordered", "1"),)


def connect(port: int, ca: Path | None = None) -> Any:
    """Returns a channel with a connection of its own."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
    if ca:
        return grpc.aio.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(ca.read_bytes()), options)
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}", options)


def message(method: str, requests: Sequence[bytes]) -> bytes:
    calls = [kv_pb2.PipelinedCall(method=method, request=request) for request in requests]
    return bytes(kv_pb2.PipelineRequest(calls=calls).SerializeToString())


def gets(keys: Sequence[str]) -> bytes:
    return message("Get", [kv_pb2.GetRequest(key=key).SerializeToString() for key in keys])


def puts(keys: Sequence[str]) -> bytes:
    return message("Put", [kv_pb2.PutRequest(key=key, value="1").SerializeToString() for key in keys])


class Stream:
    """An error ends `send` and `receive` with a false result, and `status` returns it."""

    def __init__(self, channel: Any, headers: Sequence[tuple[str, str]] = (), rpc: str = "Multiplex") -> None:
        self.call = channel.stream_stream(f"{SERVICE}/{rpc}", None, kv_pb2.PipelineResponse.FromString)(metadata=headers)

    async def is_accepted(self) -> bool:
        """Waits for the response headers, without sending a message."""
        return "kvstore-sequences" in await self.call.initial_metadata()

    async def send(self, encoded: bytes) -> bool:
        # The public `write` replaces the node's status with INTERNAL if the stream ends during the write.
        await self.call._metadata_sent.wait()
        if self.call.done():
            return False
        try:
            await self.call._cython_call.send_serialized_message(encoded)
        except grpc.aio.InternalError:
            return False
        return True

    async def receive(self) -> list[Any]:
        """Returns the results of the next message that has any."""
        try:
            while (response := await self.call.read()) is not grpc.aio.EOF:
                if response.results:
                    return list(response.results)
        except grpc.RpcError:
            pass
        return []

    async def status(self) -> tuple[str, str]:
        """Waits for the end of the stream, and returns the code and the kvstore reason, which may be empty."""
        details = (await self.call.trailing_metadata()).get("grpc-status-details-bin", b"")
        info = error_details_pb2.ErrorInfo()
        for detail in status_pb2.Status.FromString(details).details:
            detail.Unpack(info)
        return (await self.call.code()).name, info.reason
