"""Grows a cluster from one node to five and shrinks it back to three and to one, on this machine, while callers put and get through all nodes.

    tests/system/run drills/grow-and-shrink [PROGRAM [DIRECTORY [SECONDS]]]

PROGRAM is a built kvstore (target/release/kvstore), DIRECTORY takes docs/grow.csv and docs/grow.svg (docs), SECONDS is the load between two
changes (6). A call that is refused as "not applied", or whose outcome is unknown, is repeated with its request id at the next node, as the
clients do; it counts as an error when that has not helped for five seconds. What was acknowledged is read back at the end.

With GROW_FROM=b71431e the first node begins on the directory of a lone node of that release, from tests/fixtures.
"""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs

import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

from tests.system.harness import ROOT, Node, require, serve_command, wait_until

PROGRAM = os.path.abspath(sys.argv[1] if len(sys.argv) > 1 else "target/release/kvstore")
OUT = sys.argv[2] if len(sys.argv) > 2 else "docs"
QUIET = float(sys.argv[3]) if len(sys.argv) > 3 else 6.0
EARLIER = os.environ.get("GROW_FROM")
FIXTURES = ROOT / "tests/fixtures"
CALLERS = 8
KEYS = 5000
VALUE = "x" * 200
PATIENCE = 5.0


def start(name: str, home: str, stack: ExitStack, *settings: str) -> Node:
    node = Node(name, Path(home), Path(home))
    shards = ["kvstore.hash-ring.shards=2"] if EARLIER else []
    node.start(serve_command(PROGRAM, node, [node], ["kvstore.hash-ring.split-after=0", *shards, *settings]), stack)
    return node


def stop(node: Node) -> None:
    require(node.stop() == 0, f"{node.name} did not stop cleanly: see {node.log}")


class Load:
    """Callers, and what they saw in each second."""

    def __init__(self, nodes):
        self.nodes, self.lock, self.over = nodes, threading.Lock(), False
        self.begun, self.seconds, self.stored, self.problems = time.monotonic(), {}, {}, []
        self.threads = [threading.Thread(target=self.call, args=(number,)) for number in range(CALLERS)]
        for thread in self.threads:
            thread.start()

    def call(self, number):
        connections, count = {}, 0
        while not self.over:
            count += 1
            key = f"{number}/{(count * 7919) % KEYS}"
            put = count % 2 == 0
            body = json.dumps({"value": json.dumps({"n": count, "v": VALUE}), "requestId": f"{number}-{count}"})
            begun, repeats, status, answer = time.monotonic(), 0, 0, b""
            while True:
                nodes = list(self.nodes)
                node = nodes[(count + repeats) % len(nodes)]
                try:
                    connection = connections.get(node.http_port)
                    if connection is None:
                        connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=PATIENCE)
                        connections[node.http_port] = connection
                    connection.request("PUT" if put else "GET", f"/api/v1/kv/{key}", body if put else None)
                    response = connection.getresponse()
                    status, answer = response.status, response.read()
                except OSError as error:
                    status, answer = 0, str(error).encode()
                except http.client.HTTPException as error:
                    status, answer = 0, repr(error).encode()
                if status == 0 and connections.get(node.http_port):
                    connections.pop(node.http_port).close()
                if status in (200, 404) or time.monotonic() - begun > PATIENCE:
                    break
                repeats += 1
                time.sleep(0.01)
            self.note(put, time.monotonic() - begun, repeats, status, answer, key, count)

    def note(self, put, took, repeats, status, answer, key, count):
        with self.lock:
            now = int(time.monotonic() - self.begun)
            row = self.seconds.setdefault(now, {"puts": 0, "gets": 0, "errors": 0, "repeats": 0, "took": []})
            row["repeats"] += repeats
            if status == 200 or (status == 404 and not put):
                row["puts" if put else "gets"] += 1
                row["took"].append(took)
                if put:
                    self.stored[key] = count
            else:
                row["errors"] += 1
                self.problems.append(f"at {now} s, {chr(34)}{key}{chr(34)} {chr(34)}put{chr(34) if put else chr(34)}: {status}: {answer[:200]!r}")

    def stop(self):
        self.over = True
        for thread in self.threads:
            thread.join()

    def check(self, node):
        """Every key has the last value that was acknowledged."""
        connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=30)
        wrong = 0
        for key, count in self.stored.items():
            connection.request("GET", f"/api/v1/json/{key}")
            response = connection.getresponse()
            text = response.read()
            wrong += response.status != 200 or json.loads(text)["n"] != count
        return wrong


