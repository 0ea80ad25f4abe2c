"""Compares one node's secondary indexes with PostgreSQL's expression indexes. See benches/README.md."""

import argparse
import http.client
import itertools
import json
import os
import pwd
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from statistics import median
from typing import Any

from benches import index_totals
from tests.etcd.programs import tools
from tests.system.harness import ROOT, Failure, Node, child, require, serve_command, wait_ready, wait_until

DEFAULT_PARTS = ("build", "queries", "plans", "totals", "puts", "queue", "random-queue")
PARTS = (*DEFAULT_PARTS, "reverse-queue")
PREFIX = "documents/"
DOCUMENT_BYTES = 1024
WARM_UP_SECONDS = 0.5
BUILD_SECONDS_MAX = 3600
SETTLE_SECONDS_MAX = 15
REQUEST_SECONDS_MAX = 60
LOAD_BATCH = 500

QUERY_INDEXES = (("email",), ("status", "created"))
PUT_FIELDS = ("email", "created", "score", "team")

# The indexes on orders, in the order of their creation: kvstore's definition, and PostgreSQL's.
ORDER_INDEXES: dict[str, tuple[dict[str, object], str]] = {
    "status": ({"fields": ["/status"]}, "((doc->>'status'))"),
    "email": ({"fields": ["/email"]}, "((doc->>'email'))"),
    "created": ({"fields": ["/created"]}, "(((doc->>'created')::bigint))"),
    "tenant": ({"fields": ["/created"], "segments": 2}, "(split_part(key, '/', 2), ((doc->>'created')::bigint))"),
    "customer": ({"fields": ["/customer", "/created"]}, "((doc->>'customer'), ((doc->>'created')::bigint))"),
    "shipped": ({"fields": ["/shipped"]}, "(((doc->>'shipped')::bigint))"),
    "owner": ({"fields": ["/owner"]}, "((doc->'owner'))"),
    "tags": ({"fields": ["each(/tags)"]}, "USING gin ((doc->'tags'))"),
}

# The queries of cluster/src/indexes/plans.rs: the index that PostgreSQL must use, if any, and the SQL after WHERE.
ORDER_QUERIES: dict[str, tuple[str | None, str]] = {
    "email_and_status": ("email", "doc->>'email' = $1 AND doc->>'status' = 'paid'"),
    "tenant": ("tenant", "split_part(key, '/', 2) = $1 ORDER BY (doc->>'created')::bigint LIMIT 20"),
    "customer": ("customer", "doc->>'customer' = $1 ORDER BY key"),
    "customer_count": ("customer", "doc->>'customer' = $1"),
    "emails": ("email", "doc->>'email' IN ($1, $2, $3) ORDER BY key"),
    "unshipped": ("shipped", "(doc->>'shipped')::bigint IS NULL ORDER BY key"),
    "owner": ("owner", "doc->'owner' = $1 ORDER BY key"),
    "tag": ("tags", "doc->'tags' ? $1 ORDER BY key"),
    "paid_count": (None, "doc->>'status' = 'paid'"),
}

QUEUE_ENTRY_BYTES = 200
QUEUE_BACKLOG = 10_000
QUEUE_BATCH = 100
# In each tenth. A million synced takes of one entry would run for longer than all other parts together.
QUEUE_SINGLE_TAKES = 1_000
# The polls of this many entries give the first cost of a poll in the random queue.
QUEUE_FIRST_ENTRIES = 1_000

DEFAULT_CACHE_BYTES = 256 << 20
SHARED_BUFFERS = "2GB"

POSTGRESQL_SETTINGS = (
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "fsync=on",
    "synchronous_commit=on",
    f"shared_buffers={SHARED_BUFFERS}",
    "maintenance_work_mem=256MB",
    "max_wal_size=8GB",
    "random_page_cost=1.1",
    "plan_cache_mode=force_generic_plan",
    "jit=off",
    # Parallel workers would add CPU time.
    "max_parallel_workers_per_gather=0",
)

Fields = tuple[str, ...]


def output(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"{command[0]} failed: {result.stderr.strip()}")
    return result.stdout.strip()


