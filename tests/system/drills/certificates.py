"""Renews short-lived certificates of nodes and clients under writes, watches and locks.

The five clients and the CLI use a three-node cluster, while etcd's Go client and etcdctl use a second one in etcd mode.
There are two because sessions cannot write in etcd mode. The drill needs openssl, and what each client's `test` has built.

1. All certificates are renewed at half of their lifetime. Any application error, missed event or lost lock fails the drill.
   Two control watches have a certificate that is never renewed, and must stop receiving events.
2. The clients' certificate expires. Every client must lose access, and ours must name the file.
3. The certificate is renewed. The same processes must write again, and their watches, caches and sessions must continue.

Each library has a worker, which holds a lock, a leadership, a watch, a cache and two sessions. It responds to each line with `done`:

  NUMBER   puts the number, and waits for it in the watch and the cache; if the put fails, responds with the error instead
  check    pipelines puts in the first session, scans, and verifies the lock and the leadership
  idle     pipelines puts in the second session, which is otherwise unused
"""

import argparse
import itertools
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.system.harness import ROOT, SETUP_TIMEOUT, Failure, Node, child, free_port, require, run, serve_command, sleep, wait_ready, wait_until
from tests.system.harness.short_certificates import Issuer

NODES = ("n1", "n2", "n3")
# A node may take ten seconds to load its renewed certificate.
LIFETIME_MIN = 30
# A certificate is still valid during the second that it names.
EXPIRY_MARGIN = 2
ROUND_PAUSE = 0.1

PYTHON = [f"{ROOT}/clients/python/.venv/test/bin/python", f"{ROOT}/clients/python/tests/renewal.py"]
TYPESCRIPT = ["node", f"{ROOT}/clients/typescript/dist/tests/renewal.js"]
WORKERS = {
    "java": [f"{ROOT}/clients/java/run-class", "RenewalWorker"],
    "python": PYTHON,
    "asyncio": [*PYTHON, "asyncio"],
    "rust": [f"{ROOT}/target/rust-client/renewal"],
    "typescript": [*TYPESCRIPT, "grpc"],
    "grpc-web": [*TYPESCRIPT, "grpc-web"],
}
GO_WORKERS = {"go": ROOT / "clients/go/internal/renewal", "etcd": ROOT / "tests/etcd/go/renewal"}
TOOLS = ("cli", "etcdctl")
CLIENTS = (*WORKERS, *GO_WORKERS, *TOOLS)


class Program:
    """A process whose output, or only its error output if it is interactive, goes to a log."""

    def __init__(self, log: Path, command: list[str], stack: ExitStack, is_interactive: bool = False) -> None:
        self.log = log
        with log.open("w") as file:
            output = subprocess.PIPE if is_interactive else file
            self.process = stack.enter_context(child(command, stdin=subprocess.PIPE, stdout=output, stderr=file))

    def require(self, condition: object, failure: str) -> None:
        if not condition:
            raise Failure(f"{self.log.stem} {failure}: {self.log.read_text()[-1500:]}")

    def numbers(self) -> list[int]:
        """Returns the values that a watch command has printed."""
        return [int(number) for number in re.findall(r"(?:^|\t)(\d+)\n", self.log.read_text(), re.MULTILINE)]


class Worker:
    """An application that uses a client library."""

    def __init__(self, name: str, program: Program) -> None:
        self.name = name
        self.program = program
        self.numbers = itertools.count(1)

    def send(self, command: object) -> str:
        process = self.program.process
        assert process.stdin and process.stdout
        self.program.require(process.poll() is None, "has exited")
        print(command, file=process.stdin, flush=True)

        self.program.require(select.select([process.stdout], [], [], SETUP_TIMEOUT)[0], f"hangs at {command}")
        response: str = process.stdout.readline().strip()
        self.program.require(response, f"failed at {command}")
        return response

    def expect_done(self, command: object) -> None:
        response = self.send(command)
        require(response == "done", f"{self.name} failed at {command}: {response}")

    def run_round(self) -> None:
        self.expect_done(next(self.numbers))
        self.expect_done("check")

    def finish(self) -> None:
        self.expect_done("idle")

    def expect_rejection(self, certificate: Path) -> None:
        error = self.send(next(self.numbers))
        require(error != "done", f"{self.name} wrote with an expired certificate")
        is_clear = str(certificate) in error and "expired" in error
        require(is_clear or self.name == "etcd", f"{self.name} does not name the expired file: {error}")
        print(f"  {self.name}: {error}\n", end="")

    def expect_recovery(self) -> None:
        if self.name == "etcd":
            # Its reconnect backoff has grown during the outage.
            wait_until("etcd's client writes again", lambda: self.send(next(self.numbers)) == "done")
        self.expect_done(next(self.numbers))
        self.expect_done("idle")

        self.program.process.communicate(timeout=SETUP_TIMEOUT)
        self.program.require(self.program.process.returncode == 0, "did not close cleanly")


