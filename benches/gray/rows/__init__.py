"""Runs the rows of --rows, and prints a table for each."""

import argparse
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress

from tests.system.harness import INTERRUPTED, require
from tests.system.harness.report import Measurement, format_table
from tests.system.harness.tasks import describe

from ..testbed import Testbed, UnstableCluster
from . import bandwidth, disks, links

ROWS = bandwidth.ROWS | links.ROWS | disks.ROWS
SETUP_RETRIES = 2


def measure_once(options: argparse.Namespace, name: str, system: str) -> list[Measurement]:
    require(not INTERRUPTED.is_set(), "interrupted")
    start = time.monotonic()
    with ExitStack() as stack:
        testbed = Testbed(options, name, ROWS[name], system, stack)
        measurements = list(ROWS[name].measure(testbed))
        for node in testbed.nodes:
            node.require_running()
    return [*measurements, Measurement("duration of the row, s", f"{time.monotonic() - start:.0f}")]


def measure(options: argparse.Namespace, name: str, system: str) -> list[Measurement]:
    for _ in range(SETUP_RETRIES):
        with suppress(UnstableCluster):
            return measure_once(options, name, system)
    return measure_once(options, name, system)


def print_row(name: str, runs: dict[str, Future[list[Measurement]]]) -> bool:
    """Waits for each system's run. Returns true if no run was void and kvstore met its targets."""
    errors = {system: error for system, run in runs.items() if (error := run.exception())}
    results = {system: run.result() for system, run in runs.items() if system not in errors}

    print(f"\n{name}: {ROWS[name].description}")
    if results:
        print(format_table(results), flush=True)
    for system, error in errors.items():
        print(f"   {system} is void: {describe(error)}", flush=True)
    return not errors and all(measurement.meets_target for measurement in results.get("kvstore", []))


def run_rows(options: argparse.Namespace) -> bool:
    """Returns true if all rows passed."""
    print(f"TCP {options.congestion}, queues of {options.queue} ms", flush=True)
    with ThreadPoolExecutor(options.parallel) as pool:
        runs = {
            name: {system: pool.submit(measure, options, name, system) for system in options.systems}
            for name in dict.fromkeys(options.rows)
        }
        failed = [name for name in runs if not print_row(name, runs[name])]

    print(f"\n{len(runs) - len(failed)} passed, {len(failed)} failed")
    if failed:
        print("failed rows:", *failed)
    return not failed
