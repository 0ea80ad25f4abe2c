"""A real, disposable server for tests. The pytest fixtures in `kvstore_pytest` are built on it.

>>> with Server() as server:
...     server.client().put("a", 1)
"""

import json
import os
import selectors
import subprocess
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from kvstore import AsyncClient, Client
from kvstore._security import NO_DIRECTORY

__all__ = ["Server"]

_START_SECONDS = 60.0
_STOP_SECONDS = 30.0
_LINE_MAX_BYTES = 1 << 16
_REMEDY = "set KVSTORE to the path of a kvstore binary, or put one on PATH"


class Server:
    """One node with free ports and temporary data. Call `close`, or use it as a context manager.

    The node also stops and deletes its data if this process is killed, because its standard input then closes.
    """

    #: The gRPC URL.
    endpoint: str
    #: The URL of the REST API.
    http: str
    #: The node's log file, which exists until the node stops.
    log: Path

    def __init__(
        self, settings: Mapping[str, str | float | bool] | None = None, *, binary: str | os.PathLike[str] | None = None
    ) -> None:
        """Starts the node and waits until it is ready. Raises `RuntimeError` if it cannot start.

        settings: server settings, such as {"kvstore.limits.value-size": 1024}.
        binary: the kvstore executable. Defaults to KVSTORE, or else `kvstore` on PATH.
        """
        program = os.fspath(binary or os.environ.get("KVSTORE") or "kvstore")
        command = [program, "test-server"]
        for name, value in (settings or {}).items():
            command += ["--set", f"{name}={str(value).lower() if isinstance(value, bool) else value}"]

        pipe = subprocess.PIPE
        try:
            self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)
        except OSError as error:
            raise RuntimeError(f"cannot run {program}: {error.strerror}; {_REMEDY}") from None
        self._owner: int | None = os.getpid()
        self._clients = ExitStack()

        try:
            ready = json.loads(self._read_line())
            self.endpoint = ready["grpc"]
            self.http = ready["http"]
            self.log = Path(ready["log"])
        except TimeoutError:
            raise RuntimeError(f"{program} was not ready within {_START_SECONDS:g} s: {self._stop()}") from None
        except ValueError, KeyError, TypeError:
            message = self._stop()
            if not message or "subcommand" in message:
                message += f"\n{_REMEDY}"
            raise RuntimeError(f"{program} test-server exited with {self._process.returncode}: {message}") from None
        except BaseException:
            self._stop()
            raise

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def client(self, **options: Any) -> Client:
        """Returns a client that is closed with the server. It ignores KVSTORE_ENDPOINTS and KVSTORE_SECURITY_DIR."""
        options["security"] = options.get("security") or NO_DIRECTORY
        return self._clients.enter_context(Client(self.endpoint, **options))

    def async_client(self, **options: Any) -> AsyncClient:
        """Like `client`, but the caller must close the result on its event loop, for example with `async with`."""
        options["security"] = options.get("security") or NO_DIRECTORY
        return AsyncClient(self.endpoint, **options)

    def close(self) -> None:
        """Stops the node and deletes its data. Raises `RuntimeError` if the node has crashed or does not stop."""
        # A forked child must not stop its parent's node.
        if self._owner != os.getpid():
            return
        self._owner = None

        try:
            self._clients.close()
        finally:
            message = self._stop()
        if self._process.returncode != 0:
            raise RuntimeError(f"the test server exited with {self._process.returncode}: {message}")

    def _read_line(self) -> bytes:
        output = self._process.stdout
        assert output is not None
        deadline = time.monotonic() + _START_SECONDS

        line = b""
        with selectors.DefaultSelector() as selector:
            selector.register(output, selectors.EVENT_READ)
            while b"\n" not in line and len(line) < _LINE_MAX_BYTES:
                if not selector.select(deadline - time.monotonic()):
                    raise TimeoutError
                if not (chunk := os.read(output.fileno(), _LINE_MAX_BYTES)):
                    break
                line += chunk
        return line

    def _stop(self) -> str:
        """Ends the process, and returns its error output."""
        with self._process as process:
            try:
                # Closing the pipe is not enough, because a forked child may have inherited it.
                _, errors = process.communicate(b"\n", _STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                return f"it was killed because it did not stop within {_STOP_SECONDS:g} s"
        return errors.decode(errors="replace").strip()
