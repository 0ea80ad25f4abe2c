"""Checks histories of puts and gets.

Versions give the order of a key's writes, so no search is needed: the history is linearizable exactly if that order
agrees with the values and with real time.
"""

import math
from collections import defaultdict


def violation(calls):
    """Returns a description of the first violation, or `None`. The values of all puts must differ."""
    by_key = defaultdict(list)
    for call in calls:
        by_key[call.key].append(call)
    return next(filter(None, map(violation_of_key, by_key.values())), None)


def violation_of_key(calls):
    puts = {call.value: call for call in calls if call.method == "put"}
    completed = [call for call in calls if call.outcome in ("ok", "missing")]

    versions, values = {}, {}
    for call in (it for it in completed if it.outcome == "ok"):
        put = puts.get(call.value)
        if put is None or put.outcome == "failed" or put.started > call.ended:
            return f"{call} has the value of {put}"
        if versions.setdefault(call.value, call.version) != call.version:
            return f"{put} was applied twice: {call}"
        if values.setdefault(call.version, call.value) != call.value:
            return f"two values have the version of {call}"

    # A put with an unknown outcome may take effect at any later time, but not before its start.
    intervals = [(call.started, call.ended, call.version, call) for call in completed]
    observed = (put for put in puts.values() if put.outcome == "unknown" and put.value in versions)
    intervals += [(put.started, math.inf, versions[put.value], put) for put in observed]

    ends = sorted(intervals, key=lambda it: it[1], reverse=True)
    highest = 0
    for started, _, version, call in sorted(intervals, key=lambda it: it[0]):
        while ends and ends[-1][1] < started:
            highest = max(highest, ends.pop()[2])
        if version < highest + (call.method == "put"):
            return f"{call} has version {version}, but started after a call with version {highest} had ended"
    return None
