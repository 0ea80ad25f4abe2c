"""Makes the fixtures of whole directories with a program of an earlier release: tests/fixtures/make PROGRAM NAME

Writes NAME-alone.tar.gz, NAME-cluster.tar.gz and NAME-backup.tar.gz to tests/fixtures, and NAME.ndjson with all documents as
`kvstore scan` prints them. Nodes are killed, so that their logs hold what no table has. `it::compatibility::released_data` opens each of them.

From release 0.2.0 on, NAME-cluster-backups.tar.gz has a cluster backup of a plain node and, if the release has them, of a node in etcd mode
and of a resharded node, each with its scan, for `it::compatibility::released_variants`.

From release 0.4.0 on, NAME-variants.tar.gz has a sled node, an etcd-mode node, a cluster that was killed during its split, a cluster
backup and restore points, each with its scan, for `it::compatibility::released_variants`.

From release 0.6.0 on, NAME-features.tar.gz has an encrypted node with history and quotas, for `it::compatibility::released_features`.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from tests.system.harness import ROOT, free_ports

# So few shards, and memtables so small, that tables, logs and several levels are there.
SETTINGS = {"kvstore.hash-ring.shards": "2", "kvstore.storage.memtable.max-size": "64KB", "kvstore.raft.snapshot-log-size": "32KB"}
TTL = 20 * 365 * 24 * 3600
DEADLINE = 60.0


def supports_version_2(program: str) -> bool:
    """Returns true from release 0.2.0 on, which added transactions."""
    return "\n  txn " in subprocess.check_output([program, "--help"], text=True)


def supports_version_3(program: str) -> bool:
    """Returns true from release 0.3.0 on, which added leases."""
    return "\n  lease " in subprocess.check_output([program, "--help"], text=True)


def supports_version_4(program: str) -> bool:
    """Returns true from release 0.4.0 on, which added indexes."""
    return "\n  index " in subprocess.check_output([program, "--help"], text=True)


def supports_version_5(program: str) -> bool:
    """Returns true from release 0.5.0 on, which added resharding and `node links`."""
    return "\n  links " in subprocess.check_output([program, "node", "--help"], text=True)


def supports_version_6(program: str) -> bool:
    """Returns true from release 0.6.0 on, which added quotas."""
    return "\n  quota " in subprocess.check_output([program, "--help"], text=True)


def start(program: str, directory: Path, name: str, http: int, grpc: int, members: str, extra: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a node whose data lies in `directory`/`name`."""
    settings = {
        **SETTINGS,
        **(extra or {}),
        "server.port": str(http),
        "kvstore.grpc.port": str(grpc),
        "kvstore.node.id": name,
        "kvstore.storage.data-dir": str(directory / name),
        "kvstore.backup.dir": str(directory / "backups"),
    }
    if members:
        settings["kvstore.cluster.members"] = members
        if supports_version_3(program):
            settings.setdefault("kvstore.hash-ring.split-at-start", "true")
    arguments = [argument for key, value in settings.items() for argument in ("--set", f"{key}={value}")]
    return subprocess.Popen([program, "serve", *arguments], cwd=directory, stdout=subprocess.DEVNULL)


