"""Checks the alert rules and the board in deploy/observe against nodes: tests/system/run deploy/observe [PROGRAM]

Starts three nodes and uses them. Every metric that a rule or the board names has to be exported by them. With Debian's `prometheus` and
`promtool` on the path, the rules pass their own tests as well, and Prometheus scrapes the nodes and evaluates every expression. PROGRAM
is target/release/kvstore by default.
"""

# mypy: allow-any-generics, no-warn-return-any

import http.client
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.parse

from tests.system import harness
from tests.system.deploy.fake_nodes import ANSWER_SECONDS, ask
from tests.system.harness import NETWORK_ERRORS, ROOT, Node, free_port

OBSERVE = ROOT / "deploy/observe"
RULE_TESTS = pathlib.Path(__file__).with_name("alerts.test.yml")
RELEASE = ROOT / "target/release/kvstore"
NODES = 3
START_SECONDS = 60
# Scrapes that a rate needs, and the time between two.
SCRAPES, SCRAPE_SECONDS = 5, 1
# The board's variables, as Grafana would fill them.
VARIABLES = {"$cluster": "kvstore", "$node": ".*", "$__rate_interval": "1m"}


class Cluster:
    """The requests to three running nodes."""

    def __init__(self, program: pathlib.Path, nodes: list[Node]) -> None:
        self.http = [node.http_port for node in nodes]
        self.schedule: list[str | pathlib.Path] = [program, "backup", "schedule", "--every", "1h", "--endpoint", nodes[0].grpc_url]

    def use(self) -> None:
        """One call of each kind, at each node, and a refused one."""
        for port in self.http:
            calls = [("PUT", "/api/v1/json/a", b"1"), ("GET", "/api/v1/json/a", None), ("GET", "/api/v1/kv/range?prefix=a", None), ("DELETE", "/api/v1/json/a", None)]
            for method, path, body in calls:
                status, answer = ask(port, method, path, body)
                assert status == 200, (method, path, answer)
            status, answer = ask(port, "PUT", "/api/v1/json/a", b"no JSON")
            assert status == 400, answer

    def exported(self) -> set[str]:
        """The names of all samples."""
        pages = [ask(port, "GET", "/actuator/prometheus")[1].decode() for port in self.http]
        return {re.split(r"\W", line)[0] for page in pages for line in page.splitlines() if line and line[0] != "#"}


def expressions() -> dict[str, str]:
    """Every expression of the rules and the board, by a name for people."""
    rules = (OBSERVE / "alerts.yml").read_text(encoding="utf-8")
    found = {}
    # Each rule has its name, and then its expression on the same line or on those below.
    for name, block, line in re.findall(r"- alert: (\w+)\n +expr: (?:\|\n((?: {10}.*\n)+)|([^|\n].*)\n)", rules):
        found[f"rule {name}"] = " ".join((line or block).split())
    assert len(found) == rules.count("- alert:"), found
    board = json.loads((OBSERVE / "grafana/kvstore.json").read_text(encoding="utf-8"))
    for panel in board["panels"]:
        for target in panel.get("targets", []):
            expression = target["expr"]
            for variable, value in VARIABLES.items():
                expression = expression.replace(variable, value)
            found[f"panel {panel['title']}, {target['refId']}"] = expression
    return found


def metrics_of(expression: str) -> set[str]:
    return set(re.findall(r"\b(?:kvstore|process)_\w+", re.sub(r'"[^"]*"', "", expression)))


