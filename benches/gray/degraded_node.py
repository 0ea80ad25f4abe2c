"""Measures and prints the table of --faults, in which one node of a cluster on loopback is degraded."""

import argparse
import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from tests.system.harness import INTERRUPTED, Failure, Node, require, sleep, wait_until
from tests.system.harness.tasks import background, describe

from .clients import Load, Lock, put_load
from .monitor import LeaderHistory
from .node_faults import FAULTS, mount_volume
from .rates import compare_rates
from .systems import SYSTEMS, Shard, count_led
from .testbed import create_directories

ROW = "{:14} {:8} {:8} {:>6} {:>5} {:>6} {:>5} {:>7} {:>5}  {:9} {}"


class Experiment(ExitStack):
    """One row: a cluster, its clients and a fault."""

    def __init__(self, options: argparse.Namespace, size: int, fault: str, system: str) -> None:
        super().__init__()
        self.options = options
        self.size = size
        self.fault = FAULTS[fault]
        self.system = system
        self.is_split = system == "kvstore" and {"always": True, "auto": size > 3, "never": False}[options.split]
        self.labels = [fault, system, f"{size}-split" if self.is_split else str(size)]
        self.lock_names = (f"lock-{number}" for number in itertools.count())

    def start_cluster(self) -> None:
        home, self.logs = create_directories(self.options, "-".join(self.labels), self)
        nodes = [Node(f"n{index}", home, self.logs) for index in range(self.size)]
        self.cluster = SYSTEMS[self.system](self.options, nodes, self.is_split)
        for node in nodes:
            mount_volume(node, self)
            node.start(self.cluster.server_command(node), self)
        wait_until("all nodes are ready and the leaders are balanced", self.is_stable)

    def is_stable(self) -> bool:
        self.shards = self.cluster.stable_shards()
        return bool(self.shards)

    def choose_faulty_nodes(self) -> list[Node]:
        shard = self.shards[0]
        assert shard.leader
        followers = [node for node in shard.replicas if node is not shard.leader]
        follower = min(followers, key=lambda node: count_led(self.shards, [node]))
        return {"leader": [shard.leader], "follower": [follower], "all": self.cluster.nodes}[self.fault.target]

    def has_target_role(self, shard: Shard) -> bool:
        """Returns true if the faulty node has the role in this shard that the fault is meant for."""
        if self.fault.target == "follower":
            return self.faulty[0] in shard.replicas and shard.leader not in (None, self.faulty[0])
        return shard.leader in self.faulty

    def take_lock(self, stack: ExitStack) -> None:
        """Takes locks until one has its lease in a shard that the fault affects."""
        for name in itertools.islice(self.lock_names, 100):
            with ExitStack() as attempt:
                self.lock = Lock(self.cluster, name, self.endpoints, self.logs, attempt)
                self.lease_shard = self.cluster.lease_shard(self.lock.lease, len(self.shards))
                if self.has_target_role(self.shards[self.lease_shard]):
                    stack.push(attempt.pop_all())
                    return
        raise Failure("no lease was stored at the faulty node")

    def measure(self) -> str:
        """Returns the row. Starts again if the chosen node changes its role before the fault."""
        for _ in range(3):
            wait_until("the cluster is stable", self.is_stable)
            self.faulty = self.choose_faulty_nodes()
            self.endpoints = [node for node in self.cluster.nodes if node not in self.faulty] or self.cluster.nodes
            load = put_load(self.cluster, self.endpoints)

            with ExitStack() as stack:
                self.take_lock(stack)
                stack.enter_context(background(load.run))
                sleep(self.options.warm_up + self.options.before)
                if self.is_stable() and self.has_target_role(self.shards[self.lease_shard]):
                    return self.measure_fault(load)
        raise Failure("the cluster was not stable before the fault")

    def measure_fault(self, load: Load) -> str:
        require(self.lock.holder.poll() is None, "the lock was lost before the fault")
        with (self.logs / "timeline.log").open("w") as timeline, ExitStack() as faults:
            names = " ".join(node.name for node in self.faulty)
            print(f"fault on {names} at {time.strftime('%FT%TZ', time.gmtime())}", file=timeline)

            injected_at = time.monotonic()
            for node in self.faulty:
                faults.enter_context(self.fault.inject(node))

            def log(text: str) -> None:
                print(f"{time.monotonic() - injected_at:5.1f} s: {len(load.acknowledged(injected_at))} puts, {text}", file=timeline)

            node_columns = self.observe(injected_at + self.options.window[1], log)

        times = load.acknowledged(injected_at)
        return ROW.format(*self.labels, *self.rate_columns(times), *node_columns, self.lock.state())

    def observe(self, deadline: float, log: Callable[[str], None]) -> list[str]:
        """Samples leaders and readiness until the deadline, and returns the columns leads, moves and ready."""
        leaders = LeaderHistory(self.shards)
        was_unready = False
        while True:
            statuses = {self.cluster.readiness_status(node) for node in self.faulty}
            was_unready |= statuses != {200}

            shards = self.cluster.shards(self.endpoints)
            leaders.update(shards)

            names = " ".join(shard.leader.name if shard.leader else "-" for _, shard in sorted(shards.items()))
            log(f"readiness {sorted(statuses)}, leaders {names}")
            if time.monotonic() >= deadline:
                break
            sleep(min(1, deadline - time.monotonic()))

        if any(node.process.poll() is not None for node in self.faulty):
            ready = "exited"
        elif statuses == {200}:
            ready = "flapped" if was_unready else "yes"
        else:
            ready = "timeout" if 0 in statuses else "no"

        led = count_led(shards, self.faulty) if len(shards) == len(self.shards) else "?"
        return [f"{count_led(self.shards, self.faulty)}->{led}", str(leaders.changes), ready]

    def rate_columns(self, times: list[float]) -> list[str]:
        """Returns the columns before, puts, back and gap. The times are relative to the fault."""
        rates = compare_rates(times, self.options.window, self.options)
        back = "-" if rates.recovery is None else f"{rates.recovery:.1f}"
        return [f"{rates.before:.0f}", f"{rates.ratio:.2f}", back, f"{rates.longest_gap:.1f}"]


def run_batch(experiments: list[Experiment]) -> bool:
    """Runs rows side by side, and returns true if none was void."""
    are_valid = True
    with ThreadPoolExecutor(len(experiments)) as pool, ExitStack() as stack:
        starts = [pool.submit(stack.enter_context(experiment).start_cluster) for experiment in experiments]
        # Wait for all clusters, because a starting cluster would disturb the baselines of the others.
        errors = [start.exception() for start in starts]
        rows = [start if error else pool.submit(row.measure) for row, start, error in zip(experiments, starts, errors)]

        for experiment, row in zip(experiments, rows):
            if error := row.exception():
                are_valid = False
                print("{:14} {:8} {:8} void: {}".format(*experiment.labels, describe(error)), flush=True)
            else:
                print(row.result(), flush=True)
    return are_valid


def run_faults(options: argparse.Namespace) -> bool:
    """Prints the table, and returns true if no row was void."""
    print(ROW.format(*"fault system nodes before puts back gap leads moves ready lock".split()), flush=True)

    rows = list(itertools.product(options.nodes, options.faults, options.systems))
    are_valid = True
    for first in range(0, len(rows), options.parallel):
        are_valid &= run_batch([Experiment(options, *row) for row in rows[first : first + options.parallel]])
        if INTERRUPTED.is_set():
            return False
    return are_valid