def ask(node, *words):
    command = [PROGRAM, *words, "--endpoint", f"http://127.0.0.1:{node.peer_port}", "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(done.stderr.strip())
    return done.stdout


def wait(what, holds):
    wait_until(what, holds, 180, retry_on=(RuntimeError,))


def rows(text, field):
    parsed = [json.loads(line) for line in text.splitlines() if line.strip()] if "\n{" in text.strip() else json.loads(text)
    return parsed.get(field, []) if isinstance(parsed, dict) else parsed


def in_place(node):
    """Every shard is where it is to be."""
    shards = rows(ask(node, "shard", "list"), "shards")
    return bool(shards) and all(
        not shard.get("change") and sorted(shard["voters"]) == sorted(shard["target"]) for shard in shards
    )


def members(node):
    return [row["id"] for row in rows(ask(node, "node", "list"), "nodes")]


def first_node(home: str, stack: ExitStack) -> Node:
    """Starts a node by itself."""
    if not EARLIER:
        return start("n1", home, stack)
    shutil.unpack_archive(f"{FIXTURES}/{EARLIER}-alone.tar.gz", f"{home}/alone")
    os.rename(f"{home}/alone/alone", f"{home}/alone/data")
    return start("alone", home, stack)


def lost_of_earlier(node: Node) -> int:
    """Counts the documents of the earlier release that the node lacks, or has in another version."""

    def documents(text: str) -> set[str]:
        return {json.dumps(json.loads(line) | {"ttl": None}, sort_keys=True) for line in text.split("\n") if line}

    with open(f"{FIXTURES}/{EARLIER}.ndjson", encoding="utf-8") as stored:
        return len(documents(stored.read()) - documents(ask(node, "scan")))


def run(home, stack):
    first = first_node(home, stack)
    everyone, nodes, events = {first.name: first}, [first], []
    wait("the first node serves", lambda: ask(first, "put", "begun", "1"))
    load = Load(nodes)

    def event(what):
        events.append((time.monotonic() - load.begun, what))
        print(f"{events[-1][0]:6.1f} s  {what}", flush=True)

    try:
        time.sleep(QUIET)
        for number in range(2, 6):
            event(f"n{number} joins")
            node = start(f"n{number}", home, stack, f"kvstore.cluster.join=127.0.0.1:{first.peer_port}")
            everyone[node.name] = node
            wait(f"{node.name} is a member", lambda: node.name in members(first))
            wait("all shards are in place", lambda: in_place(first))
            wait(f"{node.name} serves", lambda: ask(node, "get", "begun"))
            nodes.append(node)
            event("all shards are in place")
            time.sleep(QUIET)
        for name in [first.name, "n2", "n3", "n4"]:
            last = everyone["n5"]
            if name == "n3":
                ask(last, "cluster", "settings", "--replication-factor", "1")
            event(f"{name} leaves")
            ask(last, "node", "remove", name)
            wait(f"{name} has left", lambda: name not in members(last))
            wait("all shards are in place", lambda: in_place(last))
            nodes.remove(everyone[name])
            event("all shards are in place")
            time.sleep(1)
            stop(everyone.pop(name))
            time.sleep(QUIET)
    finally:
        load.stop()
    wrong = load.check(everyone["n5"]) + (lost_of_earlier(everyone["n5"]) if EARLIER else 0)
    stop(everyone["n5"])
    return load, events, wrong


def quantile(values, part):
    values = sorted(values)
    return 1000 * values[min(len(values) - 1, int(part * len(values)))] if values else 0.0


def draw(table, events, path):
    """Throughput above, p99 below, a line for every event."""
    width, height, left, top = 960, 420, 60, 30
    span = max(second for second, *_ in table) + 1
    most = max(puts + gets for _, puts, gets, *_ in table) * 1.1
    slowest = max(row[4] for row in table) * 1.1
    x = lambda second: left + (width - left - 20) * second / span
    upper = lambda value: top + 200 - 200 * value / most
    lower = lambda value: top + 360 - 120 * value / slowest
    line = lambda points, colour: f'<polyline fill="none" stroke="{colour}" stroke-width="1.5" points="{points}"/>'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="11">',
        f'<rect width="{width}" height="{height}" fill="white"/>',
    ]
    for at, what in events:
        if what.endswith(("joins", "leaves")):
            parts.append(f'<line x1="{x(at):.1f}" y1="{top}" x2="{x(at):.1f}" y2="{top + 360}" stroke="#ccc"/>')
            parts.append(f'<text x="{x(at) + 2:.1f}" y="{top - 6}" fill="#555">{what}</text>')
    for column, colour in ((1, "#c40"), (2, "#06c")):
        parts.append(line(" ".join(f"{x(row[0]):.1f},{upper(row[column]):.1f}" for row in table), colour))
    parts.append(line(" ".join(f"{x(row[0]):.1f},{lower(row[4]):.1f}" for row in table), "#393"))
    errors = sum(row[5] for row in table)
    parts += [
        f'<text x="4" y="{top + 8}">{most / 1.1:.0f}/s</text><text x="4" y="{top + 200}">0</text>',
        f'<text x="4" y="{top + 248}">{slowest / 1.1:.0f} ms</text><text x="4" y="{top + 360}">0</text>',
        f'<text x="{left}" y="{top + 380}"><tspan fill="#c40">puts</tspan>, <tspan fill="#06c">gets</tspan> a second;'
        f' <tspan fill="#393">p99</tspan> of both; {span} seconds; errors: {errors}</text></svg>',
    ]
    with open(path, "w") as file:
        file.write("\n".join(parts) + "\n")


def main():
    home = tempfile.mkdtemp(prefix="kvstore-grow-")
    with ExitStack() as stack:
        load, events, wrong = run(home, stack)
    table = []
    for second in range(max(load.seconds)):
        row = load.seconds.get(second, {"puts": 0, "gets": 0, "errors": 0, "repeats": 0, "took": []})
        p50, p99 = quantile(row["took"], 0.5), quantile(row["took"], 0.99)
        table.append((second, row["puts"], row["gets"], p50, p99, row["errors"], row["repeats"]))
    os.makedirs(OUT, exist_ok=True)
    with open(os.path.join(OUT, "grow.csv"), "w") as file:
        file.write("second,puts,gets,p50_ms,p99_ms,errors,repeats\n")
        for second, puts, gets, p50, p99, errors, repeats in table:
            file.write(f"{second},{puts},{gets},{p50:.2f},{p99:.2f},{errors},{repeats}\n")
    draw(table, events, os.path.join(OUT, "grow.svg"))
    errors = sum(row[5] for row in table)
    done = sum(row[1] + row[2] for row in table)
    print(f"{done} calls, {errors} errors, {sum(row[6] for row in table)} repeats, {wrong} of {len(load.stored)} keys wrong at the end")
    for problem in load.problems[:5]:
        print(problem)
    shutil.rmtree(home)
    sys.exit(1 if errors or wrong else 0)


if __name__ == "__main__":
    main()
