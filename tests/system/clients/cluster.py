"""Tests the clients' routing and failover on a local three-node cluster.

    tests/system/run clients/cluster [--only LANGUAGE]... [--secured all] [--benchmark] [PROGRAM]
    tests/system/run clients/cluster --secured LANGUAGE [PROGRAM]

PROGRAM is a kvstore binary (target/release/kvstore). The script needs what each client's `test` has installed and built. Every client, or each
one selected with --only, first runs its conformance suite. The clients then share one scenario: they route directly to the leaders; a node is
killed while they write, and no call fails; they route to the remaining leaders; the node restarts, and they route to it again.
All clients except Go hold a lock throughout, and fail at the end if they have lost it.

The script prints each client's longest write gap around the kill. A gap includes the get that follows each put. With --benchmark, which needs
an idle machine, the script skips the suites, ends after the kill, and fails if a gap exceeds 0.5 s.

The nodes count the operations that they receive from clients, and the keys of each shard. A put was routed directly if only the leader of its
shard received it. Every live node must also receive gets as a follower. The check repeats until it passes, because clients refresh their
routing tables in the background.

With --secured, the nodes have certificates, and the clients' only security setting is KVSTORE_SECURITY_DIR. They authenticate with a token in
the suite, and with a certificate in the scenario. `--secured all` does all of the above. `--secured LANGUAGE` is the short run in a client's
`test`: part of the suite and the routing check, without killing a node. With --secured, PROGRAM defaults to the `kvstore` on the path, if any.
"""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs

import argparse
import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from tests.system.harness import NETWORK_ERRORS, ROOT, Node, client_tls, logs_on_failure, serve_command, wait_until

CLIENTS = ROOT / "clients"
PYTHON = str(CLIENTS / "python/.venv/test/bin/python")
JAVA = str(CLIENTS / "java/run-class")
RUST = ROOT / "target/rust-client"
NODES, SHARDS = 3, 8
#: Keys by which one sees whether a client goes straight, and how many of them may go another way.
KEYS, ASTRAY_MAX = 32, 1
#: Keys that each client writes after a node is killed, enough to reach every shard.
KEYS_KILLED = 200
#: The longest write gap that --benchmark accepts.
GAP_MAX_SECONDS = 0.5
#: How long anything may take.
PATIENCE_SECONDS = 30

SUITES = {
    "Python": ("python", [PYTHON, "-m", "pytest", "-q", "tests/test_conformance.py"]),
    "Go": ("go", ["go", "test", "-count=1", "-run", "^TestConformance$", "."]),
    "TypeScript": (
        "typescript",
        ["node", "--test", "dist/tests/conformance.test.js"],
    ),
    "Java": ("java", [JAVA, "ConformanceTest"]),
    "Rust": ("rust", [str(RUST / "conformance")]),
}
#: Choose the cases of `batches.json`.
PARTS = {
    "Python": [PYTHON, "-m", "pytest", "-q", "tests/test_conformance.py", "-k", "batches"],
    "Go": ["go", "test", "-count=1", "-run", "^TestConformance$/^batches", "."],
    "TypeScript": ["node", "--test", "--test-name-pattern=batches", "dist/tests/conformance.test.js"],
    "Java": [JAVA, "ConformanceTest", "batches"],
    "Rust": [str(RUST / "conformance"), "batches"],
}
STORIES = {
    "Python": ("python", [PYTHON, "tests/story.py"]),
    "Python-asyncio": ("python", [PYTHON, "tests/story.py", "asyncio"]),
    "Go": ("go", ["go", "run", "./internal/story"]),
    "TypeScript": ("typescript", ["node", "dist/tests/story.js"]),
    "Java": ("java", [JAVA, "ClusterWorker"]),
    "Rust": ("rust", [str(RUST / "story")]),
}


def secure(program, home):
    """Makes the certificates of a cluster. Returns their directory, or nothing if the program makes none."""
    nodes = [f"n{number}=127.0.0.1" for number in range(1, NODES + 1)]
    command = [program, "cert", "create", "--out", "security", *nodes]
    try:
        known = subprocess.run([program, "cert", "--help"], cwd=home, capture_output=True).returncode == 0
    except OSError:
        known = False
    if not known:
        return None
    subprocess.run(command, cwd=home, check=True, stdout=subprocess.DEVNULL)
    return pathlib.Path(home, "security")


def until(what, reached):
    """Returns the first result of `reached` that is not empty."""
    # A node that is starting, or dead, or does not serve yet, causes a network error.
    return wait_until(what, reached, PATIENCE_SECONDS, 0.05, retry_on=NETWORK_ERRORS)


class Member(Node):
    """One node, and what it says over REST."""

    def ask(self, path):
        connection = self.connect(PATIENCE_SECONDS)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            text = answer.read()
        finally:
            connection.close()
        return json.loads(text) if answer.status == 200 else None

    def operations(self):
        """Returns how many puts and gets clients have brought."""
        brought = self.ask("/api/v1/kv/stats")["operations"]
        return brought["put"] + brought["get"]


