"""Computes put rates from the times at which puts were acknowledged."""

import argparse
import itertools
import statistics
from bisect import bisect_left
from dataclasses import dataclass

from tests.system.harness import require

RECOVERED = 0.9


def rate(times: list[float], start: float, end: float) -> float:
    return (bisect_left(times, end) - bisect_left(times, start)) / (end - start)


def recovery_time(times: list[float], target: float, end: int) -> float | None:
    """Returns the first time after which the mean rate reaches the target over 1 s, over 2 s, and so on until `end`."""
    for start in (tenths / 10 for tenths in range(10 * (end - 1) + 1)):
        if all(rate(times, start, start + seconds) >= target for seconds in range(1, int(end - start) + 1)):
            return start
    return None


@dataclass
class Rates:
    before: float
    ratio: float
    recovery: float | None
    longest_gap: float


def compare_rates(times: list[float], window: tuple[int, int], options: argparse.Namespace) -> Rates:
    """Compares the rate in the window with the rate before the fault. The times are sorted, and relative to the fault."""
    # A low baseline would inflate the ratio. The median ignores a brief stall of the machine.
    before = statistics.median(rate(times, second, second + 1) for second in range(-options.before, 0))
    require(before > 0, "puts failed before the fault")
    if options.pace:
        offered = options.clients / options.pace
        require(before >= 0.8 * offered, f"only {before:.0f} of {offered:.0f} puts/s before the fault; raise --pace")

    start, end = window
    ratio = rate(times, start, end) / before
    back = recovery_time(times, RECOVERED * before, end) if ratio >= RECOVERED else None
    moments = [0, *(moment for moment in times if 0 < moment < end), end]
    gap = max(later - earlier for earlier, later in itertools.pairwise(moments))
    return Rates(before, ratio, back, gap)
