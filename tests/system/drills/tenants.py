"""Runs an application with many tenants on a real cluster.

It creates only the indexes that the query plans advise, and checks every list of every tenant. Then one tenant writes without pause.
Its quota must stop it, the reports must name it, and no other tenant may get an error.
"""

import argparse
import http.client
import itertools
import json
import random
import shlex
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

from tests.system.harness import METRICS_PATH, SETUP_TIMEOUT, Node, cluster, require, run, wait_until
from tests.system.harness.alternating import endpoint

Json = dict[str, Any]

COLLECTIONS = ("orders", "invoices", "customers", "products", "tickets")
DOCUMENTS_PER_COLLECTION = 6
BATCH_KEYS = 300
QUOTA_BYTES = 20_000_000
UPLOAD_BYTES = 1_000_000


@dataclass(frozen=True)
class Listing:
    """A query that the application runs on each collection, and its model."""

    request: Json
    matches: Callable[[Json], bool]
    # None stands for key order.
    rank: Callable[[Json], float] | None = None


LISTINGS = (
    Listing(
        {"filter": [{"pointer": "/status", "equal": '"open"'}], "orderBy": "/placed", "reverse": True, "asTime": ["/placed"]},
        lambda document: document["status"] == "open",
        lambda document: -datetime.fromisoformat(document["placed"]).timestamp(),
    ),
    Listing({"orderBy": "/total"}, lambda _: True, lambda document: document["total"]),
    Listing(
        {"membership": [{"pointer": "/tags", "containsAny": '["gift","rush"]'}]},
        lambda document: bool({"gift", "rush"} & set(document["tags"])),
    ),
)


def random_collection(rng: random.Random) -> list[Json]:
    """Returns documents with distinct times and totals. The offsets make the order of the times differ from that of their text."""
    start = datetime(2026, 1, 1, tzinfo=UTC)
    minutes = rng.sample(range(600), DOCUMENTS_PER_COLLECTION)
    cents = rng.sample(range(100_000), DOCUMENTS_PER_COLLECTION)
    return [
        {
            "status": rng.choice(("open", "closed")),
            "placed": (start + timedelta(minutes=minute)).astimezone(timezone(timedelta(hours=rng.randint(-11, 12)))).isoformat(),
            "total": cent / 100,
            "tags": rng.sample(("gift", "rush", "bulk", "sample", "export"), 2),
        }
        for minute, cent in zip(minutes, cents)
    ]


