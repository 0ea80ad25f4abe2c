"""`kvstore etcd migrate` copies a live etcd under write load, while running clients hold a lock and watch."""

import http.client
import itertools
import json
import threading
from base64 import b64decode, b64encode
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.etcd.programs.proxy import Proxy
from tests.etcd.programs.testbed import Cluster, Etcdctl, Testbed, expect, http_request, output
from tests.system.harness import SETUP_TIMEOUT, require, wait_until

LOCK_TTL = 30
LOAD_KEYS = 200


class WriteLoad:
    """Puts and deletes keys under load/ in a thread, until the block ends."""

    def __init__(self, cluster: Cluster) -> None:
        self.port = cluster.members[0].etcd_port
        self.writes = 0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.write)

    def __enter__(self) -> WriteLoad:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()

    def write(self) -> None:
        for number in itertools.takewhile(lambda _: not self.stopped.wait(0.002), range(1_000_000)):
            key = encode(f"load/{number % LOAD_KEYS:03}".encode())
            if number % 7 == 0:
                status, _ = http_request(self.port, "/v3/kv/deleterange", {"key": key})
            else:
                status, _ = http_request(self.port, "/v3/kv/put", {"key": key, "value": encode(b"%d" % number)})
            self.writes += status == 200

    def wait_for_writes(self, count: int) -> None:
        goal = self.writes + count
        wait_until(f"{count} more writes succeed", lambda: self.writes >= goal)


class Migration:
    """A running `kvstore etcd migrate`."""

    def __init__(self, bed: Testbed, source: Cluster, target: Cluster, name: str = "migrate") -> None:
        self.source = source
        self.target = target
        self.cut_over = bed.home / f"{name}-cut-over"
        self.program = bed.start(name, migrate_command(source, target, f"--cut-over-file={self.cut_over}", "--output=json"))

    def wait_caught_up(self) -> None:
        """Waits until the keys are copied, and the command follows the source's changes."""

        def has_caught_up() -> bool:
            self.program.require_running()
            return "caught up" in self.program.stderr.read_text()

        wait_until("the migration catches up", has_caught_up)

    def finish(self) -> int:
        """Confirms that the applications are disconnected, compares the clusters, and returns the final revision."""
        self.cut_over.touch()
        expect(self.program.wait(), 0, "the migration's exit code")
        self.target.wait_healthy()

        revision, keys = dump(self.source.etcdctl())
        migrated_revision, migrated_keys = dump(self.target.etcdctl())
        expect(migrated_revision, revision, "the revision after the migration")
        expect(migrated_keys.keys() ^ keys.keys(), set(), "the keys that only one cluster has")
        for key, entry in keys.items():
            expect(migrated_keys[key], entry, f"the migrated key {key!r}")

        summary = json.loads(self.program.stdout.read_text())
        expect((summary["revision"], summary["keys"]), (revision, len(keys)), "the revision and key count in the summary")
        return revision


def migrate_command(source: Cluster, target: Cluster, *flags: str) -> list[str]:
    return target.kvstore("etcd", "migrate", f"--from={source.members[0].url}", *flags)


def dry_run(source: Cluster, target: Cluster) -> None:
    output(migrate_command(source, target, "--dry-run"))
    expect(dump(target.etcdctl()), (1, {}), "the target after a dry run")


def dump(etcdctl: Etcdctl) -> tuple[int, dict[bytes, Any]]:
    """Returns the revision, and each key with its value, revisions, version and lease."""
    response = etcdctl.json("get", "--from-key", "")
    return response["header"]["revision"], {b64decode(entry["key"]): entry for entry in response.get("kvs", [])}


def events(cluster: Cluster, start: int) -> list[Any]:
    """Returns all events from the revision `start` to the current revision, with their previous values."""
    end = cluster.etcdctl().revision()
    request = {"key": encode(b"\0"), "range_end": encode(b"\0"), "start_revision": start, "prev_kv": True}

    received: list[Any] = []
    with closing(http.client.HTTPConnection(cluster.members[0].address, timeout=SETUP_TIMEOUT)) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
        response = connection.getresponse()
        while not received or int(received[-1]["kv"]["mod_revision"]) < end:
            result = json.loads(response.readline())["result"]
            require(not result.get("canceled"), f"the watch from revision {start} was cancelled: {result}")
            received += result.get("events", [])
    return received