def rules_pass_their_tests() -> None:
    for words in (["check", "config", "prometheus.yml"], ["test", "rules", str(RULE_TESTS)]):
        ended = subprocess.run(["promtool", *words], cwd=OBSERVE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        assert ended.returncode == 0, ended.stdout


def nodes_export_what_is_named(cluster: Cluster) -> None:
    exported = cluster.exported()
    missing = {name: sorted(lacks) for name, expression in expressions().items() if (lacks := metrics_of(expression) - exported)}
    assert not missing, f"no node exports these metrics: {missing}"


class Prometheus:
    """Prometheus with the configuration in deploy/observe, but other targets."""

    def __init__(self, targets: list[int], directory: pathlib.Path) -> None:
        shutil.copy(OBSERVE / "alerts.yml", directory)
        text = (OBSERVE / "prometheus.yml").read_text(encoding="utf-8")
        for number, port in enumerate(targets, 1):
            text = text.replace(f"kv-store-node{number}:8080", f"127.0.0.1:{port}")
        text = re.sub(r"(scrape|evaluation)_interval: \w+", rf"\1_interval: {SCRAPE_SECONDS}s", text)
        (directory / "prometheus.yml").write_text(text, encoding="utf-8")
        self.port = free_port()
        self.log = directory / "prometheus.log"
        options = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/series", f"--web.listen-address=127.0.0.1:{self.port}"]
        with open(self.log, "w", encoding="utf-8") as output:
            self.running = subprocess.Popen(["prometheus", *options], stdout=output, stderr=output)

    def __enter__(self) -> Prometheus:
        return self

    def __exit__(self, *_: object) -> None:
        self.running.terminate()
        self.running.wait()

    def wait(self) -> None:
        def is_ready() -> bool:
            return ask(self.port, "GET", "/-/ready")[0] == 200

        harness.wait_until(lambda: f"Prometheus is ready:\n{self.log.read_text()}", is_ready, START_SECONDS, 0.1, NETWORK_ERRORS)

    def get(self, path: str) -> dict:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=ANSWER_SECONDS)
        connection.request("GET", path)
        answer = json.loads(connection.getresponse().read())
        connection.close()
        assert answer["status"] == "success", (path, answer)
        return answer["data"]

    def ask(self, expression: str) -> list:
        return self.get("/api/v1/query?" + urllib.parse.urlencode({"query": expression}))["result"]


def every_expression_is_evaluated(cluster: Cluster, directory: pathlib.Path) -> None:
    with Prometheus(cluster.http, directory) as prometheus:
        prometheus.wait()
        subprocess.run(cluster.schedule, check=True, stdout=subprocess.DEVNULL)

        def has_scraped() -> bool:
            cluster.use()
            return len(prometheus.ask(f"sum_over_time(up[1m]) >= {SCRAPES}")) == NODES

        harness.wait_until(lambda: f"the nodes are scraped: {prometheus.ask('up')}", has_scraped, START_SECONDS, 0.1)

        def silent() -> list[str]:
            return [name for name, expression in expressions().items() if name.startswith("panel") and not prometheus.ask(expression)]

        harness.wait_until(lambda: f"these panels have data: {silent()}", lambda: not silent(), START_SECONDS, 0.1)
        groups = prometheus.get("/api/v1/rules")["groups"]
        broken = [rule["name"] for group in groups for rule in group["rules"] if rule["health"] == "err"]
        assert groups and not broken, broken
        firing = [alert["labels"]["alertname"] for alert in prometheus.get("/api/v1/alerts")["alerts"] if alert["state"] == "firing"]
        assert "KvstoreNodeGone" not in firing, firing


def main() -> None:
    program = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else os.environ.get("KVSTORE", RELEASE)).resolve()
    missing = [tool for tool in ("prometheus", "promtool") if not shutil.which(tool)]
    if "promtool" not in missing:
        rules_pass_their_tests()
        print("passed: rules_pass_their_tests")
    with (
        tempfile.TemporaryDirectory() as directory,
        harness.cluster(str(program), NODES, [f"kvstore.backup.url={directory}/backups"], timeout=START_SECONDS) as nodes,
    ):
        cluster = Cluster(program, nodes)
        cluster.use()
        nodes_export_what_is_named(cluster)
        print("passed: nodes_export_what_is_named")
        if "prometheus" not in missing:
            every_expression_is_evaluated(cluster, pathlib.Path(directory))
            print("passed: every_expression_is_evaluated")
    if missing:
        print(f"not installed: {' and '.join(missing)}; so NOT CHECKED: the tests of the rules, and what the expressions return")


if __name__ == "__main__":
    main()