class Drill:
    def __init__(self, binary: str, nodes: Sequence[Node], tenants: int, seed: int) -> None:
        self.binary = binary
        self.nodes = nodes
        self.turns = itertools.cycle(nodes)

        rng = random.Random(seed)
        self.tenants = [f"tenants/{''.join(rng.choices('abcdefghijklmnopqrstuvwxyz', k=8))}/" for _ in range(tenants)]
        self.greedy = rng.choice(self.tenants)
        self.collections = {f"{tenant}{name}/": random_collection(rng) for tenant in self.tenants for name in COLLECTIONS}

    def command(self, *arguments: str) -> str:
        return run(self.binary, *arguments, endpoint(self.nodes[0]))

    def send(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Sends a request to the next node, without retries."""
        node = next(self.turns)
        with closing(http.client.HTTPConnection(node.host, node.http_port, timeout=SETUP_TIMEOUT)) as connection:
            connection.request(method, f"/api/v1/{path}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            return response.status, json.load(response)

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, response = self.send(method, path, body)
        require(200 <= status < 300, f"{method} {path} failed with status {status}: {response}")
        return response

    def load(self) -> None:
        entries = [
            (f"{prefix}{number}", json.dumps(document))
            for prefix, documents in self.collections.items()
            for number, document in enumerate(documents)
        ]
        for first in range(0, len(entries), BATCH_KEYS):
            self.call("POST", "kv/batch?perShard=true", dict(entries[first : first + BATCH_KEYS]))
        print(f"{len(self.tenants)} tenants have {len(entries)} documents")

    def follow_advice(self, prefix: str, listing: Listing) -> Json:
        """Runs a query, after creating the index that its plan or its error advises."""
        request = {**listing.request, "prefix": prefix, "explain": True}
        status, response = self.send("POST", "query", request)
        advice = response["plan"].get("advice") if status == 200 else response["message"]
        if not advice:
            return dict(response)

        _, found, arguments = advice.partition("kvstore index create ")
        require(found, f"a query of {prefix} got no advice: {advice}")
        arguments = arguments.partition("`")[0]
        print(f"following the advice: {found}{arguments}")
        self.command("index", "create", *shlex.split(arguments))
        return dict(self.call("POST", "query", request))

    def check_list(self, prefix: str, listing: Listing) -> None:
        response = self.follow_advice(prefix, listing)

        documents = self.collections[prefix]
        numbers = [number for number, document in enumerate(documents) if listing.matches(document)]
        numbers.sort(key=lambda number: listing.rank(documents[number]) if listing.rank else number)
        keys = [item["key"] for item in response.get("items", [])]
        require(keys == [f"{prefix}{number}" for number in numbers], f"{listing.request} returned {keys} instead of {numbers}")

        plan = response["plan"]
        require(plan.get("indexes") and not plan.get("shardsScanned"), f"{listing.request} scanned {prefix}: {plan}")
        # A document has at most two entries in an index.
        require(int(plan.get("entriesExamined", 0)) <= 2 * len(documents), f"a list of {prefix} read other tenants' entries: {plan}")

    def check_all_lists(self) -> None:
        for prefix, listing in itertools.product(self.collections, LISTINGS):
            self.check_list(prefix, listing)

        indexes = len(self.call("GET", "indexes")["indexes"])
        require(indexes <= len(COLLECTIONS) * len(LISTINGS), f"the advice led to {indexes} indexes")
        print(f"{indexes} indexes serve all {len(self.collections) * len(LISTINGS)} lists")

    def serve_other_tenants(self, done: threading.Event) -> int:
        """Writes and lists until `done` is set, and returns the number of requests. Any error fails the drill."""
        others = itertools.cycle(tenant for tenant in self.tenants if tenant != self.greedy)
        requests = 0
        while not done.wait(0.01):
            tenant = next(others)
            self.call("PUT", f"json/{tenant}notes/{requests}", {"text": "hello"})
            self.check_list(f"{tenant}orders/", LISTINGS[0])
            requests += 2
        return requests

    def upload(self, name: int | str) -> bool:
        """Writes a large value for the greedy tenant. Returns False if its quota rejects the write."""
        status, response = self.send("PUT", f"json/{self.greedy}uploads/{name}", random.randbytes(UPLOAD_BYTES // 2).hex())
        if 200 <= status < 300:
            return True

        tenants = [detail["metadata"]["tenant"] for detail in response["details"] if detail.get("reason") == "QUOTA"]
        require(status == 429 and tenants == [self.greedy], f"an upload failed with status {status}: {response}")
        return False

    def fill_quota(self) -> None:
        accepted: list[float] = []
        while self.upload(len(accepted)):
            accepted.append(time.monotonic())
            require(len(accepted) * UPLOAD_BYTES < 20 * QUOTA_BYTES, "the quota did not stop the tenant")

        fitting = QUOTA_BYTES // UPLOAD_BYTES
        require(len(accepted) >= fitting - 1, f"the tenant was stopped after only {len(accepted)} uploads")
        lag = accepted[-1] - accepted[:fitting][-1]
        print(f"{self.greedy} was stopped after {len(accepted)} MB, {lag:.2f} s after it reached its quota of {fitting} MB")

    def check_reports(self) -> None:
        def has_alarm() -> bool:
            lines = (line for node in self.nodes for line in node.request(METRICS_PATH)[1].decode().splitlines())
            return any(line.startswith("kvstore_alarms{") and '"quota_reached"' in line and float(line.split()[-1]) for line in lines)

        wait_until("the alarm is raised", has_alarm)
        wait_until("all shards reject the tenant's writes", lambda: not any(self.upload(time.monotonic_ns()) for _ in range(20)))

        full = [tenant["prefix"] for tenant in self.call("GET", "quotas/tenants?limit=10000")["tenants"] if tenant.get("full")]
        require(full == [self.greedy], f"the full tenants are {full}")

        largest = self.call("GET", "usage?prefix=tenants/")["folders"][0]
        require(largest["prefix"] == self.greedy, f"the largest folder is {largest}")

        # The findings give `doctor` a nonzero exit status.
        findings = run("sh", "-c", '"$@" || true', "sh", self.binary, "doctor", endpoint(self.nodes[0]))
        require(self.greedy in findings, f"doctor does not name the tenant: {findings}")
        print("the quota report, the usage report and doctor name the tenant")

    def free_quota(self) -> None:
        self.check_list(f"{self.greedy}orders/", LISTINGS[0])
        for item in self.call("GET", f"kv/range?prefix={self.greedy}uploads/&keysOnly=true&limit=1000")["items"]:
            self.call("DELETE", f"json/{item['key']}")

        deleted_at = time.monotonic()
        wait_until("the tenant can write again", lambda: self.upload("last"), interval=0.05)
        print(f"its writes resumed {time.monotonic() - deleted_at:.2f} s after the deletes")

    def check_quota(self) -> None:
        self.command("quota", "set", "--pattern=tenants/*/", f"--max-bytes={QUOTA_BYTES}")

        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            others = pool.submit(self.serve_other_tenants, done)
            try:
                self.fill_quota()
                self.check_reports()
                self.free_quota()
            finally:
                done.set()

        require(others.result() > 0, "the other tenants sent no requests")
        print(f"the other tenants' {others.result()} requests all succeeded")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", help="the server binary")
    parser.add_argument("--tenants", type=int, default=1_000)
    parser.add_argument("--nodes", type=int, default=3, choices=range(1, 10))
    parser.add_argument("--shards", type=int, default=8)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    options = parser.parse_args()
    if not 2 <= options.tenants <= 10_000:
        parser.error("--tenants must be from 2 to 10000")

    print(f"seed {options.seed}")
    settings = (f"kvstore.hash-ring.shards={options.shards}", "kvstore.hash-ring.split-at-start=true")
    with cluster(options.kvstore, options.nodes, settings) as nodes:
        drill = Drill(options.kvstore, nodes, options.tenants, options.seed)
        drill.load()
        drill.check_all_lists()
        drill.check_quota()


if __name__ == "__main__":
    main()