class Tool:
    """The `watch` and `lock` commands of the CLI or etcdctl, and the control."""

    def __init__(self, name: str, command: Callable[[str], list[str]], logs: Path, stack: ExitStack, expiry: int) -> None:
        self.name = name
        # A new process would reject a half-replaced pair, so the single commands have a long-lived certificate.
        self.admin = command("admin")
        self.control_expiry = expiry
        self.written = 0
        self.written_before_expiry = 0

        watch = ["watch", "tool/value", *(["--state", "--output=text"] if name == "cli" else ["--rev=1"])]
        self.watch = Program(logs / f"{name}-watch.log", [*command("client"), *watch], stack)
        self.control = Program(logs / f"{name}-control.log", [*command("control"), *watch], stack)
        lock = ["lock", "tool/lock", *(["--", "cat"] if name == "cli" else [])]
        self.lock = Program(logs / f"{name}-lock.log", [*command("client"), *lock], stack)

    def read_lock(self) -> str:
        return run(*self.admin, *(["range", "--keys-only"] if self.name == "cli" else ["get"]), "--prefix", "tool/lock")

    def run_round(self) -> None:
        self.written += 1
        if time.time() < self.control_expiry + EXPIRY_MARGIN:
            self.written_before_expiry = self.written
        run(*self.admin, "put", "tool/value", str(self.written))

        def has_arrived() -> bool:
            for program in self.watch, self.lock:
                program.require(program.process.poll() is None, "has exited")
            return self.written in self.watch.numbers()

        wait_until(f"{self.name} prints the change {self.written}", has_arrived)
        sleep(5 * ROUND_PAUSE)

    def finish(self) -> None:
        self.lock.require("tool/lock" in self.read_lock(), "has lost its lock")
        self.control.require(self.control.numbers(), "never had access")
        self.control.require(max(self.control.numbers()) <= self.written_before_expiry < self.written, "has kept its access")


