"""Rows with mildly slow disks, in which taking nodes out of service would be worse than the fault."""

import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.system.harness import require
from tests.system.harness.report import Measurement, at_most, yes_or_no

from ..clients import OK, Load
from ..node_faults import delay_syncs, slow_syncs, was_sync_delayed
from ..testbed import Row, Testbed

SYNC_DELAY_MS = 150
SECONDS = 45
TURN_SECONDS = 3

# Returns the start and end of each period in which the node with the given index is slow.
Schedule = Callable[[int], Iterator[tuple[float, float]]]


def in_turns(index: int) -> Iterator[tuple[float, float]]:
    for start in range(index * TURN_SECONDS, SECONDS, 3 * TURN_SECONDS):
        yield start, start + TURN_SECONDS


def at_random(index: int) -> Iterator[tuple[float, float]]:
    # The seed is fixed, so that all systems get the same periods.
    generator = random.Random(index)
    end = 0.0
    while (start := end + generator.uniform(1, 8)) < SECONDS - 1:
        end = min(start + generator.uniform(1, 4), SECONDS)
        yield start, end


def availability(testbed: Testbed, load: Load, seconds: int) -> Iterator[Measurement]:
    monitor = testbed.monitor
    outcomes = [call.outcome for call in load.calls if call.start >= monitor.start]

    yield at_most("a majority is unready, % of time", 100 * monitor.unready_share(len(testbed.nodes) // 2 + 1), 0)
    yield at_most("any node is unready, % of time", 100 * monitor.unready_share(1), 0)
    if testbed.is_kvstore:
        yield at_most("NOT_SERVING, % of calls", 100 * outcomes.count("NOT_SERVING") / len(outcomes), 0)
    yield Measurement("failed, % of calls", f"{100 - 100 * outcomes.count(OK) / len(outcomes):.1f}")
    yield Measurement("relative put rate", f"{testbed.rates(load, (0, seconds)).ratio:.2f}")


def slow_disks(testbed: Testbed, schedule: Schedule) -> Iterator[Measurement]:
    def follow_schedule(index: int) -> None:
        node = testbed.nodes[index]
        effects = []
        for start, end in schedule(index):
            testbed.sleep_until(start)
            with delay_syncs(node, SYNC_DELAY_MS):
                testbed.sleep_until(end)
            effects.append(was_sync_delayed(node))

        # A short period may pass without a sync, for example during an election.
        require(effects.count(False) <= 1, f"syncs of {node.name} were delayed in only {sum(effects)} of {len(effects)} periods")

    load = testbed.start_load(testbed.nodes)

    testbed.start_monitor(testbed.nodes)
    with ThreadPoolExecutor(len(testbed.nodes)) as pool:
        list(pool.map(follow_schedule, range(len(testbed.nodes))))
    testbed.sleep_until(SECONDS)
    yield from availability(testbed, load, SECONDS)
    yield at_most("leader changes", testbed.monitor.leaders.changes, 0, decimals=0)


def mildly_slow_leader(testbed: Testbed) -> Iterator[Measurement]:
    seconds = 15
    load = testbed.start_load(testbed.nodes)

    testbed.start_monitor(testbed.nodes)
    with slow_syncs(testbed.leader, SYNC_DELAY_MS):
        testbed.sleep_until(seconds)
        yield from availability(testbed, load, seconds)
        yield testbed.leader_changes()
        yield yes_or_no("another node leads", testbed.has_new_leader(), "yes")


ROWS = {
    "disks-in-turn": Row(f"the disks take turns at {SYNC_DELAY_MS} ms syncs for {TURN_SECONDS} s each", partial(slow_disks, schedule=in_turns)),
    "disks-at-random": Row(f"all disks have {SYNC_DELAY_MS} ms syncs in random periods", partial(slow_disks, schedule=at_random)),
    "mildly-slow-leader": Row(f"the leader's syncs take {SYNC_DELAY_MS} ms", mildly_slow_leader),
}
