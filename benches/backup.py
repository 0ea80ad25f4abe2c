"""Tells what backups cost, and how fast they go both ways: benches/run backup [--help]

Starts three nodes with 16 shards on an empty directory and stores documents. Then it compares

* a first backup into a directory with `cp` of the same files,
* puts beside backups with puts without them, by their 99th percentile,
* a restore into a node by itself with `kvstore batch` into another one,

and tells for how long writes of a shard were held back. The bars are those of docs/performance.md.
"""

# mypy: no-warn-return-any

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from tests.system.harness import ROOT, Node, cluster

START_SECONDS_MAX = 60
VALUE_BYTES = 1_000
#: Puts a second beside backups, and their keys.
RATE, KEYS = 500, 10_000
#: Time between two backups.
PAUSE_SECONDS = 2


class Cluster:
    """The commands and measurements of running nodes."""

    def __init__(self, options: argparse.Namespace, nodes: list[Node]) -> None:
        self.options = options
        self.grpc = [node.grpc_url for node in nodes]
        self.http = [node.http_url for node in nodes]

    def run(self, *arguments: str) -> str:
        """Runs a command against the cluster, and returns what it prints."""
        environment = {**os.environ, "KVSTORE_ENDPOINTS": ",".join(self.grpc)}
        command = [self.options.kvstore, *arguments]
        done = subprocess.run(command, env=environment, text=True, stdout=subprocess.PIPE, check=False)
        if done.returncode:
            sys.exit(f"{' '.join(arguments)}: status {done.returncode}")
        return done.stdout

    def puts(self, seconds: float) -> float:
        """Overwrites at an even rate. Returns the 99th percentile in milliseconds."""
        load = {
            "workload": "put",
            "keys": KEYS,
            "connections": len(self.grpc),
            "rate": RATE,
            "rounds": 1,
            "warmup": "1s",
            "duration": f"{seconds:.0f}s",
            "output": "json",
        }
        told = self.run("bench", *(part for name, value in load.items() for part in (f"--{name}", str(value))))
        return json.loads(told)["product"]["rounds"][0]["p99_us"] / 1e3

    def held(self) -> list[tuple[float, int]]:
        """Returns how many shards were held back for up to so many seconds, over all nodes."""
        counts: dict[float, int] = {}
        for address in self.http:
            with urllib.request.urlopen(f"{address}/actuator/prometheus", timeout=10) as answer:
                text = answer.read().decode()
            for bound, count in re.findall(
                r'^kvstore_writes_held_seconds_bucket\{le="([^"]+)"\} (\d+)', text, re.MULTILINE
            ):
                counts[float(bound)] = counts.get(float(bound), 0) + int(count)
        return sorted(counts.items())


@contextmanager
def running(options: argparse.Namespace, directory: Path, count: int, *settings: str) -> Iterator[Cluster]:
    with cluster(options.kvstore, count, settings, directory, START_SECONDS_MAX) as nodes:
        yield Cluster(options, nodes)


def timed(work: Callable[[], object]) -> float:
    """Returns the seconds that `work` takes, with its writes on the disk."""
    os.sync()
    begun = time.monotonic()
    work()
    os.sync()
    return time.monotonic() - begun


def size(directory: Path) -> int:
    """Returns the bytes of all files below a directory."""
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def write_documents(path: Path, count: int) -> None:
    """Writes documents that do not compress to nothing."""
    with open(path, "w", encoding="utf-8") as file:
        for number in range(count):
            text = os.urandom(VALUE_BYTES // 2).hex()
            file.write(f'{{"key": "doc/{number:08}", "value": "{text}"}}\n')


def parse() -> argparse.Namespace:
    """Reads the command line."""
    program = ROOT / "target/dist/kvstore"
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--kvstore", default=str(program), help="default: %(default)s")
    parser.add_argument("--documents", type=int, default=200_000, help="of 1 KB; default: %(default)s")
    parser.add_argument("--seconds", type=float, default=20, help="of the puts; default: %(default)s")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="on a disk; default: %(default)s")
    parser.add_argument("--rate", default="64MB", help="kvstore.backup.rate; default: %(default)s")
    options = parser.parse_args()
    options.kvstore = os.path.abspath(options.kvstore)
    return options


def say(what: str, figure: float, unit: str, bar: float, least: bool) -> None:
    """Prints a figure beside its bar."""
    met = figure >= bar if least else figure <= bar
    print(
        f"{what}: {figure:.2f}{unit} (bar: {'at least' if least else 'at most'} {bar}{unit}, {'met' if met else 'MISSED'})",
        flush=True,
    )


def main() -> None:
    """Measures all of it."""
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda *_: sys.exit("interrupted"))
    options = parse()
    with tempfile.TemporaryDirectory(dir=options.dir, prefix="kvstore-backup-") as home:
        directory, backups = Path(home), Path(home) / "backups"
        documents = directory / "documents.ndjson"
        write_documents(documents, options.documents)
        settings = ["kvstore.hash-ring.split-at-start=true", f"kvstore.backup.rate={options.rate}"]
        with running(options, directory, 3, *settings) as many:
            many.run("batch", str(documents))
            # Flushes and compactions of the documents belong to no figure.
            many.puts(options.seconds / 2)
            os.sync()
            quiet = [many.puts(options.seconds / 2)]
            made = timed(lambda: many.run("backup", "create", str(backups)))
            copied = timed(lambda: shutil.copytree(backups, directory / "copy"))
            print(f"backup of {size(backups) / 1e6:.0f} MB: {made:.1f} s; cp: {copied:.1f} s")
            say("backup, times the speed of cp", copied / made, "", 0.7, least=True)
            over = threading.Event()

            def back_up() -> None:
                while not over.wait(PAUSE_SECONDS):
                    many.run("backup", "create", str(backups))

            making = threading.Thread(target=back_up)
            making.start()
            beside = many.puts(options.seconds)
            over.set()
            making.join()
            quiet.append(many.puts(options.seconds / 2))
            print(f"p99 of puts: {beside:.2f} ms beside backups, {quiet[0]:.2f} and {quiet[1]:.2f} ms without")
            say("p99 beside backups, times the quiet one", beside / median(quiet), "", 1.5, least=False)
            held = many.held()
            count = held[-1][1]
            bound = next(bound for bound, upto in held if upto >= 0.99 * count)
            say(f"99 % of {count} holds of a shard, at most", 1e3 * bound, " ms", 50, least=False)
        with running(options, directory, 1) as one:
            stored = timed(lambda: one.run("batch", str(documents)))
        with running(options, directory, 1) as other:
            restored = timed(lambda: other.run("backup", "restore", str(backups)))
        print(f"restore: {restored:.1f} s; kvstore batch: {stored:.1f} s")
        say("restore, times the speed of batch", stored / restored, "", 0.5, least=True)


if __name__ == "__main__":
    main()
