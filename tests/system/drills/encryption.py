"""Tests encryption at rest on real nodes, by searching their files for marker keys and values.

The search covers the data directories, node copies, TMPDIR, and the unlinked files that nodes have open.
"""

import argparse
import base64
import json
import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.system.harness import METRICS_PATH, SETUP_TIMEOUT, Node, child, require, run, serve_command, wait_ready, wait_until

KEY_MARKER = "Qx7keyMarker"
VALUE_MARKER = "Zw9valueMarker"
KEY_FILES = "kvstore.storage.encryption.key-files"
SETTINGS = ("kvstore.storage.memtable.max-size=256KB", "kvstore.storage.disk-free-min=10MB")
# The log must exceed one step of the converter, 1 MiB, so that a file stays half converted for a second.
DOCUMENTS = 1500
NO_RESTART_HELPS = 4


def contents(directory: Path) -> dict[Path, bytes]:
    """Reads all files below a directory that may be changing."""
    files = {}
    for path in (Path(parent, name) for parent, _, names in os.walk(directory) for name in names):
        with suppress(FileNotFoundError):
            files[path] = path.read_bytes()
    return files


def unlinked_files(node: Node) -> dict[Path, bytes]:
    files = {}
    for descriptor in Path(f"/proc/{node.process.pid}/fd").iterdir():
        with suppress(OSError):
            if (target := descriptor.readlink()).name.endswith(" (deleted)"):
                files[target] = descriptor.read_bytes()
    return files


def marked(files: dict[Path, bytes]) -> list[Path]:
    return [path for path, content in files.items() if KEY_MARKER.encode() in content or VALUE_MARKER.encode() in content]


def has_markers_everywhere(node: Node) -> bool:
    return {".sst", ".wal", ".manifest"} <= {path.suffix for path in marked(contents(node.directory))}


def series(node: Node, name: str) -> dict[str, float]:
    """Returns the values of a metric by their labels."""
    text = node.request(METRICS_PATH)[1].decode()
    return {labels: float(value) for labels, value in re.findall(rf"^{name}{{(.*)}} (\S+)$", text, re.MULTILINE)}


def is_converted(node: Node) -> bool:
    return "all data files match the encryption settings" in node.log.read_text()