class Cluster:
    """Three nodes."""

    def __init__(self, program, home, security, stack):
        self.program, self.security, self.stack = program, security, stack
        self.nodes = [Member(f"n{number}", pathlib.Path(home), pathlib.Path(home)) for number in range(1, NODES + 1)]
        for node in self.nodes:
            node.tls = client_tls(security / "admin") if security else None
            self.start(node)
        #: Tells clients where the nodes are, and how to get in.
        self.environment = {
            **os.environ,
            "KVSTORE_ENDPOINTS": ",".join(node.grpc_url for node in self.nodes),
            "KVSTORE_HTTP": self.nodes[0].http_url,
            "KVSTORE_SECURITY_DIR": str(security / "admin") if security else "",
        }

    def start(self, node):
        settings = [f"kvstore.hash-ring.shards={SHARDS}", "kvstore.hash-ring.split-at-start=true"]
        if self.security:
            settings.append(f"kvstore.security.dir={self.security / node.name}")
        node.start(serve_command(self.program, node, self.nodes, settings), self.stack)

    def login(self, program, security, admin):
        """Returns the environment of clients that show a token. Unless `admin` is true, their user may only read and write keys."""
        tester = str(security / "tester")
        for command in (
            ["role", "set", "everything", "--read-all", "--write-all", "--observe"],
            ["user", "set", "tester", "--role", "admin" if admin else "everything"],
            ["token", "create", "tester", "--out", tester],
        ):
            command = [program, *command, "--timeout", f"{PATIENCE_SECONDS}s"]
            subprocess.run(command, env=self.environment, check=True, stdout=subprocess.DEVNULL)
        return {**self.environment, "KVSTORE_SECURITY_DIR": tester}

    def alive(self):
        return [node for node in self.nodes if node.process.poll() is None]

    def leads(self):
        """Returns the shards that each living node leads, by name.

        Returns nothing until all nodes agree and every node leads some.
        """
        told = []
        for node in self.alive():
            ring = node.ask("/api/v1/ring")
            if ring is None or not node.ask("/actuator/health/readiness"):
                return None
            names = [each["id"] for each in ring["nodes"]]
            leaders = [(each["shard"], names[each["leader"]]) for each in ring["placements"] if "leader" in each]
            told.append({node.name: [s for s, leader in leaders if leader == node.name] for node in self.alive()})
        spread = all(told[0].values()) and sum(map(len, told[0].values())) == SHARDS
        return told[0] if spread and all(each == told[0] for each in told) else None

    def settled(self):
        return until("every shard has a leader, and every node leads", self.leads)

    def seen(self, leads):
        """Returns the numbers of each node's puts, of the keys in its shards, and of its gets.

        A node's shards are those that it leads.
        """
        seen = {}
        for node in self.alive():
            stats = node.ask("/api/v1/kv/stats")
            keys = sum(shard["keys"] for shard in stats["shards"] if shard.get("shard", 0) in leads[node.name])
            seen[node.name] = (stats["operations"]["put"], keys, stats["operations"]["get"])
        return seen