class Drill:
    """The clusters, the applications and their certificates."""

    def __init__(self, options: argparse.Namespace, home: Path, stack: ExitStack) -> None:
        self.options = options
        self.binary = os.path.abspath(options.binary)
        self.home = home
        self.logs: Path = options.logs or home
        self.stack = stack
        self.security = home / "security"
        self.nodes: list[Node] = []
        self.ports: dict[str, list[int]] = {}
        self.workers: list[Worker] = []
        self.tools: list[Tool] = []
        self.expiry = 0

        self.logs.mkdir(parents=True, exist_ok=True)
        run(self.binary, "cert", "create", "--out", self.security, *(f"{name}=127.0.0.1" for name in NODES))
        for name in "client", "control":
            shutil.copytree(self.security / "admin", self.security / name)
        self.issuer = Issuer(self.security, options.lifetime)

    def start_cluster(self, mode: str) -> None:
        nodes = [Node(f"{mode}-{name}", self.home, self.logs) for name in NODES]
        if mode == "etcd":
            self.ports["etcd"] = self.ports["etcdctl"] = [free_port() for _ in nodes]
        else:
            self.ports["grpc"] = [node.peer_port for node in nodes]
            self.ports["grpc-web"] = [node.http_port for node in nodes]

        for index, node in enumerate(nodes):
            settings = [f"kvstore.security.dir={self.security / NODES[index]}"]
            if mode == "etcd":
                settings += ["kvstore.etcd.enabled=true", f"kvstore.etcd.port={self.ports['etcd'][index]}"]
            if self.options.tokens:
                settings += ["kvstore.security.client-certificates=required"]
            node.start(serve_command(self.binary, node, nodes, settings), self.stack)
        wait_ready(nodes)
        self.nodes += nodes

    def environment(self, client: str, user: str) -> list[str]:
        """Returns the start of a command that sets a client's endpoints and security directory."""
        endpoints = ",".join(f"https://127.0.0.1:{port}" for port in self.ports.get(client, self.ports["grpc"]))
        directory = self.security / user
        if client != "etcdctl":
            return ["env", f"KVSTORE_ENDPOINTS={endpoints}", f"KVSTORE_SECURITY_DIR={directory}"]

        files = {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}
        return ["env", f"ETCDCTL_ENDPOINTS={endpoints}", *(f"ETCDCTL_{name}={directory / file}" for name, file in files.items())]

    def build(self, client: str) -> list[str]:
        """Returns a client's command."""
        if client in GO_WORKERS:
            run("env", "CGO_ENABLED=0", "go", "-C", GO_WORKERS[client], "build", "-trimpath", "-o", self.home / client)
            return [str(self.home / client)]
        if client == "etcdctl":
            return [run(ROOT / ".ci/etcd-tools").strip() + "/etcdctl"]
        return [self.binary] if client == "cli" else WORKERS[client]

    def start(self) -> None:
        commands = {client: self.build(client) for client in self.options.only or CLIENTS}
        self.start_cluster("native")
        if commands.keys() & {"etcd", "etcdctl"}:
            self.start_cluster("etcd")
        if self.options.tokens:
            token = run(*self.environment("cli", "admin"), self.binary, "token", "create", "admin")
            (self.security / "client/token").write_text(token)
            (self.security / "client/present-certificate").touch()

        self.renew_nodes()
        for node in self.nodes:
            node.process.send_signal(signal.SIGHUP)
        self.expiry = self.issuer.renew("client", [self.security / "client", self.security / "control"])
        for name, command in commands.items():
            self.start_client(name, command)

    def start_client(self, name: str, command: list[str]) -> None:
        def as_user(user: str) -> list[str]:
            return [*self.environment(name, user), *command]

        if name in TOOLS:
            self.tools.append(Tool(name, as_user, self.logs, self.stack, self.expiry))
        else:
            self.workers.append(Worker(name, Program(self.logs / f"{name}.log", as_user("client"), self.stack, is_interactive=True)))

    def renew_nodes(self) -> None:
        self.issuer.renew("node", [self.security / name for name in NODES])

    def renew_under_load(self) -> None:
        ended = threading.Event()

        def work(application: Worker | Tool) -> None:
            rounds = 0
            while not ended.wait(ROUND_PAUSE):
                application.run_round()
                rounds += 1
            application.run_round()
            application.finish()
            print(f"  {application.name}: {rounds + 1} rounds without an error\n", end="")

        applications: list[Worker | Tool] = [*self.workers, *self.tools]
        with ThreadPoolExecutor(len(applications)) as pool:
            results = [pool.submit(work, application) for application in applications]
            try:
                self.renew_repeatedly()
            finally:
                ended.set()
            require_no_errors(result.exception() for result in results)

    def renew_repeatedly(self) -> None:
        """Returns when the last replaced certificate has expired."""
        replaced_expiry = self.expiry
        for number in range(1, self.options.renewals + 1):
            replaced_expiry = self.expiry
            sleep(self.expiry - self.options.lifetime / 2 - time.time() - EXPIRY_MARGIN)
            self.renew_nodes()
            self.expiry = self.issuer.renew("client", [self.security / "client"], deletes_first=number % 2 == 0)
            print(f"renewal {number} of {self.options.renewals}")

        sleep(replaced_expiry - time.time() - EXPIRY_MARGIN)
        self.renew_nodes()
        sleep(replaced_expiry - time.time() + EXPIRY_MARGIN)

    def expire_and_recover(self) -> None:
        sleep(self.expiry - time.time())
        self.renew_nodes()
        sleep(self.expiry - time.time() + EXPIRY_MARGIN)
        print("the certificate has expired")
        for_all(self.workers, lambda worker: worker.expect_rejection(self.security / "client/tls.crt"))

        self.renew_nodes()
        self.issuer.renew("client", [self.security / "client"])
        for_all(self.workers, Worker.expect_recovery)
        print("all libraries have recovered after a late renewal")

        for control in (tool.control for tool in self.tools if tool.name == "cli"):
            control.process.wait(SETUP_TIMEOUT)
            control.require("control/tls.crt: expired" in control.log.read_text(), "does not name the expired file")


def for_all(workers: Sequence[Worker], action: Callable[[Worker], None]) -> None:
    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        results = [pool.submit(action, worker) for worker in workers]
    require_no_errors(result.exception() for result in results)


def require_no_errors(errors: Iterable[BaseException | None]) -> None:
    messages = [str(error) for error in errors if error is not None]
    require(not messages, "\n".join(messages))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the kvstore binary")
    parser.add_argument("--lifetime", type=int, default=60, help="seconds for which a certificate is valid (default: 60)")
    parser.add_argument("--renewals", type=int, default=5, help="number of renewals under load (default: 5)")
    parser.add_argument("--only", action="append", choices=CLIENTS, help="run only this client; may be repeated")
    parser.add_argument("--tokens", action="store_true", help="require certificates, and give our clients a token as well")
    parser.add_argument("--logs", type=Path, help="keep the logs of nodes and clients in this directory")
    options = parser.parse_args()
    if options.lifetime < LIFETIME_MIN or options.renewals < 1:
        parser.error(f"--lifetime must be at least {LIFETIME_MIN}, and --renewals at least 1")

    try:
        with tempfile.TemporaryDirectory(prefix="kvstore-") as home, ExitStack() as stack:
            drill = Drill(options, Path(home), stack)
            drill.start()
            drill.renew_under_load()
            drill.expire_and_recover()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
    print("passed")


if __name__ == "__main__":
    main()