class Drill:
    """A cluster, its key files, and the documents that it must hold."""

    def __init__(self, binary: str, size: int, rng: random.Random, stack: ExitStack) -> None:
        self.binary = os.path.abspath(binary)
        self.rng = rng
        self.stack = stack
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-")))
        self.nodes = [Node(f"n{index}", self.home, self.home) for index in range(size)]
        self.expected: dict[str, str] = {}

        self.scratch = self.home / "tmp"
        self.scratch.mkdir()
        for name in ("old", "new", "backup"):
            (self.home / name).write_bytes(rng.randbytes(32))

    def setting(self, keys: str) -> str:
        """Returns the setting for a space-separated list of key names."""
        return f"{KEY_FILES}=" + ",".join(name if name == "plaintext" else str(self.home / name) for name in keys.split())

    def serve(self, node: Node, keys: str, rate: str = "100MB") -> list[str]:
        settings = [*SETTINGS, self.setting(keys), f"kvstore.storage.encryption.rate={rate}"]
        return ["env", f"TMPDIR={self.scratch}", *serve_command(self.binary, node, self.nodes, settings)]

    def start(self, nodes: list[Node], keys: str) -> None:
        for node in nodes:
            node.log.write_text("")
            node.start(self.serve(node, keys), self.stack)
        wait_ready(self.nodes)

    def command(self, *arguments: str | Path) -> list[str]:
        endpoints = ",".join(f"http://{node.host}:{node.peer_port}" for node in self.nodes)
        return ["env", f"TMPDIR={self.scratch}", f"KVSTORE_ENDPOINTS={endpoints}", self.binary, *map(str, arguments)]

    def cli(self, *arguments: str | Path) -> str:
        return run(*self.command(*arguments))

    def load(self) -> None:
        for number in range(DOCUMENTS):
            self.expected[f"a/{KEY_MARKER}/{number}"] = VALUE_MARKER + base64.b64encode(self.rng.randbytes(600)).decode()

        source = self.home / "input.ndjson"
        source.write_text("".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in self.expected.items()))
        self.cli("batch", source, "--timeout=60s")

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Writes until the block ends. A failed write fails the drill."""
        stopping = threading.Event()

        def write() -> None:
            while not stopping.wait(0.05):
                key = f"live/{KEY_MARKER}/{len(self.expected)}"
                self.cli("put", key, json.dumps(VALUE_MARKER), "--timeout=60s")
                self.expected[key] = VALUE_MARKER

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stopping.set()
            writer.result()

    def change_keys(self, keys: str) -> None:
        """Restarts each node with `keys`, and kills it once while it converts a file."""
        with self.writing():
            for node in self.nodes:
                node.stop()
                node.start(self.serve(node, keys, rate="1MB"), self.stack)
                wait_until("a file is half converted", lambda: any(node.directory.glob("data/*/converting.tmp")), interval=0.002)
                node.stop(signal.SIGKILL)
                self.start([node], keys)
            wait_until("all files are converted", lambda: all(map(is_converted, self.nodes)))

    def remove_old_key(self, remaining: str) -> None:
        wait_until("status allows removing the key", lambda: "can be removed" in self.cli("status"))
        with self.writing():
            for node in self.nodes:
                require(1 in series(node, "kvstore_encryption_key_removable").values(), "the metric disagrees with status")
                node.stop(signal.SIGKILL)
                self.start([node], remaining)

    def reshard(self, keys: str) -> None:
        with child(self.command("cluster", "split", "--shards=3", "--yes"), stdout=subprocess.DEVNULL) as split:
            victim = self.rng.choice(self.nodes[1:])
            wait_until("a new shard exists", lambda: len(list(victim.directory.glob("data/lsm/engine-*"))) > 2, interval=0.01)
            victim.stop(signal.SIGKILL)
            self.start([victim], keys)
            require(split.wait(3 * SETUP_TIMEOUT) == 0, "the resharding failed")

    def restore(self) -> None:
        """Restores an encrypted backup under another prefix. The first attempt is killed, and leaves its scratch files behind."""
        target = (self.home / "target", f"--key-file={self.home / 'backup'}", "--timeout=60s")
        self.cli("backup", "create", *target)

        def has_decrypted_table() -> bool:
            return any(path.suffix == ".sst" and len(content) > 20_000 for path, content in contents(self.scratch).items())

        restore = ("backup", "restore", *target, "--prefix=a/", "--to=b/", "--existing=replace", "--yes")
        with child(self.command(*restore), stdout=subprocess.DEVNULL):
            wait_until("the restore has scratch files", has_decrypted_table, interval=0.002)

        self.cli(*restore)
        self.expected.update({f"b{key[1:]}": value for key, value in self.expected.items() if key.startswith("a/")})

    def check(self, stage: str, is_encrypted: bool) -> None:
        rows = map(json.loads, self.cli("scan", "--timeout=60s").splitlines())
        require({row["key"]: row["value"] for row in rows} == self.expected, f"{stage}: the documents differ")
        require(not marked(contents(self.scratch)), f"{stage}: scratch files have markers")

        for node in self.nodes:
            files = contents(node.directory) | unlinked_files(node)
            require(not any(".damaged" in str(path) for path in files), f"{stage}: {node.name} has quarantined files")
            if is_encrypted:
                require(not marked(files), f"{stage}: markers in {marked(files)}")
            else:
                wait_until("logs, tables and manifests have markers", lambda: has_markers_everywhere(node))
        print(f"{stage}: {'no markers' if is_encrypted else 'markers found'}, {len(self.expected)} documents", flush=True)

    def require_rejected(self, node: Node, command: list[str], code: int | None = None) -> None:
        """Runs a command that lacks a key, and that must not change any of the node's files."""
        before = contents(node.directory)
        result = subprocess.run(command, cwd=node.directory, capture_output=True, text=True, timeout=SETUP_TIMEOUT, check=False)
        output = result.stdout + result.stderr

        require(result.returncode != 0 and code in (None, result.returncode), f"exit code {result.returncode}: {output}")
        require("is encrypted with key" in output and "corrupt" not in output.lower(), f"an unclear error: {output}")
        require(contents(node.directory) == before, "the rejected command has changed files")