class Client:
    """A client's program.

    For each line `PREFIX COUNT` it puts and gets that many keys, and answers `done`.
    """

    def __init__(self, name, cluster):
        folder, command = STORIES[name]
        self.name, self.cluster, self.rounds = name, cluster, 0
        self.process = subprocess.Popen(
            command,
            cwd=CLIENTS / folder,
            env=cluster.environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def begin(self, keys):
        """Makes the client put and get new keys."""
        self.rounds += 1
        self.process.stdin.write(f"{self.name}/{self.rounds} {keys}\n")
        self.process.stdin.flush()

    def done(self):
        answer = self.process.stdout.readline().strip()
        if answer != "done":
            raise SystemExit(f"{self.name}: a call failed, see above")

    def longest_gap(self, killed: threading.Event) -> float:
        """Writes until KEYS_KILLED keys after `killed` is set. Returns the longest time between two keys, in seconds."""
        longest = 0.0
        previous = time.monotonic()
        remaining = KEYS_KILLED
        while remaining:
            if killed.is_set():
                remaining -= 1
            self.begin(1)
            self.done()

            now = time.monotonic()
            longest = max(longest, now - previous)
            previous = now
        return longest

    def straight(self):
        """Returns true if puts went straight to the leaders, and gets were spread over the replicas.

        Returns nothing when leaders changed meanwhile.
        """
        leads = self.cluster.settled()
        astray, before = 0, self.cluster.seen(leads)
        follower_reads = set()
        # Send one at a time. Among many, some that miss each other's nodes would look right.
        for _ in range(KEYS):
            self.begin(1)
            self.done()
            after = self.cluster.seen(leads)
            brought = {name: puts - before[name][0] for name, (puts, _, _) in after.items()}
            new = {name: keys - before[name][1] for name, (_, keys, _) in after.items()}
            if sum(new.values()) != 1:
                return None
            astray += brought != new
            follower_reads |= {name for name, (_, _, gets) in after.items() if gets > before[name][2] and not new[name]}
            before = after
        routed = astray <= ASTRAY_MAX and follower_reads == set(leads)
        return routed if self.cluster.leads() == leads else None

    def end(self):
        self.process.stdin.close()
        if self.process.wait(PATIENCE_SECONDS) != 0:
            raise SystemExit(f"{self.name}: its program ended with {self.process.returncode}")


def conform(environment, languages, say, whole):
    """Runs the conformance suite of each language's client, or a part of it."""
    for name in languages:
        folder, command = SUITES[name]
        command = command if whole else PARTS[name]
        done = subprocess.run(command, cwd=CLIENTS / folder, env=environment, capture_output=True, text=True)
        if done.returncode != 0:
            raise SystemExit(f"{name}: the conformance suite fails\n{done.stdout}\n{done.stderr}")
        say(f"{name} passes the conformance suite" if whole else f"{name} passes a part of the conformance suite")


def kill_under_load(victim: Member, clients: list[Client]) -> dict[str, float]:
    """Kills a node while all clients write. Returns each client's longest write gap, in seconds."""
    before = victim.operations()
    killed = threading.Event()
    with ThreadPoolExecutor(len(clients)) as pool:
        gaps = {client.name: pool.submit(client.longest_gap, killed) for client in clients}
        try:
            until(f"{victim.name} is in use", lambda: victim.operations() >= before + len(clients))
            victim.process.kill()
            victim.process.wait()
        finally:
            killed.set()
    return {name: gap.result() for name, gap in gaps.items()}


def tell(cluster, clients, say, whole, benchmark):
    """The story, or its first part."""

    def all_straight(where):
        for client in clients:
            until(f"{client.name} goes straight to {where}", client.straight)
        say(f"all go straight to {where}")

    all_straight("three leaders")
    if not whole:
        return
    # The first of their endpoints.
    victim = cluster.nodes[0]
    gaps = kill_under_load(victim, clients)
    say(f"no call failed while {victim.name} was killed")
    for name, gap in gaps.items():
        say(f"{name}: the longest write gap was {gap * 1000:.0f} ms")
    if benchmark:
        if slow := [name for name, gap in gaps.items() if gap > GAP_MAX_SECONDS]:
            raise SystemExit(f"the write gap exceeds {GAP_MAX_SECONDS} s in {', '.join(slow)}")
        return

    all_straight("the two that are left")
    cluster.start(victim)
    cluster.settled()
    all_straight("all three again")
    for client in clients:
        client.end()


def main(program, home, security, languages, whole, benchmark):
    begun = time.monotonic()

    def say(what):
        print(f"{time.monotonic() - begun:5.1f} s  {what}", flush=True)

    suites = [] if benchmark else languages
    stories = [name for name in STORIES if name.partition("-")[0] in languages]
    with contextlib.ExitStack() as stack:
        cluster = Cluster(program, home, security, stack)
        stack.enter_context(logs_on_failure(cluster.nodes))
        cluster.settled()
        say("three nodes serve")
        # The whole suite manages indexes, which needs an administrator.
        environment = cluster.login(program, security, admin=whole) if security else cluster.environment
        conform(environment, suites, say, whole)
        clients = []
        for name in stories:
            clients.append(Client(name, cluster))
            stack.callback(clients[-1].process.kill)
        tell(cluster, clients, say, whole, benchmark)
    print(f"{len(suites) + len(stories)} passed, 0 failed")


def begin():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("program", nargs="?", metavar="PROGRAM")
    parser.add_argument(
        "--secured", choices=[*SUITES, "all"], help="the clients that are tried on nodes with certificates"
    )
    parser.add_argument("--only", action="append", choices=list(SUITES), help="run only this client; may be repeated")
    parser.add_argument("--benchmark", action="store_true", help="only measure the write gaps, and enforce their limit")
    given = parser.parse_args()
    short = given.secured in SUITES
    if short and given.only:
        parser.error(f"--secured {given.secured} already selects a client; use --only with --secured all")
    if short and given.benchmark:
        parser.error(f"--secured {given.secured} kills no node; use --benchmark with --secured all")
    languages = [given.secured] if short else [name for name in SUITES if name in (given.only or SUITES)]
    installed = shutil.which("kvstore") if given.secured else None
    program = os.path.abspath(given.program or installed or ROOT / "target/release/kvstore")
    with tempfile.TemporaryDirectory() as home:
        security = secure(program, home) if given.secured else None
        if given.secured and not security:
            print(f"skipped: secured nodes, as {program} has no command `cert`")
            return
        main(program, home, security, languages, whole=not short, benchmark=given.benchmark)


if __name__ == "__main__":
    begin()
