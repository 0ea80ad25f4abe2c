"""Kills a node, the worker and the consumer while transfers run, and checks the results. Run it through `../check`."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event

from kvstore import Client, DeadlineExceeded, OutcomeUnknown, Overloaded, Unavailable, VersionMismatch
from tests.system.harness import Node, child, cluster, require, serve_command, wait_ready, wait_until
from tests.system.harness.tasks import background

from wallet import accounts, balances
from wallet.models import ACCOUNTS, RECEIPTS, TRANSFERS, Account, Transfer

NAMES = [f"account-{number}" for number in range(20)]
OPENING_CENTS = 1_000_000
TOTAL_CENTS = len(NAMES) * OPENING_CENTS
#: How many transfers, receipts and batches show that the application is making progress.
PROGRESS = 20
TIMEOUT_SECONDS = 30
RETRYABLE = (DeadlineExceeded, OutcomeUnknown, Overloaded, Unavailable, VersionMismatch)


class Service:
    """A command of the wallet in its own process. Its output outlasts a restart."""

    def __init__(self, command: str, path: Path, endpoints: str, stack: ExitStack) -> None:
        self.name = command
        self.output = path.with_name(f"{command}.out")
        self._command = [sys.executable, "-m", "wallet", command, str(path)]
        self._environment = {"KVSTORE_ENDPOINTS": endpoints, "PYTHONPATH": os.environ["PYTHONPATH"]}
        self._stack = stack
        self.start()

    def start(self) -> None:
        with self.output.open("a") as output:
            self.process: subprocess.Popen[str] = self._stack.enter_context(
                child(self._command, self._environment, stdout=output)
            )

    def kill(self) -> None:
        self.require_running()
        self.process.kill()
        self.process.wait()

    def require_running(self) -> None:
        require(self.process.poll() is None, f"{self.name} exited with {self.process.returncode}")


class Drill:
    """The application on a cluster, and the transfers that it has confirmed."""

    def __init__(self, kv: Client, endpoints: str, home: Path, stack: ExitStack) -> None:
        self.kv = kv
        self.outbox = home / "outbox"
        self.database = home / "balances.db"
        self.confirmed: dict[str, Transfer] = {}
        self.worker = Service("send-receipts", self.outbox, endpoints, stack)
        self.consumer = Service("copy-balances", self.database, endpoints, stack)

    def run_transfers(self, stop: Event) -> None:
        while not stop.wait(0.02):
            source, target = random.sample(NAMES, 2)
            self._transfer(f"{random.getrandbits(64):016x}", Transfer(source, target, random.randint(1, 100)))

    def _transfer(self, id: str, order: Transfer) -> None:
        def attempt() -> bool:
            accounts.transfer(self.kv, id, order)
            return True

        wait_until("a transfer commits", attempt, TIMEOUT_SECONDS, retry_on=RETRYABLE)
        self.confirmed[id] = order

    def totals(self) -> list[int]:
        """Returns the table's total after each batch that was not partial."""
        return [int(line.removeprefix("total ")) for line in self.consumer.output.read_text().split("\n")[:-1]]

    def receipts(self) -> list[Path]:
        return list(self.outbox.glob("*.txt"))

    def table(self) -> dict[str, int]:
        with closing(sqlite3.connect(self.database)) as database:
            return dict(database.execute("SELECT account, cents FROM balances"))

    def wait_for_progress(self, situation: str) -> None:
        def counts() -> tuple[int, ...]:
            self.worker.require_running()
            self.consumer.require_running()
            return len(self.confirmed), len(self.receipts()), len(self.totals())

        before = counts()
        wait_until(
            lambda: f"transfers, receipts and batches continue {situation}; they went from {before} to {counts()}",
            lambda: all(now >= then + PROGRESS for now, then in zip(counts(), before, strict=True)),
            TIMEOUT_SECONDS,
        )

    def check_receipts(self) -> None:
        wait_until("the queue is empty", lambda: not list(self.kv.list_queues()), TIMEOUT_SECONDS, retry_on=RETRYABLE)

        stored = {entry.key.removeprefix(TRANSFERS): entry.decode(Transfer) for entry in self.kv.scan(prefix=TRANSFERS)}
        require(stored.keys() == self.confirmed.keys(), "the stored transfers differ from the confirmed transfers")
        sent = sorted((path.read_text().partition(":")[0], path.stem) for path in self.receipts())
        marked = sorted((name, transfer.receipt) for name, transfer in stored.items())
        require(sent == marked, f"not exactly one receipt for each transfer: {set(sent) ^ set(marked)}")

    def check_balances(self) -> None:
        expected = dict.fromkeys(NAMES, OPENING_CENTS)
        for order in self.confirmed.values():
            expected[order.source] -= order.cents
            expected[order.target] += order.cents

        entries = self.kv.scan(prefix=ACCOUNTS)
        stored = {entry.key.removeprefix(ACCOUNTS): entry.decode(Account).cents for entry in entries}
        require(stored == expected, f"the store has {stored}, but the transfers result in {expected}")
        wait_until(lambda: f"the table {self.table()} equals {stored}", lambda: self.table() == stored, TIMEOUT_SECONDS)

        wrong = [total for total in self.totals() if total != TOTAL_CENTS]
        require(not wrong, f"the table's total was {wrong} after some batches, instead of {TOTAL_CENTS}")


def crash(drill: Drill, binary: str, nodes: list[Node], stack: ExitStack) -> None:
    drill.wait_for_progress("at the start")

    # The first node is the endpoint at which both loops wait.
    nodes[0].stop(signal.SIGKILL)
    drill.wait_for_progress("without a node")
    nodes[0].start(serve_command(binary, nodes[0], nodes), stack)
    wait_ready(nodes, TIMEOUT_SECONDS)

    # A frozen worker keeps the jobs that its waiting call claims, so that at least one job must be delivered again.
    def holds_a_job() -> bool:
        drill.worker.process.send_signal(signal.SIGSTOP)
        count = len(drill.confirmed)
        wait_until("more transfers commit", lambda: len(drill.confirmed) > count + 2, TIMEOUT_SECONDS, 0.02)
        if not (is_holding := next(drill.kv.list_queues(RECEIPTS)).claimed > 0):
            drill.worker.process.send_signal(signal.SIGCONT)
        return is_holding

    wait_until("the worker holds a job", holds_a_job, TIMEOUT_SECONDS)
    for service in (drill.worker, drill.consumer):
        service.kill()
        service.start()
    drill.wait_for_progress("after the restarts")


def main(binary: str) -> None:
    with cluster(binary, size=3) as nodes, tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        endpoints = ",".join(node.grpc_url for node in nodes)
        kv = stack.enter_context(Client(endpoints))
        # The accounts precede the feed, so they reach the table only through its state.
        for name in NAMES:
            accounts.open_account(kv, name, OPENING_CENTS)
        balances.create_feed(kv)

        drill = Drill(kv, endpoints, Path(home), stack)
        with background(drill.run_transfers), background(drill.run_transfers):
            crash(drill, binary, nodes, stack)

        drill.check_receipts()
        drill.check_balances()
        print(f"passed: {len(drill.confirmed)} transfers with one receipt each, {len(drill.totals())} correct totals")


if __name__ == "__main__":
    main(sys.argv[1])
