"""Builds the Spring Boot examples, runs them against three nodes, and kills the leader.

Run `mvn install` in clients/java first.
"""

import argparse
import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.system.harness import ROOT, Node, cluster, wait_until

EXAMPLE = ROOT / "examples/spring-boot"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("KVSTORE")}
TIMEOUT_SECONDS = 180


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"{what}: expected {expected!r}, got {actual!r}")
    print(f"ok: {what}", flush=True)


def until[T](what: str, poll: Callable[[], T | None]) -> T:
    return wait_until(what, poll, TIMEOUT_SECONDS, 0.1, retry_on=(OSError,))


class Browser:
    """An HTTP client with one cookie. An unexpected status raises OSError."""

    def __init__(self, cookie: str = "") -> None:
        self.cookie = cookie

    def send(self, port: int, path: str, form: str | None = None, status: int = 200) -> str:
        headers = {"Cookie": self.cookie, "Accept": "application/json"}
        if form is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET" if form is None else "POST", path, form, headers)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != status:
            raise OSError(f"{path}: expected status {status}, got {response.status}: {body}")
        self.cookie = response.getheader("Set-Cookie", self.cookie).partition(";")[0]
        return body

    def get(self, port: int, path: str, status: int = 200) -> Any:
        return json.loads(self.send(port, path, status=status))


@contextlib.contextmanager
def running(log: Path, command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process until the block ends, and prints the end of its log on failure."""
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=log.parent, env=ENVIRONMENT, stdout=output, stderr=output)
    try:
        yield process
    except Exception:
        lines = [line for line in log.read_text().splitlines() if not line.startswith("\tat ")]
        print(f"{log.name}:", *lines[-20:], sep="\n  ", file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()


def kill_leader(nodes: list[Node]) -> None:
    def leader() -> Node | None:
        alive = [node for node in nodes if node.process.poll() is None]
        index = Browser().get(alive[0].http_port, "/api/v1/ring")["placements"][0].get("leader")
        return nodes[index] if index is not None and nodes[index] in alive else None

    until("a node leads", leader).stop(signal.SIGKILL)


def shop_port(log: Path, process: subprocess.Popen[bytes]) -> int:
    def started() -> re.Match[str] | None:
        if process.poll() is not None:
            raise AssertionError("the shop failed to start")
        return re.search(r"started on port (\d+) ", log.read_text())

    return int(until("the shop has started", started)[1])


def shop_during_failover(nodes: list[Node], browser: Browser, ports: list[int], csrf: str) -> list[str]:
    """Restocks and fills the cart from four threads while the leader is killed. Returns the cart's items."""
    items: list[str] = []
    stop = threading.Event()

    def work(number: int) -> None:
        while not stop.is_set():
            item = f"{number}-{len(items)}"
            browser.send(ports[number % 2], "/products/tea/restock", csrf)
            browser.send(ports[number % 2], f"/cart/{item}", csrf)
            items.append(item)

    with ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(work, number) for number in range(4)]

        def progress() -> None:
            target = len(items) + 20
            until("the cart has 20 more items", lambda: len(items) >= target or any(worker.done() for worker in workers))

        try:
            progress()
            kill_leader(nodes)
            progress()
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    return sorted(items)


def check_shop(nodes: list[Node], first: int, second: int) -> None:
    browser = Browser()
    token = re.findall(r'name="_csrf"[^>]*value="([^"]+)"', browser.send(first, "/login"))[0]
    anonymous = browser.cookie
    expect("the cookie settings apply", anonymous.partition("=")[0], "SHOP")
    browser.send(second, "/login", f"username=ada&password=example&_csrf={token}", status=302)
    expect("a login changes the session id", browser.cookie != anonymous, True)
    Browser(anonymous).send(first, "/cart", status=401)
    expect("the other instance accepts the login", browser.get(first, "/products"), [])

    csrf = "_csrf=" + browser.send(first, "/csrf")
    items = shop_during_failover(nodes, browser, [first, second], csrf)
    expect("the session keeps every item", [item["name"] for item in browser.get(first, "/cart")], items)
    products = [{"name": "tea", "stock": len(items)}]
    expect("the lock prevents lost updates", browser.get(first, "/products"), products)
    expect("both instances return the same catalog", browser.get(second, "/products"), products)

    def count(metric: str) -> float:
        return float(browser.get(second, f"/actuator/metrics/{metric}")["measurements"][0]["value"])

    expect("the instances share the cache", count("kvstore.cache.gets?tag=result:hit"), 1)
    expect("calls are measured", count("kvstore.client.calls?tag=outcome:OK") > 0, True)

    cookie = browser.cookie
    browser.send(first, "/logout", csrf, status=204)
    Browser(cookie).send(second, "/cart", status=401)

    def health(status: int) -> str:
        return str(Browser().get(first, "/actuator/health", status)["components"]["kvstore"]["status"])

    expect("health with two nodes", health(200), "UP")
    kill_leader(nodes)
    expect("health without a quorum", health(503), "DOWN")


def check_differential(generation: str, home: Path, endpoints: str) -> None:
    """Compares the starter with Tomcat's sessions and the simple cache on one Spring Boot generation."""
    project = EXAMPLE / "differential"
    subprocess.run(["mvn", "-q", "-B", f"-P{generation}", "compile"], cwd=project, check=True)

    target = project / "target" / generation
    classpath = os.pathsep.join([str(target / "classes"), (target / "classpath").read_text()])
    command = [*JAVA, "-cp", classpath, "bookshop.Differential", endpoints]
    with running(home / f"{generation}.log", command) as test:
        expect(f"the starter changes no response on {generation}", test.wait(TIMEOUT_SECONDS), 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default = os.environ.get("KVSTORE", ROOT / "target/release/kvstore")
    parser.add_argument("program", nargs="?", type=Path, default=default, help="the kvstore binary")
    program = parser.parse_args().program.resolve(strict=True)
    for project in (EXAMPLE, EXAMPLE / "minimal"):
        # Without forceCreation, an unchanged application would keep an earlier build of the starter.
        subprocess.run(["mvn", "-q", "-B", "package", "-Dmaven.jar.forceCreation"], cwd=project, check=True)

    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = stack.enter_context(cluster(str(program), 3, timeout=TIMEOUT_SECONDS))
        endpoints = "--kvstore.endpoints=" + ",".join(f"{node.host}:{node.peer_port}" for node in nodes)

        log = home / "minimal.log"
        with running(log, [*JAVA, "-jar", str(EXAMPLE / "minimal/target/minimal-1.0.jar"), endpoints]) as minimal:
            expect("the minimal application exits", minimal.wait(TIMEOUT_SECONDS), 0)
            steps = re.findall(r"^(\w+) User\[name=Ada, born=1815-12-10]$", log.read_text(), re.MULTILINE)
            expect("it stores, caches and watches a record", steps, ["watched", "loaded", "found", "found"])

        for generation in ("boot3", "boot4"):
            check_differential(generation, home, endpoints)

        # The longer timeout allows for a slow election on a busy machine.
        jar = EXAMPLE / "target/shop-1.0.jar"
        command = [*JAVA, "-jar", str(jar), endpoints, "--server.port=0", "--kvstore.timeout=10s"]
        shops = {log: stack.enter_context(running(log, command)) for log in (home / "shop1.log", home / "shop2.log")}
        check_shop(nodes, *(shop_port(log, process) for log, process in shops.items()))
    print("4 passed, 0 failed")


if __name__ == "__main__":
    main()