def encrypted_cluster(drill: Drill) -> None:
    drill.start(drill.nodes, "old")
    drill.load()
    drill.reshard("old")
    drill.restore()
    drill.check("resharded and restored", is_encrypted=True)

    drill.change_keys("new old")
    drill.remove_old_key("new")
    drill.check("rotated", is_encrypted=True)

    survivor = drill.nodes[0]
    for node in drill.nodes:
        node.stop(signal.SIGKILL)
    for keys in ("", "old", "plaintext"):
        drill.require_rejected(survivor, drill.serve(survivor, keys), NO_RESTART_HELPS)

    sources = [(node.directory / "data").rename(node.directory / "lost") for node in drill.nodes[:2]]
    recover = ("cluster", "recover", *map(str, sources), "--accept-loss", f"--data-dir={survivor.directory / 'data'}")
    drill.require_rejected(survivor, drill.command(*recover))
    drill.cli(*recover, f"--set={drill.setting('new')}")
    drill.nodes = [survivor]
    drill.start(drill.nodes, "new")
    drill.check("recovered", is_encrypted=True)


def existing_cluster(drill: Drill) -> None:
    drill.start(drill.nodes, "")
    drill.load()
    drill.check("unencrypted control", is_encrypted=False)

    drill.change_keys("old")
    drill.check("enabled", is_encrypted=True)

    drill.change_keys("plaintext old")
    drill.remove_old_key("")
    drill.check("disabled", is_encrypted=False)


def node_copy(drill: Drill) -> None:
    (node,) = drill.nodes
    data = node.directory / "data"
    copy = node.directory / "backups/copy"
    drill.start([node], "old")
    drill.load()
    drill.cli("role", "set", "marked", f"--read={KEY_MARKER}/")
    drill.cli("backup", "create", "--name=copy")

    node.stop()
    drill.start([node], "new old")
    wait_until("only the copy needs the old key", lambda: '"in_copies"' in drill.cli("status", "--output=json") and is_converted(node))
    require(node.metric("kvstore_encryption_key_removable") == 0, "a key that a copy needs is removable")
    copy = copy.rename(node.directory / "moved")
    wait_until("the old key is removable", lambda: node.metric("kvstore_encryption_key_removable") == 1)
    node.stop()

    for arguments, key in ((("engine", "verify", data), "new"), (("backup", "verify", copy), "old")):
        drill.require_rejected(node, drill.command(*arguments))
        require("torn" not in drill.cli(*arguments, f"--key-file={drill.home / key}"), "unused space counts as a torn write")

    shutil.rmtree(data)
    restore = ("backup", "restore", copy, f"--data-dir={data}", f"--node-id={node.name}")
    drill.require_rejected(node, drill.command(*restore, f"--set={drill.setting('new')}"))
    drill.cli(*restore, f"--set={drill.setting('new old')}")
    drill.start([node], "new")
    drill.check("node copy restored with another key", is_encrypted=True)

    # The restored data is in no log, so a new node must receive a Raft snapshot.
    joiner = Node("joiner", drill.home, drill.home)
    joiner.start([*drill.serve(joiner, "old"), f"--join={node.host}:{node.peer_port}"], drill.stack)
    drill.nodes.insert(0, joiner)
    wait_until("the snapshot is installed", lambda: sum(map(len, contents(joiner.directory / "data/lsm").values())) > 1 << 20)
    wait_ready(drill.nodes)
    drill.check("joined by a node with another key", is_encrypted=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", help="the binary")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options = parser.parse_args()
    print(f"--seed {options.seed}", flush=True)

    for scenario, size in ((node_copy, 1), (existing_cluster, 3), (encrypted_cluster, 3)):
        with ExitStack() as stack:
            drill = Drill(options.kvstore, size, random.Random(options.seed), stack)
            try:
                scenario(drill)
            except BaseException:
                for node in drill.nodes:
                    print(f"--- log of {node.name} ---\n{node.log_tail(3_000)}")
                raise


if __name__ == "__main__":
    main()
