"""Drives a client's `caller` program, which makes concurrent calls on request.

The program's arguments are its mode and its variant. The mode is `on` or `off` for the pipelining option, or `header`
to add the header `x-caller` in the way that the client documents. Each input line is a burst of calls separated by
semicolons, each `ID get|put KEY VALUE TIMEOUT_MS CANCEL_MS`, where a CANCEL_MS of 0 means never. The program prints
`ID ok VERSION VALUE`, `ID missing`, `ID failed` if the call had no effect, or `ID unknown` for each.
"""

import itertools
import math
import os
import subprocess
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

CLIENTS = Path(__file__).resolve().parents[1]
PYTHON = str(CLIENTS / "python/.venv/test/bin/python")
RUST = CLIENTS.parent / "target/rust-client"
WAIT_SECONDS = 60
LONG_TIMEOUT_MS = 30_000


@dataclass
class Language:
    directory: str
    caller: list[str]
    suite: list[str]
    variants: tuple[str, ...] = ("grpc",)


LANGUAGE = {
    "Go": Language("go", ["go", "run", "./internal/caller"], ["go", "test", "-count=1", "-run", "^TestConformance$"]),
    "Java": Language("java", ["./run-class", "Caller"], ["./run-class", "ConformanceTest"]),
    "Python": Language(
        "python",
        [PYTHON, "tests/caller.py"],
        [PYTHON, "-m", "pytest", "-q", "tests/test_conformance.py", "-k", "not session"],
        ("asyncio", "threads"),
    ),
    "Rust": Language("rust", [str(RUST / "caller")], [str(RUST / "conformance")]),
    "TypeScript": Language(
        "typescript",
        ["node", "dist/tests/caller.js"],
        ["node", "--test", "dist/tests/conformance.test.js"],
        ("grpc", "grpc-web"),
    ),
}[os.environ["PIPELINING_CLIENT"]]


@dataclass
class Call:
    method: str
    key: str
    value: str = "0"
    timeout_ms: int = LONG_TIMEOUT_MS
    cancel_ms: int = 0
    started: float = 0.0
    ended: float = math.inf
    outcome: str = ""
    version: int = 0
    done: threading.Event = field(default_factory=threading.Event, repr=False)

    def wait(self):
        assert self.done.wait(WAIT_SECONDS), f"no result for {self}"
        return self.outcome


def environment(**variables):
    """Returns the environment of a client, without the settings of any other cluster."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("KVSTORE_")}
    return {**inherited, "PYTHONPATH": str(CLIENTS / "python/src"), **variables}


class Caller:
    def __init__(self, process):
        self.process = process
        self.ids = itertools.count()
        self.pending = {}
        self.lock = threading.Lock()
        threading.Thread(target=self.read, daemon=True).start()

    def start(self, calls):
        with self.lock:
            words = []
            for call in calls:
                number = next(self.ids)
                self.pending[number] = call
                call.started = time.monotonic()
                words.append(f"{number} {call.method} {call.key} {call.value} {call.timeout_ms} {call.cancel_ms}")
            print(";".join(words), file=self.process.stdin, flush=True)
        return calls

    def run(self, calls):
        return [call.wait() for call in self.start(calls)]

    def read(self):
        for line in self.process.stdout:
            number, outcome, *result = line.split()
            call = self.pending.pop(int(number))
            call.ended = time.monotonic()
            call.outcome = outcome
            if result:
                call.version, call.value = int(result[0]), result[1]
            call.done.set()


@contextmanager
def caller(endpoints, mode, variant):
    options = {"cwd": CLIENTS / LANGUAGE.directory, "env": environment(KVSTORE_ENDPOINTS=endpoints), "text": True}
    command = [*LANGUAGE.caller, mode, variant]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options) as process:
        try:
            yield Caller(process)
            process.stdin.close()
            assert process.wait(WAIT_SECONDS) == 0
        finally:
            process.kill()
