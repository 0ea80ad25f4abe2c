"""Rows in which large transfers saturate links."""

import signal
import statistics
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

from tests.system.harness import INTERRUPTED, require, sleep
from tests.system.harness.link_faults import limited
from tests.system.harness.report import Measurement, at_most, equal
from tests.system.harness.tasks import background, repeated, time_until

from ..clients import OK, Call, Client, Load, Lock, call, document, put_load
from ..systems import Request
from ..testbed import Row, Testbed

MB = 1_000_000
BATCH_TIMEOUT = 60
RECOVERY_TIMEOUT = 15
LOCK_TTL = 10

# etcd keeps 5,000 entries after a snapshot.
MISSED_PUTS = 5_400
MISSED_VALUE_BYTES = 3_000
CATCH_UP_TIMEOUT = 60

# kvstore checks its logs once a second. One check takes a snapshot and a later one purges the log, which no metric reports.
LOG_COMPACTION_SECONDS = 5


def batch(testbed: Testbed, name: str, megabytes: int) -> Request:
    return testbed.cluster.batch_request({f"{name}-{index}": document(MB) for index in range(megabytes)})


def puts_succeed(testbed: Testbed) -> bool:
    """Puts the key `probe` through every node."""
    request = testbed.cluster.put_request("probe", document())
    return all(call(testbed.cluster, node, request, testbed.options.timeout).outcome == OK for node in testbed.nodes)


def later_puts(testbed: Testbed) -> Measurement:
    seconds = time_until(lambda: puts_succeed(testbed), RECOVERY_TIMEOUT)
    return at_most("later puts succeed after, s", seconds, RECOVERY_TIMEOUT)


def replicas_catch_up(testbed: Testbed, timeout: int) -> Measurement:
    cluster = testbed.cluster
    index = max(map(cluster.applied_index, testbed.nodes))
    require(index > 0, "no node reports its applied index")

    seconds = time_until(lambda: all(cluster.applied_index(node) >= index for node in testbed.nodes), timeout)
    return at_most("all replicas catch up after, s", seconds, timeout)


def format_outcomes(calls: list[Call]) -> str:
    return ", ".join(f"{count} {outcome}" for outcome, count in Counter(call.outcome for call in calls).most_common())


def latencies(name: str, load: Load) -> Iterator[Measurement]:
    milliseconds = [1_000 * call.seconds for call in load.calls]
    yield Measurement(name, format_outcomes(load.calls))
    yield Measurement(f"{name}, median / max ms", f"{statistics.median(milliseconds):.0f} / {max(milliseconds):.0f}")


@contextmanager
def queueing_delays(testbed: Testbed) -> Iterator[list[float]]:
    """Samples the delay from the leader to a follower, which shows how far the queues fill."""
    delays: list[float] = []
    with repeated(lambda: delays.append(testbed.network.probe(testbed.leader, testbed.followers[0], 2) or 0), 0.2):
        yield delays


def large_batch(testbed: Testbed, through_follower: bool = False, queue_ms: int | None = None) -> Iterator[Measurement]:
    network = testbed.network
    endpoint = testbed.followers[0] if through_follower else testbed.leader
    request = batch(testbed, "large", 8)

    testbed.start_monitor(testbed.followers)
    before = {node: network.sent_bytes(node) for node in testbed.nodes}
    with limited(network, testbed.nodes, 50, queue_ms or testbed.options.queue), queueing_delays(testbed) as delays:
        result = call(testbed.cluster, endpoint, request, BATCH_TIMEOUT)
        yield equal("batch", result.outcome, OK)
        yield Measurement("batch, s", f"{result.seconds:.1f}")
        yield later_puts(testbed)
        yield replicas_catch_up(testbed, RECOVERY_TIMEOUT)

        # Duplicates may still be queued. In 3 s, the link carries enough of them to miss the target.
        sleep(3)
        sent = [(network.sent_bytes(node) - before[node]) / MB for node in testbed.nodes]

    yield at_most("sent by the busiest node, MB", max(sent), 24)
    yield Measurement("sent by all nodes, MB", f"{sum(sent):.1f}")
    yield Measurement("longest queueing delay, ms", f"{1_000 * max(delays):.0f}")
    yield testbed.leader_changes()


