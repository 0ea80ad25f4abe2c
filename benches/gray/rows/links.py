"""Rows in which links are broken, slow, lossy or flapping."""

import itertools
from collections.abc import Iterator

from tests.system.harness import Node
from tests.system.harness.link_faults import Link, cut, delayed, limited, lossy
from tests.system.harness.report import Measurement, at_most, equal, yes_or_no
from tests.system.harness.tasks import time_until

from ..clients import OK, Load
from ..doctor import Finding, collect_findings
from ..rates import RECOVERED
from ..testbed import Row, Testbed

ROUND_TRIP = 0.3
# Alarms are raised with a delay, so doctor has this many seconds from the fault to name a link.
DIAGNOSIS_TIMEOUT = 45
# Packet loss delays only some requests, so it takes this many more seconds to detect.
LOSS_DETECTION = 5
EQUAL_LOSS_SECONDS = 65
FLAPS = 4
FLAP_PERIOD = 11
FLAP_SECONDS = 3


def leader_links(testbed: Testbed) -> list[Link]:
    return [(testbed.leader, follower) for follower in testbed.followers]


def format_findings(findings: list[Finding]) -> str:
    return ", ".join(sorted({finding.name for finding in findings})) or "none"


def recovery(testbed: Testbed, load: Load, ends: list[Node], grace: int = 0) -> Iterator[Measurement]:
    """Measures a lasting fault. One of doctor's findings must name all of `ends`. `grace` extends all time limits."""
    start, end = (seconds + grace for seconds in testbed.options.window)
    with collect_findings(testbed) as findings:

        def names_link() -> bool:
            return any(finding.names_link(ends) for finding in findings)

        testbed.sleep_until(end)
        rates = testbed.rates(load, (start, end))
        yield Measurement(f"relative put rate, {start} to {end} s", f"{rates.ratio:.2f}", f">= {RECOVERED}", rates.ratio >= RECOVERED)
        yield Measurement("rate is back after, s", "never" if rates.recovery is None else f"{rates.recovery:.1f}")
        yield testbed.leader_changes()

        if not testbed.is_kvstore:
            return
        time_until(names_link, DIAGNOSIS_TIMEOUT + grace - end)

    suggests_recover = any("cluster recover" in f"{finding.text} {finding.remedy}" for finding in findings)
    yield Measurement("doctor's findings", format_findings(findings))
    yield yes_or_no("doctor names the link", names_link(), "yes")
    yield yes_or_no("doctor suggests cluster recover", suggests_recover, "no")


def broken_link(testbed: Testbed) -> Iterator[Measurement]:
    link = (testbed.leader, testbed.followers[0])
    load = testbed.start_load(list(link))

    testbed.start_monitor([node for node in testbed.nodes if node not in link])
    with cut(testbed.network, [link]):
        yield from recovery(testbed, load, list(link))


def distant_leader(testbed: Testbed) -> Iterator[Measurement]:
    load = testbed.start_load(testbed.followers)

    testbed.start_monitor(testbed.followers)
    with delayed(testbed.network, leader_links(testbed), ROUND_TRIP):
        yield from recovery(testbed, load, [testbed.leader])
        yield yes_or_no("another node leads", testbed.has_new_leader(), "yes")


def narrow_leader(testbed: Testbed) -> Iterator[Measurement]:
    load = testbed.start_load(testbed.followers, value_bytes=20_000)

    testbed.start_monitor(testbed.followers)
    with limited(testbed.network, [testbed.leader], 1, testbed.options.queue):
        yield from recovery(testbed, load, [testbed.leader])
        yield yes_or_no("another node leads", testbed.has_new_leader(), "yes")


def lossy_leader(testbed: Testbed) -> Iterator[Measurement]:
    load = testbed.start_load(testbed.followers)

    testbed.start_monitor(testbed.followers)
    with lossy(testbed.network, leader_links(testbed), 20):
        yield from recovery(testbed, load, [testbed.leader], LOSS_DETECTION)
        yield yes_or_no("another node leads", testbed.has_new_leader(), "yes")


def all_lossy(testbed: Testbed) -> Iterator[Measurement]:
    testbed.start_load(testbed.nodes)

    testbed.start_monitor(testbed.nodes)
    with lossy(testbed.network, list(itertools.permutations(testbed.nodes, 2)), 10):
        testbed.sleep_until(EQUAL_LOSS_SECONDS)
        yield at_most("leader changes", testbed.monitor.leaders.changes, 0, decimals=0)


def flapping(testbed: Testbed) -> Iterator[Measurement]:
    load = testbed.start_load(testbed.followers)
    end = FLAPS * FLAP_PERIOD

    testbed.start_monitor(testbed.followers)
    for start in range(0, end, FLAP_PERIOD):
        with cut(testbed.network, leader_links(testbed)):
            testbed.sleep_until(start + FLAP_SECONDS)
        testbed.sleep_until(start + FLAP_PERIOD)

    # Leadership may return once, because a single outage is not yet flapping.
    yield at_most(f"leader changes in {end} s", testbed.monitor.leaders.changes, 3, decimals=0)
    yield Measurement("relative put rate", f"{testbed.rates(load, (0, end)).ratio:.2f}")


def all_distant(testbed: Testbed) -> Iterator[Measurement]:
    load = testbed.start_load(testbed.nodes)
    links = list(itertools.combinations(testbed.nodes, 2))

    testbed.start_monitor(testbed.nodes)
    with delayed(testbed.network, links, ROUND_TRIP):
        with collect_findings(testbed) as findings:
            testbed.sleep_until(DIAGNOSIS_TIMEOUT)

        yield at_most("failed puts", sum(call.outcome != OK for call in load.calls), 0, decimals=0)
        yield at_most("leader changes", testbed.monitor.leaders.changes, 0, decimals=0)
        if testbed.is_kvstore:
            yield equal("doctor's findings", format_findings(findings), "none")


ROWS = {
    "broken-link": Row("two of five nodes cannot reach each other, and the clients use these two", broken_link, size=5),
    "distant-leader": Row("only the leader has round trips of 300 ms", distant_leader),
    "narrow-leader": Row("only the leader has 1 Mbit/s, and values have 20 KB", narrow_leader),
    "lossy-leader": Row("the leader loses 20 % of the packets that it sends", lossy_leader),
    "all-lossy": Row("all links lose 10 % of their packets", all_lossy),
    "flapping": Row(f"the first leader's links fail for {FLAP_SECONDS} s in every {FLAP_PERIOD} s", flapping),
    "all-distant": Row("all links have round trips of 300 ms", all_distant),
}