def encode(data: bytes) -> str:
    return b64encode(data).decode()


def populate(source: Cluster) -> None:
    entries = [
        (b"json", json.dumps({"b": 1, "a": [1.50]}, indent=1).encode()),
        (b"empty", b""),
        (b"binary/\x00\x80\xff", bytes(range(256))),
        (b"large", b"x" * 1_000_000),
        (b"counter", b"1"),
        (b"counter", b"2"),
    ]
    for key, value in entries:
        status, text = http_request(source.members[0].etcd_port, "/v3/kv/put", {"key": encode(key), "value": encode(value)})
        require(status == 200, f"the put of {key!r} failed: {text!r}")


def run(bed: Testbed, etcd: Path | None = None) -> None:
    source = bed.etcd_cluster(1, "source", binary=etcd)
    target = bed.cluster(3)
    populate(source)
    dry_run(source, target)

    proxy = Proxy(bed, source.members[0])
    application = Etcdctl(f"--endpoints={proxy.url}")
    holder = bed.start("lock-holder", application.command("lock", f"--ttl={LOCK_TTL}", "mutex"))
    lease = holder.wait_for_lines(1)[0].removeprefix("mutex/")

    # Both watches are idle from now on, so clientv3 resumes them long before the final revision.
    start = application.json("put", "signal", "before")["header"]["revision"]
    watch = bed.start("watch", application.command("watch", f"--rev={start}", "signal"))
    behind = bed.start("watch-behind", application.command("watch", f"--rev={start}", "--prefix", "signal"))
    watch.wait_for_lines(3)
    behind.wait_for_lines(3)

    with WriteLoad(source) as load:
        load.wait_for_writes(LOAD_KEYS)
        migration = Migration(bed, source, target)
        migration.wait_caught_up()
        load.wait_for_writes(LOAD_KEYS)

    [counter] = application.json("get", "counter")["kvs"]

    proxy.switch(None)
    last_write = source.etcdctl().json("put", "signal/missed", "meanwhile")["header"]["revision"]
    expect(migration.finish(), last_write, "the final revision")
    require("reading all keys" not in migration.program.stderr.read_text(), "the cut-over read all keys of etcd")
    history = events(source, 2)
    source.kill()
    proxy.switch(target.members[0])

    etcdctl = target.etcdctl()
    expect(etcdctl.json("put", "signal", "after")["header"]["revision"], last_write + 1, "the next revision")
    expect(watch.wait_for_lines(6), ["PUT", "signal", "before", "PUT", "signal", "after"], "the events across the migration")
    expect(behind.wait_for_lines(9)[2::3], ["before", "meanwhile", "after"], "the values of a watch that missed an event")
    expect(events(target, 2)[:-1], history, "the migrated history")
    expect(etcdctl("get", f"--rev={counter['create_revision']}", "--print-value-only", "counter"), "1", "an earlier value")

    swap = f'mod("counter") = "{counter["mod_revision"]}"\n\nput counter 3\n\n\n'
    expect(etcdctl("txn", stdin=swap).split()[0], "SUCCESS", "a compare-and-swap with a revision from etcd")

    waiter = bed.start("lock-waiter", etcdctl.command("lock", f"--ttl={LOCK_TTL}", "mutex", "echo", "acquired"))
    wait_until("a new client waits for the lock", lambda: etcdctl.count("mutex/") == 2)
    wait_for_renewal(etcdctl, lease)
    expect(waiter.lines(), [], "the waiter's output while the migrated lock is held")
    expect(holder.interrupt(), 0, "the holder's exit code")
    expect((waiter.wait(), waiter.lines()), (0, ["acquired"]), "the waiter's exit code and output")


def wait_for_renewal(etcdctl: Etcdctl, lease: str) -> None:
    """Waits until the lease's remaining time rises, which only its holder can cause."""
    lowest = LOCK_TTL

    def has_risen() -> bool:
        nonlocal lowest
        details = etcdctl.json("lease", "timetolive", lease)
        expect(details["granted-ttl"], LOCK_TTL, "the granted TTL of the migrated lease")
        lowest = min(lowest, details["ttl"])
        return bool(details["ttl"] > lowest)

    wait_until("the holder renews its lease in the new cluster", has_risen)