def log(message: str) -> None:
    print(f"{time.strftime('%T')} {message}", file=sys.stderr, flush=True)


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and its running and exited children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            if str(pid) in (path.parent.name, fields[1]):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def settle(server: Node) -> None:
    """Waits for flushes, compactions and vacuums to end, so that they do not slow down the next measurement."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while time.monotonic() < deadline:
        before = cpu_seconds(server.process.pid)
        time.sleep(0.15)
        if cpu_seconds(server.process.pid) - before < 0.025:
            break
    output("sync", "--file-system", server.directory)


class Kvstore:
    """A standalone node with one collection of documents."""

    system = "kvstore"

    def __init__(self, options: argparse.Namespace, home: Path, name: str, stack: ExitStack) -> None:
        self.options = options
        self.stack = stack
        self.server = Node(name, home, home)
        self.port = self.server.peer_port

        stack.callback(shutil.rmtree, self.server.directory)
        self.start()

    def start(self, *settings: str) -> None:
        command = serve_command(self.options.kvstore, self.server, [self.server], [*self.options.set, *settings])
        self.server.start(command, self.stack)
        wait_ready([self.server])

    def restart(self, *settings: str) -> None:
        require(self.server.stop() == 0, f"{self.server.name} did not stop cleanly: {self.server.log_tail(300)}")
        self.start(*settings)

    def call(self, path: str, body: object = None) -> dict[str, Any]:
        status, text = self.server.request(f"/api/v1/{path}", body)
        require(status == 200, f"{path} returned status {status}: {text.decode()}")
        return dict(json.loads(text))

    def statements(self, batch: int, descending: bool) -> dict[str, str]:
        return {}

    def create_index(self, fields: Fields, prefix: str = PREFIX) -> None:
        """Creates an index and waits for its build."""
        self.call("indexes", {"name": "-".join(fields), "prefix": prefix, "fields": [f"/{field}" for field in fields]})
        self.wait_for_builds()

    def create_order_indexes(self) -> None:
        for name, (definition, _) in ORDER_INDEXES.items():
            self.call("indexes", {"name": name, "prefix": PREFIX, **definition})
        self.wait_for_builds()

    def wait_for_builds(self) -> None:
        deadline = time.monotonic() + BUILD_SECONDS_MAX
        while not all(index.get("ready") for index in self.call("indexes")["indexes"]):
            require(time.monotonic() < deadline, f"the build took more than {BUILD_SECONDS_MAX} s")
            time.sleep(0.1)

    def prepare(self) -> None:
        settle(self.server)

    def check_query_plans(self) -> None:
        lookup: dict[str, object] = {"filter": [{"pointer": "/email", "equal": '"a@example.com"'}]}
        top: dict[str, object] = {"filter": [{"pointer": "/status", "equal": '"open"'}], "orderBy": "/created", "reverse": True, "limit": 20}
        for query, fields in zip((lookup, top), QUERY_INDEXES):
            plan = self.call("query", {"prefix": PREFIX, "explain": True, **query})["plan"]
            require(plan.get("indexes") == ["-".join(fields)], f"kvstore does not use the index on {fields}: {plan}")

    def count(self, field: str | None) -> int:
        """Counts the documents, through the index on the field if one is given."""
        query = {"prefix": PREFIX, "countOnly": True} | ({"orderBy": f"/{field}"} if field else {})
        page = self.call("query", query)
        total = int(page.get("count", 0))
        while token := page.get("nextPageToken"):
            page = self.call("query", {**query, "pageToken": token})
            total += int(page.get("count", 0))
        return total

    @contextmanager
    def session(self) -> Iterator[Callable[[str, object], Any]]:
        """Yields a function that posts a request, always on the same connection."""
        with closing(http.client.HTTPConnection(self.server.host, self.server.http_port, timeout=REQUEST_SECONDS_MAX)) as connection:

            def post(path: str, body: object) -> Any:
                connection.request("POST", f"/api/v1/{path}", json.dumps(body).encode())
                response = connection.getresponse()
                text = response.read().decode()
                require(response.status == 200, f"{path} returned status {response.status}: {text}")
                return json.loads(text)

            yield post

    @contextmanager
    def aggregation(self, case: index_totals.Case) -> Iterator[Callable[[], index_totals.Totals]]:
        """Checks the plan of the case, and yields a function that runs the case."""
        path = "aggregate?values=json"
        with self.session() as post:
            plan = post(path, {**case.request(), "explain": True})["plan"]
            require("filter" not in case.selection or plan["indexes"] == [case.index], f"kvstore does not use the index {case.index}: {plan}")

            def run() -> index_totals.Totals:
                page = post(path, case.request())
                while token := page["nextPageToken"]:
                    page = post(path, {**case.request(), "pageToken": token})
                return {group["value"]: (int(group["count"]), Decimal(group["fields"][0]["sum"])) for group in page["groups"]}

            yield run

    def memory_mib(self, field: str) -> float:
        status = Path(f"/proc/{self.server.process.pid}/status").read_text()
        return int(re.findall(rf"^{field}:\s+(\d+) kB", status, re.MULTILINE)[0]) / 1024

    def reset_peak_memory(self) -> None:
        Path(f"/proc/{self.server.process.pid}/clear_refs").write_text("5")


class PostgreSQL:
    """The PostgreSQL server, which holds one table for each collection."""

    def __init__(self, options: argparse.Namespace, home: Path, stack: ExitStack) -> None:
        self.server = Node("postgresql", home, home)
        self.port = self.server.peer_port
        self.bin = Path(options.postgresql or home / "installation/bin").absolute()
        if not options.postgresql:
            tools.conda(self.bin.parent, f"postgresql={tools.POSTGRESQL}")

        launcher = self.unprivileged_launcher(home)
        data = self.server.directory / "data"
        output(*launcher, self.bin / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "--locale=C", "--encoding=UTF8", data)

        settings = [*POSTGRESQL_SETTINGS, f"port={self.port}", f"max_connections={options.callers + 20}"]
        self.server.start([*launcher, str(self.bin / "postgres"), "-D", str(data), *(f"--{setting}" for setting in settings)], stack)
        # Unlike SIGKILL, an immediate shutdown ends the backends and releases the shared memory.
        stack.callback(self.server.stop, signal.SIGQUIT)
        wait_until("PostgreSQL accepts connections", self.is_ready)

    def unprivileged_launcher(self, home: Path) -> list[str]:
        """Returns a command prefix that changes root to `nobody`, because PostgreSQL does not run as root."""
        if os.geteuid() != 0:
            return []

        user = pwd.getpwnam("nobody")
        home.chmod(0o711)
        os.chown(self.server.directory, user.pw_uid, user.pw_gid)
        # Changing the user clears the parent-death signal that the harness has set.
        setpriv = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", "--pdeathsig=QUIT"]
        return [*setpriv, "env", f"--chdir={self.server.directory}"]

    def is_ready(self) -> bool:
        self.server.require_running()
        with suppress(Failure):
            return self.sql("SELECT 1") == "1"
        return False

    def psql(self) -> list[str]:
        address = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        flags = ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]
        return [str(self.bin / "psql"), *flags, f"--dbname={address}"]

    def sql(self, *statements: str) -> str:
        return output(*self.psql(), *(f"--command={statement}" for statement in statements))

    @contextmanager
    def session(self) -> Iterator[Callable[[str], list[str]]]:
        """Yields a function that returns the rows of a statement, always from the same backend."""
        with child(self.psql(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:

            def execute(statement: str) -> list[str]:
                assert psql.stdin and psql.stdout
                psql.stdin.write(f"{statement};\n\\echo\n")
                psql.stdin.flush()

                rows = []
                while (line := psql.stdout.readline()) != "\n":
                    require(line != "", f"psql failed at: {statement[:100]}")
                    rows.append(line.strip())
                return rows

            yield execute


class Table:
    """A PostgreSQL table with one collection of documents."""

    system = "PostgreSQL"

    def __init__(self, database: PostgreSQL, name: str, stack: ExitStack) -> None:
        self.database = database
        self.server = database.server
        self.port = database.port
        self.name = name

        database.sql(f"CREATE TABLE {name} (key text PRIMARY KEY, doc jsonb NOT NULL)")
        stack.callback(self.drop)

    def drop(self) -> None:
        self.database.sql(f"DROP TABLE {self.name}")

    @staticmethod
    def expression(field: str) -> str:
        return f"(doc->>'{field}')" if field in ("email", "status") else f"((doc->>'{field}')::bigint)"

    def statements(self, batch: int, descending: bool) -> dict[str, str]:
        select = f"SELECT key, doc FROM {self.name}"
        count = f"SELECT count(*), '' FROM {self.name}"
        created = self.expression("created")
        return {
            **{name: f"{count if name.endswith('_count') else select} WHERE {sql}" for name, (_, sql) in ORDER_QUERIES.items()},
            "poll": f"{select} WHERE {self.expression('status')} = 'open' ORDER BY {self.expression('priority')} LIMIT {batch}",
            "replace": f"INSERT INTO {self.name} SELECT * FROM jsonb_each($1) ON CONFLICT (key) DO UPDATE SET doc = excluded.doc",
            "insert": f"INSERT INTO {self.name} SELECT * FROM jsonb_each($1)",
            "put": f"INSERT INTO {self.name} VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET doc = excluded.doc",
            "delete": f"DELETE FROM {self.name} WHERE key = ANY (string_to_array($1, ','))",
            "lookup": f"{select} WHERE {self.expression('email')} = $1",
            "top": f"{select} WHERE {self.expression('status')} = $1 ORDER BY {created} DESC LIMIT 20",
            "head": f"{select} ORDER BY {created} {'DESC' if descending else 'ASC'} LIMIT {batch}",
        }

    def create_index(self, fields: Fields) -> None:
        """Builds an index without blocking writes, as kvstore does."""
        expressions = ", ".join(map(self.expression, fields))
        self.database.sql(f"CREATE INDEX CONCURRENTLY {self.name}_{'_'.join(fields)} ON {self.name} ({expressions})")

    def create_order_indexes(self) -> None:
        self.database.sql(*(f"CREATE INDEX {self.name}_{name} ON {self.name} {sql}" for name, (_, sql) in ORDER_INDEXES.items()))

    def require_index(self, statement: str, index: str) -> None:
        """Checks the plan of a statement, because a comparison with a bad plan would be meaningless."""
        sql = self.statements(QUEUE_BATCH, False)[statement]
        arguments = f"({', '.join(['NULL'] * sql.count('$'))})" if "$" in sql else ""
        plan = self.database.sql(f"PREPARE query AS {sql}", f"EXPLAIN EXECUTE query{arguments}")
        is_indexed = f"{self.name}_{index}" in plan and not ("LIMIT" in sql and "Sort" in plan)
        require(is_indexed, f"PostgreSQL does not use the index {index} for {statement}: {plan}")

    def prepare(self) -> None:
        self.database.sql(f"VACUUM ANALYZE {self.name}", "CHECKPOINT")
        settle(self.server)

    def check_query_plans(self) -> None:
        for query, fields in zip(("lookup", "top"), QUERY_INDEXES):
            self.require_index(query, "_".join(fields))

    def count(self, field: str | None) -> int:
        condition = f"WHERE {self.expression(field)} IS NOT NULL" if field else ""
        return int(self.database.sql(f"SELECT count(*) FROM {self.name} {condition}"))

    @contextmanager
    def aggregation(self, case: index_totals.Case) -> Iterator[Callable[[], index_totals.Totals]]:
        with self.database.session() as execute:
            execute(f"PREPARE totals AS {case.sql(self.name)}")
            plan = " ".join(execute("EXPLAIN EXECUTE totals"))
            is_good = f"{self.name}_{case.index}" in plan if case.index else "HashAggregate" in plan
            require(is_good, f"PostgreSQL has a bad plan for {case.name!r}: {plan}")

            def run() -> index_totals.Totals:
                rows = (row.split("|") for row in execute("EXECUTE totals"))
                return {value: (int(count), Decimal(total)) for value, count, total in rows}

            yield run


Collection = Kvstore | Table


@dataclass
class Sample:
    """One run of the load generator. The times are microseconds per operation."""

    rate: float
    server_us: float
    client_us: float
    query_us: float


class Bench:
    """Creates collections in both systems, and runs the load generator against them."""

    def __init__(self, options: argparse.Namespace, home: Path, stack: ExitStack) -> None:
        self.options = options
        self.home = home
        self.database = PostgreSQL(options, home, stack)
        self.names = (f"c{number}" for number in itertools.count())

    def node(self, stack: ExitStack) -> Kvstore:
        return Kvstore(self.options, self.home, next(self.names), stack)

    def table(self, stack: ExitStack) -> Table:
        return Table(self.database, next(self.names), stack)

    def load(self, collection: Collection, documents: int, workload: str = "load", **job: object) -> None:
        sample = self.run(collection, workload, end=documents, callers=4, batch=LOAD_BATCH, **job)
        log(f"{collection.system}: stored {documents:,} documents at {sample.rate:,.0f}/s")

    def run(self, collection: Collection, workload: str, **overrides: Any) -> Sample:
        job: dict[str, Any] = {
            "workload": workload,
            "port": collection.port,
            "prefix": PREFIX,
            "bytes": DOCUMENT_BYTES,
            "descending": False,
            "start": 0,
            "callers": self.options.callers,
            "batch": 1,
            "backlog": QUEUE_BACKLOG,
            "warm_up_ms": round(1000 * WARM_UP_SECONDS),
            "duration_ms": round(1000 * self.options.seconds),
            "seed": self.options.seed,
            **overrides,
        }
        job["statements"] = collection.statements(job["batch"], job["descending"])

        with child([self.options.generator, json.dumps(job)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
            assert generator.stdin and generator.stdout
            pids = (collection.server.process.pid, generator.pid)
            generator.stdout.readline()
            before = [cpu_seconds(pid) for pid in pids]
            line = generator.stdout.readline()
            after = [cpu_seconds(pid) for pid in pids]
            generator.stdin.close()
            require(generator.wait() == 0, f"{workload} failed on {collection.system}: {collection.server.log_tail(500)}")

        result = json.loads(line)
        operations = result["operations"]
        require(operations > 0, f"{collection.system} completed no {workload}; increase --seconds")
        times = (after[0] - before[0], after[1] - before[1], result["query_seconds"])
        return Sample(operations / result["seconds"], *(1e6 * seconds / operations for seconds in times))

    def rounds(self, workload: str, sizes: dict[Collection, int], **job: object) -> dict[Collection, list[Sample]]:
        """Measures each collection once per round. The order reverses in every round."""
        samples: dict[Collection, list[Sample]] = {collection: [] for collection in sizes}
        for number in range(self.options.rounds):
            for collection in in_turn(list(sizes), number):
                samples[collection].append(self.run(collection, workload, end=sizes[collection], seed=self.options.seed + number, **job))
                settle(collection.server)
            log(f"{workload}, round {number + 1}: " + ", ".join(f"{each[-1].rate:,.0f}/s" for each in samples.values()))
        return samples


def in_turn(collections: Sequence[Collection], number: int) -> Sequence[Collection]:
    return collections[::-1] if number % 2 else collections


def rate(samples: Sequence[Sample]) -> str:
    return f"{median(sample.rate for sample in samples):,.0f}"


def cpu(samples: Sequence[Sample]) -> str:
    return f"{median(sample.server_us for sample in samples):.0f} + {median(sample.client_us for sample in samples):.0f}"


def ratio(samples: Sequence[Sample], baseline: Sequence[Sample]) -> str:
    return spread([sample.rate / base.rate for sample, base in zip(samples, baseline, strict=True)])


def spread(ratios: Sequence[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def print_table(title: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    print(f"\n{title}\n")
    print("|", " | ".join(header), "|")
    print("|---" * len(header) + "|")
    for row in rows:
        print("|", " | ".join(row), "|", flush=True)


def timed_build(collection: Collection, fields: Fields) -> str:
    start = time.monotonic()
    collection.create_index(fields)
    return f"{time.monotonic() - start:.1f}"


def measure_builds(options: argparse.Namespace, node: Kvstore, table: Table) -> None:
    """Builds the indexes of the queries, while the node has a small memory budget."""
    node.restart(f"kvstore.memory={options.build_memory}MiB")
    node.prepare()
    table.prepare()

    rows = []
    for fields in QUERY_INDEXES:
        before = node.memory_mib("VmRSS")
        node.reset_peak_memory()
        seconds = timed_build(node, fields)
        settle(node.server)
        peak = node.memory_mib("VmHWM")
        rows.append([", ".join(fields), timed_build(table, fields), seconds, f"{before:.0f}", f"{peak:.0f}", f"{peak / options.build_memory:.2f}"])

    built = [int(index["documentsBackfilled"]) for index in node.call("indexes")["indexes"]]
    require(built == [options.sizes[-1]] * len(QUERY_INDEXES), f"the builds indexed {built} documents")
    node.restart()

    title = f"Builds over {options.sizes[-1]:,} documents, with kvstore.memory={options.build_memory}MiB"
    print_table(title, ["Index", "PostgreSQL, s", "kvstore, s", "RSS before, MiB", "Peak RSS, MiB", "Peak to budget"], rows)


def measure_queries(bench: Bench, pairs: dict[int, tuple[Kvstore, Table]]) -> None:
    sizes: dict[Collection, int] = {collection: size for size, pair in pairs.items() for collection in pair}
    for collection, size in sizes.items():
        collection.prepare()
        collection.check_query_plans()
        # An unmeasured round warms the caches. Its seed differs, so that the first round does not repeat its lookups.
        bench.run(collection, "lookup", end=size, seed=0)

    rows = []
    scaling = []
    smallest, *larger = pairs
    small_node, small_table = pairs[smallest]
    for workload, label in (("lookup", "lookup by email"), ("top", "20 newest open")):
        samples = bench.rounds(workload, sizes)
        for size, (node, table) in pairs.items():
            ours = samples[node]
            theirs = samples[table]
            rows.append([label, f"{size:,}", rate(theirs), cpu(theirs), rate(ours), cpu(ours), ratio(ours, theirs)])
        for size in larger:
            node, table = pairs[size]
            scaling.append([label, f"{size:,}", ratio(samples[table], samples[small_table]), ratio(samples[node], samples[small_node])])

    print_table("Queries", ["Query", "Documents", "PostgreSQL/s", "CPU", "kvstore/s", "CPU", "kvstore to PostgreSQL"], rows)
    if scaling:
        print_table(f"Query rates relative to {smallest:,} documents", ["Query", "Documents", "PostgreSQL", "kvstore"], scaling)


def measure_builds_and_queries(bench: Bench, stack: ExitStack) -> None:
    """The two parts share the largest collection, because loading it takes longer than measuring it."""
    options = bench.options
    pairs = {}
    for size in options.sizes if "queries" in options.parts else options.sizes[-1:]:
        node, table = pairs[size] = (bench.node(stack), bench.table(stack))
        bench.load(node, size)
        bench.load(table, size)

        if "build" in options.parts and size == options.sizes[-1]:
            measure_builds(options, node, table)
        else:
            for fields in QUERY_INDEXES:
                node.create_index(fields)
                table.create_index(fields)

    if "queries" in options.parts:
        measure_queries(bench, pairs)


def measure_plans(bench: Bench, stack: ExitStack, size: int) -> None:
    node = bench.node(stack)
    table = bench.table(stack)
    for collection in (node, table):
        bench.load(collection, size, "load_orders")
        collection.create_order_indexes()
        collection.prepare()

    for cache in cache_sizes(node, size):
        compare_plans(bench, node, table, size, cache)


def cache_sizes(node: Kvstore, size: int) -> Iterator[str]:
    """Gives the node each cache size that is worth measuring, and yields its description."""
    yield "its default cache"
    if size * DOCUMENT_BYTES > DEFAULT_CACHE_BYTES:
        node.restart("kvstore.memory=4GB", f"kvstore.storage.block-cache.max-size={SHARED_BUFFERS}")
        node.prepare()
        yield "as much cache as PostgreSQL"


def compare_plans(bench: Bench, node: Kvstore, table: Table, size: int, cache: str) -> None:
    # Warm the caches, for long enough to read each order about once.
    collections: list[Collection] = [node, table]
    for collection, name in itertools.product(collections, ("customer", "emails")):
        bench.run(collection, name, end=size, seed=0, duration_ms=max(100, size // 200))

    rows = []
    for name, (index, _) in ORDER_QUERIES.items():
        if index:
            table.require_index(name, index)
        # A query without a selective index takes so long that concurrent callers would only queue.
        samples = bench.rounds(name, {node: size, table: size}, callers=bench.options.callers if index else 1)
        ratios = [theirs.server_us / ours.server_us for ours, theirs in zip(samples[node], samples[table], strict=True)]
        rows.append([name, cpu(samples[table]), cpu(samples[node]), spread(ratios)])

    header = ["Query", "PostgreSQL's CPU", "kvstore's CPU", "Server CPU, PostgreSQL to kvstore"]
    print_table(f"Queries over {size:,} orders with eight indexes; kvstore has {cache}", header, rows)


def measure_totals(bench: Bench, stack: ExitStack, size: int) -> None:
    node = bench.node(stack)
    table = bench.table(stack)
    with node.session() as post, bench.database.session() as execute:
        for start in range(0, size, LOAD_BATCH):
            orders = dict(index_totals.order(position, DOCUMENT_BYTES) for position in range(start, min(size, start + LOAD_BATCH)))
            post("kv/batch", orders)
            execute(f"INSERT INTO {table.name} VALUES " + ", ".join(f"('{key}', '{text}')" for key, text in orders.items()))

        # Without statistics, PostgreSQL expects a group for each row, and sorts the documents.
        for field in ("region", "customer"):
            execute(f"CREATE STATISTICS {table.name}_{field} ON (doc->>'{field}') FROM {table.name}")

    node.create_index(("status",), index_totals.PREFIX)
    table.create_index(("status",))
    node.prepare()
    table.prepare()

    header = ["Sums", "Orders", "Groups", "PostgreSQL's server CPU", "kvstore's server CPU", "PostgreSQL to kvstore"]
    for cache in cache_sizes(node, size):
        rows = [compare_totals(bench, node, table, case, case.expected(size)) for case in index_totals.CASES]
        print_table(f"Grouped sums over {size:,} orders; kvstore has {cache}", header, rows)

    case = index_totals.COVERED_CASE
    node.create_index(("status", "region", "total"), index_totals.PREFIX)
    bench.database.sql(
        f"DROP INDEX {table.name}_status",
        f"CREATE INDEX \"{table.name}_{case.index}\" ON {table.name} ((doc->>'status'), (doc->>'region'), ((doc->'total')::numeric))",
    )
    node.prepare()
    table.prepare()
    print_table("The same with an index of all three fields", header, [compare_totals(bench, node, table, case, case.expected(size))])


def compare_totals(bench: Bench, node: Kvstore, table: Table, case: index_totals.Case, expected: index_totals.Totals) -> list[str]:
    def server_us(collection: Collection, run: Callable[[], index_totals.Totals], seconds: float) -> float:
        before = cpu_seconds(collection.server.process.pid)
        deadline = time.monotonic() + seconds
        runs = 0
        while runs == 0 or time.monotonic() < deadline:
            require(run() == expected, f"{collection.system} returned wrong totals for {case.name!r}")
            runs += 1

        used = cpu_seconds(collection.server.process.pid) - before
        return 1e6 * used / runs

    samples: dict[Collection, list[float]] = {table: [], node: []}
    for number in range(bench.options.rounds):
        for collection in in_turn(list(samples), number):
            with collection.aggregation(case) as run:
                server_us(collection, run, WARM_UP_SECONDS)
                samples[collection].append(server_us(collection, run, bench.options.seconds))
        log(f"{case.name}, round {number + 1}: " + ", ".join(f"{each[-1]:,.0f} us" for each in samples.values()))

    require(all(samples[node]), "the CPU time is too short to measure; increase --seconds")
    ratios = [theirs / ours for ours, theirs in zip(samples[node], samples[table], strict=True)]
    numbers = [sum(count for count, _ in expected.values()), len(expected), median(samples[table]), median(samples[node])]
    return [case.name, *(f"{number:,.0f}" for number in numbers), spread(ratios)]


def measure_puts(bench: Bench, stack: ExitStack) -> None:
    size = bench.options.put_documents or bench.options.sizes[0]
    pairs = {count: (bench.node(stack), bench.table(stack)) for count in (0, 1, 4)}
    outside = bench.node(stack)
    indexed: dict[Collection, Fields] = {outside: ()}
    indexed |= {collection: PUT_FIELDS[:count] for count, pair in pairs.items() for collection in pair}

    for field in PUT_FIELDS:
        outside.create_index((field,), prefix="other/")
    for collection, fields in indexed.items():
        bench.load(collection, size)
        for field in fields:
            collection.create_index((field,))
        collection.prepare()

    samples = bench.rounds("put", dict.fromkeys(indexed, size))
    for collection, fields in indexed.items():
        counts = [collection.count(field) for field in fields or [None]]
        require(set(counts) == {size}, f"{collection.system} counts {counts} documents after the puts, expected {size}")

    def cells(collection: Collection, baseline: Collection) -> list[str]:
        relative = "1" if collection is baseline else ratio(samples[collection], samples[baseline])
        return [rate(samples[collection]), cpu(samples[collection]), relative]

    plain_node, plain_table = pairs[0]
    rows = [[str(count), *cells(table, plain_table), *cells(node, plain_node)] for count, (node, table) in pairs.items()]
    rows.append(["4, on another prefix", "-", "-", "-", *cells(outside, plain_node)])
    header = ["Indexes", "PostgreSQL/s", "CPU", "To no index", "kvstore/s", "CPU", "To no index"]
    print_table(f"Puts over {size:,} documents", header, rows)


def measure_queue(bench: Bench, stack: ExitStack, descending: bool) -> None:
    entries = {"bytes": QUEUE_ENTRY_BYTES, "descending": descending}
    collections: list[Collection] = [bench.table(stack), bench.node(stack)]
    for collection in collections:
        bench.load(collection, QUEUE_BACKLOG, "load", **entries)
        collection.create_index(("created",))
        collection.prepare()

    # Each tenth ends with its single takes, which therefore follow the most deletions.
    tenth = bench.options.queue_entries // 10
    singles = min(QUEUE_SINGLE_TAKES, tenth // 2)
    samples: dict[tuple[int, Collection], list[Sample]] = {}
    for number in range(10):
        end = (number + 1) * tenth
        for collection in in_turn(collections, number):
            for batch, start, stop in ((QUEUE_BATCH, end - tenth, end - singles), (1, end - singles, end)):
                sample = bench.run(collection, "queue", start=start, end=stop, batch=batch, **entries)
                samples.setdefault((batch, collection), []).append(sample)
        log(f"queue, tenth {number + 1}: " + ", ".join(f"{each[-1].rate:,.0f}/s" for each in samples.values()))

    rows = []
    for (batch, collection), tenths in samples.items():
        require(collection.count("created") == QUEUE_BACKLOG, f"the queue in {collection.system} has the wrong length")
        first, *_, last = tenths
        rates = [f"{sample.rate:,.0f}" for sample in (first, last, min(tenths, key=lambda sample: sample.rate))]
        latencies = [f"{sample.query_us * batch:,.0f}" for sample in (first, last)]
        rows.append([collection.system, str(batch), *rates, f"{last.rate / first.rate:.2f}", *latencies])

    title = f"A queue that takes its {'highest' if descending else 'oldest'} entry, over {bench.options.queue_entries:,} entries"
    header = ["System", "Entries per take", "First tenth/s", "Last tenth/s", "Slowest tenth/s", "Last to first", "First query, us", "Last query, us"]
    print_table(title, header, rows)


def measure_random_queue(bench: Bench, stack: ExitStack) -> None:
    table = bench.table(stack)
    collections: list[Collection] = [table, bench.node(stack)]
    for collection in collections:
        collection.create_index(("status", "priority"))

    # PostgreSQL would keep its plan for the empty table, and only plain index scans mark dead entries.
    bench.database.sql(*(f"ALTER ROLE postgres SET enable_{step} = off" for step in ("seqscan", "bitmapscan")))
    stack.callback(bench.database.sql, "ALTER ROLE postgres RESET ALL")
    table.require_index("poll", "status_priority")

    tenths = {size * number // 10 for size in bench.options.sizes for number in range(1, 11)}
    spans = list(itertools.pairwise(sorted({0, QUEUE_FIRST_ENTRIES, *tenths})))
    samples: dict[Collection, list[Sample]] = {collection: [] for collection in collections}
    rows = []
    for number, (start, end) in enumerate(spans):
        for collection in in_turn(collections, number):
            samples[collection].append(bench.run(collection, "random_queue", start=start, end=end, batch=QUEUE_BATCH))
        log(f"random queue, {end:,} entries: " + ", ".join(f"{each[-1].query_us * QUEUE_BATCH:,.0f} us" for each in samples.values()))
        if end not in bench.options.sizes:
            continue

        for collection, each in samples.items():
            cycle_us = sum(sample.server_us * (high - low) for sample, (low, high) in zip(each, spans)) * QUEUE_BATCH / end
            polls = [sample.query_us * QUEUE_BATCH for sample in each]
            times = [f"{us:,.0f}" for us in (cycle_us, polls[0], polls[-1], max(polls))]
            rows.append([collection.system, f"{end:,}", *times, f"{max(polls) / polls[0]:.2f}"])

    header = ["System", "Entries", "Server CPU per cycle", "First polls", "Polls of the last tenth", "Of the slowest tenth", "Slowest to first"]
    print_table(f"A queue with random keys, in cycles of {QUEUE_BATCH} entries; microseconds", header, rows)


def parse() -> argparse.Namespace:
    def numbers(text: str) -> list[int]:
        return sorted({int(number) for number in text.split(",")})

    binary = os.environ.get("KVSTORE", str(ROOT / "target/dist/kvstore"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvstore", default=binary, help="the server; default: $KVSTORE, or target/dist/kvstore")
    parser.add_argument("--postgresql", help=f"PostgreSQL's bin directory; default: install {tools.POSTGRESQL} with micromamba")
    parser.add_argument("--generator", help="the load generator; default: build index-load in benches/cluster")
    parser.add_argument("--parts", default=",".join(DEFAULT_PARTS), help=f"any of {', '.join(PARTS)}; default: %(default)s")
    parser.add_argument("--sizes", type=numbers, default="100000,1000000", help="documents to query; builds use the largest; default: %(default)s")
    parser.add_argument("--put-documents", type=int, help="documents that the puts overwrite; default: the smallest size")
    parser.add_argument("--queue-entries", type=int, default=1_000_000, help="a multiple of 2,000; default: %(default)s")
    parser.add_argument("--build-memory", type=int, default=256, help="kvstore.memory during builds, in MiB; default: %(default)s")
    parser.add_argument("--callers", type=int, default=64, help="concurrent queries or puts; default: %(default)s")
    parser.add_argument("--rounds", type=int, default=4, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement; default: %(default)s")
    parser.add_argument("--seed", type=int, default=random.randrange(1, 1 << 32), help="default: random")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of kvstore; may be repeated")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="for the data, on a disk; default: %(default)s")
    options = parser.parse_args()

    options.parts = options.parts.split(",")
    if not set(options.parts) <= set(PARTS):
        parser.error(f"--parts accepts only {', '.join(PARTS)}")
    for name in ("put_documents", "queue_entries", "build_memory", "callers", "rounds", "seconds", "seed"):
        if getattr(options, name) is not None and getattr(options, name) <= 0:
            parser.error(f"--{name.replace('_', '-')} must be above 0")
    if options.sizes[0] < 1_000:
        parser.error("--sizes must be at least 1,000, because PostgreSQL scans smaller tables")
    if options.queue_entries % (20 * QUEUE_BATCH):
        parser.error(f"--queue-entries must be a multiple of {20 * QUEUE_BATCH:,}")
    if not os.access(options.kvstore, os.X_OK):
        parser.error(f"cannot run {options.kvstore}; run `cargo build --profile dist`, or pass --kvstore")
    return options


def build_generator() -> str:
    package = ROOT / "benches/cluster"
    target = package / "target"
    flags = ["--release", "--locked", "--example=index-load", f"--target-dir={target}"]
    tools.installer("cargo", "build", f"--manifest-path={package / 'Cargo.toml'}", *flags)
    return str(target / "release/examples/index-load")


@contextmanager
def benchmark(options: argparse.Namespace) -> Iterator[Bench]:
    file_system = output("stat", "--file-system", "--format=%T", options.dir)
    require(file_system not in ("tmpfs", "ramfs"), f"{options.dir} is on {file_system}, where syncs are free; pass --dir")
    if options.parts != ["totals"]:
        options.generator = options.generator or build_generator()

    with tempfile.TemporaryDirectory(prefix="kvstore-indexes-", dir=options.dir) as home, ExitStack() as stack:
        bench = Bench(options, Path(home).absolute(), stack)
        print(f"{output(options.kvstore, '--version')}; {output(bench.database.bin / 'postgres', '--version')}")
        print(f"{os.cpu_count()} processors; load average {os.getloadavg()[0]:.2f}; data on {file_system}; seed {options.seed}")
        print(f"{options.callers} callers; medians of {options.rounds} rounds of {options.seconds} s, with the range of the ratios")
        print("CPU: microseconds per request, server + client", flush=True)
        yield bench


def main() -> None:
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda *_: sys.exit("interrupted"))
    options = parse()
    start = time.monotonic()

    with benchmark(options) as bench:
        if "build" in options.parts or "queries" in options.parts:
            with ExitStack() as stack:
                measure_builds_and_queries(bench, stack)
        for part, measure in (("plans", measure_plans), ("totals", measure_totals)):
            for size in options.sizes if part in options.parts else []:
                with ExitStack() as stack:
                    measure(bench, stack, size)
        if "puts" in options.parts:
            with ExitStack() as stack:
                measure_puts(bench, stack)
        for part, descending in (("queue", False), ("reverse-queue", True)):
            if part in options.parts:
                with ExitStack() as stack:
                    measure_queue(bench, stack, descending)
        if "random-queue" in options.parts:
            with ExitStack() as stack:
                measure_random_queue(bench, stack)
    log(f"finished in {time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(str(error))