def run(program: str, grpc: int, *arguments: str, text: str | None = None) -> str:
    """Runs a command against a node, again until it succeeds."""
    environment = {**os.environ, "KVSTORE_ENDPOINTS": f"http://127.0.0.1:{grpc}"}
    until = time.monotonic() + DEADLINE
    while True:
        done = subprocess.run([program, *arguments], env=environment, input=text, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return done.stdout
        if time.monotonic() > until:
            sys.exit(f"kvstore {' '.join(arguments)}: {done.stderr}")
        time.sleep(0.2)


def send_version_3_commands(program: str, grpc: int) -> None:
    """Leaves patches, a multi-key transaction and leases in the log. The live lease has no keys, because it will expire."""
    run(program, grpc, "patch", "doc/0001", '{"merged":true}')
    run(program, grpc, "patch", "doc/0002", '[{"op":"remove","path":"/pad"}]')
    run(program, grpc, "txn", *(f"--add=sum/{number}=1" for number in range(8)))

    lease = run(program, grpc, "lease", "grant", "3600").strip()
    for number in range(8):
        run(program, grpc, "put", f"leased/{number}", "1", "--lease", lease)
    run(program, grpc, "put", "leased/0", '"detached"')
    run(program, grpc, "lease", "revoke", lease)
    run(program, grpc, "lease", "grant", "3600")


def fill(program: str, grpc: int, is_etcd: bool = False) -> None:
    """Stores documents of every kind: flushed, only in the log, overwritten, deleted, raw and, outside etcd mode, expiring."""
    lines = [json.dumps({"key": f"doc/{number:04}", "value": {"number": number, "pad": "x" * (number % 200)}}) for number in range(1500)]
    run(program, grpc, "batch", text="\n".join(lines))
    run(program, grpc, "flush")
    if supports_version_3(program) and not is_etcd:
        send_version_3_commands(program, grpc)
    run(program, grpc, "put", "doc/0007", '{ "spaces":  "stay" }', "--request-id", "seventh")
    run(program, grpc, "delete", "doc/0008")
    run(program, grpc, "put", "städte/Köln", '"Dom"', *([] if is_etcd else ["--ttl", str(TTL)]))
    run(program, grpc, "put", "raw", "--raw", "\x01\x02 not JSON")


def pack(directory: Path, names: list[str], target: Path) -> None:
    """Packs folders of `directory`; zeros of logs that were made ahead cost nothing."""
    with tarfile.open(target, "w:gz", compresslevel=9) as archive:
        for name in names:
            archive.add(directory / name, arcname=name)


def wait_for_point(program: str, grpc: int, target: Path) -> None:
    """Waits until a restore point has all earlier writes. That takes two points, because a snapshot may precede its point's time."""
    for _ in range(2):
        started = time.time()
        while True:
            run(program, grpc, "put", "heartbeat", "1")
            windows = run(program, grpc, "backup", "list", str(target), "--windows", "-o", "json")
            if any(json.loads(line)["lastMs"] > started * 1000 for line in windows.splitlines()):
                break
            if time.time() > started + DEADLINE:
                sys.exit(f"no new restore point in {target} after {DEADLINE} s")
            time.sleep(0.5)


def fill_features(program: str, grpc: int, directory: Path) -> None:
    """Writes history, quota and index rows to both tables and the log, and backs them up in every format."""

    def send(*lines: str) -> None:
        for line in lines:
            run(program, grpc, *line.split())

    send("put config/pool 10", "backup schedule --every 7d --continuous 1h --point-every 1s")
    wait_for_point(program, grpc, directory / "points")

    # The first point after a resharding has format 2 only while there is no history policy.
    send('put tenants/a/1 {"at":"2026-01-01T11:00:00-02:00"}', "cluster split --shards 3 --yes")
    wait_for_point(program, grpc, directory / "points")

    send(
        f"history enable --prefix config/ --versions 9 --keep {TTL}s",
        "quota set --pattern tenants/*/ --max-keys 2 --max-bytes 1MB",
        "index create times --pattern tenants/*/ --fields time(/at)",
        "put config/pool 0 --comment shrink",
        "flush",
        "delete config/pool --comment remove",
        "rollback config/pool --to 1",
        'put tenants/a/2 {"at":"2026-01-01T13:00:00+02:00"}',
        "put tenants/b/1 1",
    )
    wait_for_point(program, grpc, directory / "points")

    send("backup schedule --every 0", "backup create --name copy")
    run(program, grpc, "backup", "create", str(directory / "full"))


def make_features(program: str, archive: Path) -> None:
    """Packs an encrypted node with its key, a node copy, a cluster backup and restore points."""
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        (directory / "data.key").touch(mode=0o600)
        (directory / "data.key").write_bytes(os.urandom(32))

        http, grpc = free_ports(2)
        settings = {"kvstore.storage.encryption.key-files": "data.key", "kvstore.backup.url": "points", "kvstore.hash-ring.split-at-start": "true"}
        node = start(program, directory, "alone", http, grpc, "", settings)
        try:
            fill_features(program, grpc, directory)
        finally:
            node.kill()
            node.wait()

        pack(directory, ["alone", "data.key", "backups", "full", "points"], archive)


def make_unfinished_split(program: str, directory: Path, names: list[str]) -> None:
    """Kills a cluster once every node has created a replica of a new shard, and before the split has ended."""
    ports = free_ports(6)
    members = ",".join(f"{node}=127.0.0.1:{ports[3 + number]}" for number, node in enumerate(names))
    unsplit = {"kvstore.hash-ring.split-at-start": "false"}
    nodes = [start(program, directory, node, ports[number], ports[3 + number], members, unsplit) for number, node in enumerate(names)]

    def replicas() -> list[int]:
        return [len(list((directory / name / "lsm").iterdir())) for name in names]

    try:
        fill(program, ports[3])
        (directory / "split.ndjson").write_text(run(program, ports[3], "scan"))
        before = replicas()
        split = subprocess.Popen([program, "cluster", "split", "--yes", "--endpoint", f"http://127.0.0.1:{ports[3]}"])
        nodes.append(split)

        until = time.monotonic() + DEADLINE
        while any(now <= earlier for now, earlier in zip(replicas(), before)):
            if split.poll() is not None or time.monotonic() > until:
                sys.exit("the split ended, or did not begin, before it could be interrupted")
            time.sleep(0.002)
    finally:
        for node in nodes:
            node.kill()
        for node in nodes:
            node.wait()


def make_variants(program: str, archive: Path) -> None:
    """Packs the kinds of directories and backups that default settings do not write."""
    variants = {
        "sled": {"kvstore.storage.engine": "sled"},
        "etcd": {"kvstore.etcd.enabled": "true", "kvstore.etcd.port": "0"},
        "source": {"kvstore.backup.url": "points"},
    }
    with tempfile.TemporaryDirectory() as folder:
        directory, members = Path(folder), ["n1", "n2", "n3"]
        for name, settings in variants.items():
            http, grpc = free_ports(2)
            node = start(program, directory, name, http, grpc, "", settings)
            try:
                if name == "source":
                    # The documents come after the base backup, so that only the points have them.
                    run(program, grpc, *"backup schedule --every 7d --continuous 1h --point-every 1s".split())
                    wait_for_point(program, grpc, directory / "points")
                fill(program, grpc, is_etcd=name == "etcd")
                if name == "source":
                    wait_for_point(program, grpc, directory / "points")
                    run(program, grpc, "backup", "create", str(directory / "full"))
                (directory / f"{name}.ndjson").write_text(run(program, grpc, "scan"))
            finally:
                node.kill()
                node.wait()

        make_unfinished_split(program, directory, members)
        scans = [scan.name for scan in directory.glob("*.ndjson")]
        pack(directory, ["sled", "etcd", "points", "full", *members, *scans], archive)


def make_cluster_backups(program: str, archive: Path) -> None:
    """Packs a cluster backup of each kind of node that has its own manifest format."""
    sources: dict[str, dict[str, str]] = {"plain": {}}
    if supports_version_4(program):
        sources["etcd"] = {"kvstore.etcd.enabled": "true", "kvstore.etcd.port": "0"}
    if supports_version_5(program):
        sources["resharded"] = {"kvstore.hash-ring.split-at-start": "true"}

    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        for name, settings in sources.items():
            http, grpc = free_ports(2)
            node = start(program, directory, f"{name}-node", http, grpc, "", settings)
            try:
                fill(program, grpc, is_etcd=name == "etcd")
                if name == "resharded":
                    run(program, grpc, *"cluster split --shards 3 --yes".split())
                run(program, grpc, "backup", "create", str(directory / name))
                (directory / f"{name}.ndjson").write_text(run(program, grpc, "scan"))
            finally:
                node.kill()
                node.wait()

        pack(directory, [*sources, *(f"{name}.ndjson" for name in sources)], archive)


def main() -> None:
    """Makes a node by itself with a backup, and a cluster of three."""
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, name = str(Path(sys.argv[1]).resolve()), sys.argv[2]
    fixtures = ROOT / "tests/fixtures"
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        http, grpc = free_ports(2)
        node = start(program, directory, "alone", http, grpc, "")
        fill(program, grpc)
        run(program, grpc, "backup", "create", "--name", "backup")
        contents = run(program, grpc, "scan")
        node.kill()
        node.wait()
        pack(directory, ["alone"], fixtures / f"{name}-alone.tar.gz")
        pack(directory / "backups", ["backup"], fixtures / f"{name}-backup.tar.gz")
        (fixtures / f"{name}.ndjson").write_text(contents)
    with tempfile.TemporaryDirectory() as folder:
        directory, names = Path(folder), ["n1", "n2", "n3"]
        ports = free_ports(6)
        members = ",".join(f"{node}=127.0.0.1:{ports[3 + number]}" for number, node in enumerate(names))
        nodes = [start(program, directory, node, ports[number], ports[3 + number], members) for number, node in enumerate(names)]
        fill(program, ports[3])
        documents = [[json.loads(line) for line in text.splitlines()] for text in (run(program, ports[3], "scan"), contents)]
        if supports_version_3(program):
            # `engine dump` skips entries until a later log write records their commit, so write to the meta group.
            for by_hand in ("true", "false"):
                run(program, ports[3], "cluster", "settings", "--upgrade-by-hand", by_hand)
                time.sleep(1)
        for node in nodes:
            node.kill()
            node.wait()
        keys = [[document["key"] for document in found] for found in documents]
        if keys[0] != keys[1]:
            sys.exit("the cluster holds other documents than the node by itself")
        pack(directory, names, fixtures / f"{name}-cluster.tar.gz")
    if supports_version_2(program):
        make_cluster_backups(program, fixtures / f"{name}-cluster-backups.tar.gz")
    if supports_version_4(program):
        make_variants(program, fixtures / f"{name}-variants.tar.gz")
    if supports_version_6(program):
        make_features(program, fixtures / f"{name}-features.tar.gz")


if __name__ == "__main__":
    main()
