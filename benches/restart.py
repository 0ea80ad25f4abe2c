"""Measures how long writes stop when all nodes of a local cluster restart under load.

Each round sends a signal to every node, waits until all have exited, and starts them again. It prints the seconds that each phase took:

    exit    from the signal until the last process has exited
    open    from then until every node has opened its storage and replayed its log
    elect   from then until every writer has had a write acknowledged
    total   the sum, which is the outage that a client sees
"""

import argparse
import http.client
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from tests.system.harness import Node, serve_command, wait_until

TIMEOUT = 60.0
DOCUMENT = '"' + "x" * 200 + '"'


def time_when(what: str, condition: Callable[[], bool]) -> float:
    """Returns the time at which the condition became true."""
    wait_until(what, condition, TIMEOUT, interval=0.01)
    return time.monotonic()


def start(commands: dict[Node, list[str]], stack: ExitStack) -> float:
    """Starts the nodes, and returns the time at which all had opened their storage."""
    log_offsets = {node: node.log.stat().st_size for node in commands}
    for node, command in commands.items():
        node.start(command, stack)

    def is_open(node: Node) -> bool:
        node.require_running()
        with node.log.open("rb") as log:
            log.seek(log_offsets[node])
            return b"joined the cluster" in log.read()

    return time_when("all nodes have opened their storage", lambda: all(map(is_open, commands)))


class Writer(threading.Thread):
    """Writes one key through one node, and retries after every error."""

    def __init__(self, port: int, key: str, pause: float) -> None:
        super().__init__(daemon=True)
        self.port, self.key, self.pause = port, key, pause
        self.last_acknowledged_was_sent = 0.0

    def run(self) -> None:
        while True:
            try:
                self.write_until_error()
            except (OSError, http.client.HTTPException):
                pass  # The node is down.
            time.sleep(0.02)

    def write_until_error(self) -> None:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            while True:
                sent = time.monotonic()
                connection.request("PUT", f"/api/v1/json/{self.key}", DOCUMENT)
                response = connection.getresponse()
                response.read()
                if response.status != 200:
                    return
                self.last_acknowledged_was_sent = sent
                time.sleep(self.pause)


def wait_for_writes(writers: list[Writer], since: float) -> float:
    return time_when("writes succeed", lambda: all(writer.last_acknowledged_was_sent > since for writer in writers))


def restart(nodes: list[Node], writers: list[Writer], stop: signal.Signals, start_all: Callable[[], float]) -> list[float]:
    """Restarts all nodes, and returns the duration of each phase and their sum."""
    signalled = time.monotonic()
    for node in nodes:
        node.process.send_signal(stop)
    exited = time_when("all nodes have exited", lambda: all(node.process.poll() is not None for node in nodes))
    opened = start_all()
    resumed = wait_for_writes(writers, exited)
    return [exited - signalled, opened - exited, resumed - opened, resumed - signalled]


def store_keys(program: Path, port: int, count: int) -> None:
    lines = "".join(f'{{"key": "bulk-{index}", "value": {DOCUMENT}}}\n' for index in range(count))
    command = [str(program), "batch", "--endpoint", f"http://127.0.0.1:{port}"]
    subprocess.run(command, input=lines, text=True, stdout=subprocess.DEVNULL, check=True)


def print_row(label: str, seconds: list[float]) -> None:
    print(f"{label:16}" + "".join(f"{value:7.2f}" for value in seconds), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", nargs="?", type=Path, default=Path("target/dist/kvstore"))
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5, help="restarts for each signal")
    parser.add_argument("--writers", type=int, default=48)
    parser.add_argument("--pause", type=float, default=0.0, help="seconds between two writes of a writer")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of the load before each restart")
    parser.add_argument("--keys", type=int, default=0, help="keys to store before each restart, to lengthen the log")
    parser.add_argument("--keep", type=Path, help="a new directory in which to keep the nodes' data and logs")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of all nodes")
    args = parser.parse_args()

    with ExitStack() as stack:
        home = args.keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-restart-")))
        home.mkdir(parents=True, exist_ok=True)
        nodes = [Node(f"n{index}", home, home) for index in range(args.nodes)]
        commands = {node: serve_command(args.program, node, nodes, args.set) for node in nodes}
        start(commands, stack)
        writers = [Writer(nodes[index % args.nodes].http_port, f"key-{index}", args.pause) for index in range(args.writers)]
        for writer in writers:
            writer.start()
        wait_for_writes(writers, time.monotonic())

        print(f"{'':16}   exit   open  elect  total")
        for stop in (signal.SIGTERM, signal.SIGKILL):
            rows = []
            for _ in range(args.rounds):
                if args.keys:
                    store_keys(args.program.resolve(), nodes[0].peer_port, args.keys)
                time.sleep(args.seconds)
                rows.append(restart(nodes, writers, stop, lambda: start(commands, stack)))
                print_row(stop.name, rows[-1])
            print_row(f"{stop.name} median", [statistics.median(column) for column in zip(*rows, strict=True)])


if __name__ == "__main__":
    main()