def burst(testbed: Testbed) -> Iterator[Measurement]:
    cluster = testbed.cluster
    nodes = testbed.nodes
    requests = [batch(testbed, f"burst-{index}", 7) for index in range(12)]

    def send(index: int) -> Call:
        return call(cluster, nodes[index % len(nodes)], requests[index], BATCH_TIMEOUT)

    require(puts_succeed(testbed), "puts failed before the fault")
    puts = put_load(cluster, nodes)
    gets = Load(cluster, nodes, lambda: cluster.get_request("probe"))
    lock = Lock(cluster, "lock", nodes, testbed.logs, testbed.stack)

    testbed.start_monitor(testbed.followers)
    with limited(testbed.network, nodes, 200, testbed.options.queue):
        with background(puts.run), background(gets.run), ThreadPoolExecutor(len(requests)) as pool:
            batches = list(pool.map(send, range(len(requests))))

        is_decided = {result.outcome for result in batches} - {"OVERLOADED"} == {OK}
        yield Measurement("batches", format_outcomes(batches), "some OK, others OVERLOADED", is_decided)
        yield Measurement("slowest batch, s", f"{max(result.seconds for result in batches):.1f}")
        yield later_puts(testbed)

        testbed.sleep_until(LOCK_TTL + 2)
        yield equal("lock", lock.state(), "kept")

    yield from latencies("small puts", puts)
    yield from latencies("gets", gets)
    yield Measurement("sent by all nodes, MB", f"{sum(map(testbed.network.sent_bytes, nodes)) / MB:.1f}")
    yield testbed.leader_changes()


def write_missed_entries(testbed: Testbed) -> None:
    cluster = testbed.cluster
    writers = 8

    def write(first: int) -> None:
        with closing(Client(cluster, testbed.leader, BATCH_TIMEOUT)) as client:
            for index in range(first, MISSED_PUTS, writers):
                require(not INTERRUPTED.is_set(), "interrupted")
                outcome = client.send(cluster.put_request(f"missed-{index}", document(MISSED_VALUE_BYTES)))
                require(outcome == OK, f"a put before the fault failed: {outcome}")

    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(write, range(writers)))


def snapshot(testbed: Testbed) -> Iterator[Measurement]:
    network = testbed.network
    follower = testbed.followers[0]
    others = [node for node in testbed.nodes if node is not follower]
    puts = put_load(testbed.cluster, others)

    testbed.start_monitor(others)
    follower.stop(signal.SIGKILL)
    write_missed_entries(testbed)
    sleep(LOG_COMPACTION_SECONDS)

    before = network.received_bytes(follower)
    with limited(network, [follower], 10, testbed.options.queue), background(puts.run):
        testbed.start_node(follower)
        catch_up = replicas_catch_up(testbed, CATCH_UP_TIMEOUT)
        received = network.received_bytes(follower) - before

    snapshots = testbed.cluster.snapshots_received(follower)
    require(snapshots or not catch_up.meets_target, "the follower caught up without a snapshot")

    yield catch_up
    yield Measurement("snapshots", str(snapshots))
    yield at_most("received by the follower, MB", received / MB, 24)
    yield from latencies("small puts", puts)
    yield testbed.leader_changes()


ROWS = {
    "large-batch": Row("one 8 MB batch over links of 50 Mbit/s", large_batch),
    "large-batch-follower": Row("large-batch, sent through a follower", partial(large_batch, through_follower=True)),
    "large-batch-deep-queue": Row("large-batch with queues of 400 ms", partial(large_batch, queue_ms=400)),
    "burst": Row("twelve 7 MB batches at once, through all nodes, over links of 200 Mbit/s", burst),
    "snapshot": Row("a follower catches up by a 16 MB snapshot over 10 Mbit/s", snapshot, has_short_log=True),
}
