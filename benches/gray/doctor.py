"""Collects the findings of `kvstore doctor` during a fault."""

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

from tests.system.harness import Node
from tests.system.harness.tasks import repeated

from .testbed import Testbed

INTERVAL = 3
TIMEOUT = 30


@dataclass(frozen=True)
class Finding:
    name: str
    text: str
    remedy: str = ""
    nodes: tuple[str, ...] = ()

    def names_link(self, ends: list[Node]) -> bool:
        words = {*self.nodes, *re.findall(r"[a-z0-9]+", f"{self.name} {self.text}")}
        return not words.isdisjoint({"link", "links"}) and all(node.name in words for node in ends)


def run_doctor(testbed: Testbed, node: Node) -> list[Finding]:
    """Returns doctor's findings through one node. A failure of the command is also a finding."""
    command = [testbed.options.kvstore, "doctor", "--output=json", f"--endpoint=http://{node.host}:{node.peer_port}"]
    try:
        result = subprocess.run(command, cwd=testbed.home, env={}, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        return [Finding("(timed out)", "")]

    if not result.stdout:
        return [Finding("(failed)", result.stderr.strip())]
    findings = json.loads(result.stdout)["findings"]
    return [Finding(finding["name"], finding["text"], finding["remedy"], tuple(finding["nodes"])) for finding in findings]


@contextmanager
def collect_findings(testbed: Testbed) -> Iterator[list[Finding]]:
    """Repeats doctor through every node until the block ends, and appends to the list. For etcd, the list stays empty."""
    findings: list[Finding] = []
    if not testbed.is_kvstore:
        yield findings
        return

    with (testbed.logs / "doctor.log").open("w") as log, ThreadPoolExecutor(len(testbed.nodes)) as pool:

        def collect() -> None:
            results = pool.map(lambda node: run_doctor(testbed, node), testbed.nodes)
            for node, result in zip(testbed.nodes, results):
                findings.extend(result)
                print(f"{testbed.monitor.elapsed():5.1f} s through {node.name}: {result}", file=log, flush=True)

        with repeated(collect, INTERVAL):
            yield findings
