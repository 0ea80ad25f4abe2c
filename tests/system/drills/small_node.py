"""Checks that a node with 256 MiB stores, overwrites and reads 500 MB with memory to spare.

The node runs in a cgroup, as in a container. Needs an optimized binary, Linux, and root or a delegated cgroup.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.system.harness import Failure, Node, child, require, serve_command, wait_ready, wait_until
from tests.system.harness.cgroups import Cgroup, create_node_cgroups

MIB = 1 << 20
LIMIT_MIB = 256
# The rest of the limit is for the binary, kernel memory and the page cache, without which the node thrashes.
ANONYMOUS_MIB_MAX = 160
WORKLOAD_TIMEOUT = 600.0
SAMPLE_INTERVAL = 0.02

LOAD = ("--keys=500000", "--value-size=1000", "--in-flight=256", "--rounds=1", "--duration=20s")
WORKLOADS = {
    "put": ("--transport=session",),
    "get": ("--transport=session", "--no-preload"),
    "range": ("--connections=4", "--no-preload"),
}


def peak_anonymous_mib(binary: str, node: Node, group: Cgroup, workload: str) -> int:
    """Runs a workload, and samples the node's anonymous memory. Fails if a request fails."""
    endpoint = f"--endpoint=http://127.0.0.1:{node.peer_port}"
    command = [binary, "bench", endpoint, f"--workload={workload}", *LOAD, *WORKLOADS[workload]]
    peak = 0

    with child(command, stdout=subprocess.PIPE) as load:

        def has_finished() -> bool:
            nonlocal peak
            peak = max(peak, group.anonymous_bytes())
            return load.poll() is not None

        wait_until(f"the {workload} workload finishes", has_finished, WORKLOAD_TIMEOUT, SAMPLE_INTERVAL)
        report = load.communicate()[0]

    require(not group.oom_kills(), f"the node was OOM-killed during the {workload} workload")
    node.require_running()
    require(load.returncode == 0, f"the {workload} workload failed:\n{report}")
    return peak // MIB


def check(binary: str, home: Path, stack: ExitStack) -> None:
    [group] = create_node_cgroups(1, LIMIT_MIB * MIB, stack)
    node = Node("small", home, home)
    node.start(group.wrap(serve_command(binary, node, [node])), stack)
    wait_ready([node])

    peaks = []
    for workload in WORKLOADS:
        peaks.append(peak_anonymous_mib(binary, node, group, workload))
        print(f"{workload}: a peak of {peaks[-1]} MiB of anonymous memory", flush=True)

    wait_ready([node])
    require(node.stop() == 0, f"the node did not stop cleanly: {node.log_tail(300)}")
    require(max(peaks) <= ANONYMOUS_MIB_MAX, f"the node used {max(peaks)} MiB, but at most {ANONYMOUS_MIB_MAX} MiB are allowed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", type=os.path.abspath, help="the binary to check")
    binary = parser.parse_args().kvstore

    try:
        # /tmp may be a tmpfs, whose files would count against the memory limit.
        with tempfile.TemporaryDirectory(prefix="kvstore-", dir="/var/tmp") as home, ExitStack() as stack:
            check(binary, Path(home), stack)
    except (Failure, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"small-node: {error}")


if __name__ == "__main__":
    main()
