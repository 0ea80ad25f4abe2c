"""Measures writes that read uncached documents from a slow disk, and cached gets beside them. See benches/README.md.

Needs Linux, a C compiler and dynamically linked binaries.
"""

import argparse
import asyncio
import json
import mmap
import random
import re
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import takewhile
from pathlib import Path

from tests.system.harness import ROOT, SETUP_TIMEOUT, Failure, Node, child, require, run, serve_command, wait_ready

# A document fills a block, so reading one document caches no other.
DOCUMENT = {"text": "x" * 4096}
BATCH_DOCUMENTS = 250
SETTINGS = ["kvstore.storage.block-cache.max-size=16MB"]
HOT_KEYS = 16
HOT_RATE = 600

# The method, the body, and a pattern that the response must contain.
WRITES = {
    "delete": ("DELETE", "", rb'"deleted": ?true'),
    "patch": ("PATCH", '{"text":null}', rb'"version"'),
}


class SlowDisk:
    """Builds slow-reads.c, and shares its state with the nodes."""

    def __init__(self, home: Path) -> None:
        library = home / "slow-reads.so"
        run("cc", "-O2", "-shared", "-fPIC", "-o", library, ROOT / "benches/slow-reads.c")

        path = home / "slow-reads"
        path.write_bytes(bytes(16))
        with path.open("r+b") as file:
            self.state = mmap.mmap(file.fileno(), 0)
        self.wrapper = ["env", f"LD_PRELOAD={library}", f"SLOW_READS={path}"]

    def start(self, delay_ms: float) -> None:
        """Delays all further reads, and resets their count."""
        struct.pack_into("QQ", self.state, 0, round(delay_ms * 1000), 0)

    def reads(self) -> int:
        return int(struct.unpack_from("QQ", self.state)[1])


def endpoint(node: Node) -> str:
    return f"--endpoint=http://{node.host}:{node.peer_port}"


def request(method: str, path: str, body: str) -> bytes:
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = f"host: localhost\r\ncontent-type: {content_type}\r\ncontent-length: {len(body)}"
    return f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode()


async def run_client(node: Node, requests: Iterator[bytes], expected: bytes) -> int:
    """Sends one request at a time, and returns their number."""
    reader, writer = await asyncio.open_connection(node.host, node.http_port)
    count = 0
    with closing(writer):
        for message in requests:
            writer.write(message)
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"content-length: (\d+)", head)
            body = await reader.readexactly(int(length[1]) if length else 0)
            require(head.startswith(b"HTTP/1.1 200") and re.search(expected, body), f"unexpected response: {body!r}")
            count += 1
    return count


async def run_clients(nodes: Sequence[Node], clients: int, requests: Iterable[bytes], expected: bytes = b"") -> int:
    shared = iter(requests)
    return sum(await asyncio.gather(*(run_client(nodes[index % len(nodes)], shared, expected) for index in range(clients))))


def load(binary: str, nodes: Sequence[Node], keys: Sequence[str]) -> None:
    """Stores the documents, and moves them into SSTables."""
    batches = (dict.fromkeys(keys[start : start + BATCH_DOCUMENTS], DOCUMENT) for start in range(0, len(keys), BATCH_DOCUMENTS))
    asyncio.run(run_clients(nodes, 1, (request("POST", "/api/v1/kv/batch?values=json", json.dumps(batch)) for batch in batches)))

    for node in nodes:
        run(binary, "flush", endpoint(node))
        run(binary, "compact", endpoint(node))


def hot_gets(binary: str, nodes: Sequence[Node], seconds: float) -> list[str]:
    pace = [f"--rate={HOT_RATE}", f"--duration={round(seconds * 1000)}ms", "--warmup=0s", "--rounds=1"]
    return [binary, "bench", *map(endpoint, nodes), f"--connections={len(nodes)}", f"--keys={HOT_KEYS}", "--output=json", *pace]


def measure(binary: str, size: int, options: argparse.Namespace) -> str:
    """Runs the workload on a new cluster, and returns its row of the output."""
    with tempfile.TemporaryDirectory(prefix="kvstore-", dir=options.dir) as directory, ExitStack() as stack:
        home = Path(directory)
        disk = SlowDisk(home)
        nodes = [Node(f"n{index}", home, home) for index in range(size)]
        for node in nodes:
            node.start(disk.wrapper + serve_command(binary, node, nodes, SETTINGS), stack)
        wait_ready(nodes)

        keys = [f"cold{number:09}" for number in range(options.keys)]
        load(binary, nodes, keys)
        random.Random(options.seed).shuffle(keys)
        run(*hot_gets(binary, nodes, 0.1))  # Stores the hot keys.

        disk.start(options.delay_ms)
        gets = stack.enter_context(child([*hot_gets(binary, nodes, options.seconds), "--no-preload"], stdout=subprocess.PIPE))
        method, body, expected = WRITES[options.write]
        requests = (request(method, f"/api/v1/json/{key}", body) for key in takewhile(lambda _: gets.poll() is None, keys))

        started = time.monotonic()
        writes = asyncio.run(run_clients(nodes, options.clients, requests, expected))
        rate = writes / (time.monotonic() - started)

        output = gets.communicate(timeout=SETUP_TIMEOUT)[0]
        require(gets.returncode == 0, "the cached gets failed")
        require(writes < len(keys), f"the writes used all {len(keys)} keys; increase --keys")
        require(disk.reads(), "no read was delayed; use a dynamically linked binary")

        latency = json.loads(output)["product"]["latency_us"]["all"]
        reads = disk.reads() / writes / size
        return f"{size:5} {rate:9.0f} {reads:12.2f} {latency['p50'] / 1000:11.1f} {latency['p99'] / 1000:11.1f}  {binary}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binaries", nargs="*", default=[str(ROOT / "target/dist/kvstore")], help="the binaries to compare")
    parser.add_argument("--nodes", type=int, choices=(1, 3), help="measure only this cluster size")
    parser.add_argument("--write", choices=WRITES, default="delete", help="the kind of write")
    parser.add_argument("--clients", type=int, default=64, help="concurrent writes")
    parser.add_argument("--delay-ms", type=float, default=5, help="the time of a disk read")
    parser.add_argument("--seconds", type=float, default=4, help="the duration of each measurement")
    parser.add_argument("--keys", type=int, default=30_000, help="documents, each of which is written at most once")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="determines the order of the keys")
    parser.add_argument("--dir", help="the parent of the data directories")
    options = parser.parse_args()

    print(f"{options.write}, {options.clients} clients, {options.delay_ms} ms per disk read, seed {options.seed}")
    print("nodes  writes/s  reads/write  get p50 ms  get p99 ms  binary", flush=True)
    for size in [options.nodes] if options.nodes else [1, 3]:
        for binary in options.binaries:
            print(measure(binary, size, options), flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
