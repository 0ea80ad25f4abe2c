"""Measures how a local kvstore or etcd cluster serves requests while nodes or links are degraded.

Each row starts a new cluster. --rows limits bandwidth, breaks links or slows several disks, and checks kvstore against targets.
--faults, the default, degrades one node and runs clients at the healthy nodes. Its columns are:

    before   median puts per second before the fault
    puts     the put rate in --window, relative to the rate before
    back     seconds from the fault until the rate is back at 0.9 and stays there on average
    gap      the longest time without an acknowledged put, in seconds
    leads    shards that the faulty node leads, before the fault and at the end
    moves    leader changes after the fault, sampled once a second
    ready    whether the faulty node reports ready at the end; "flapped" if it does, but did not throughout
    lock     whether a lock with the default TTL survived

A row is void if its fault did not take effect. The exit code is 1 if a row is void or kvstore misses a target.
Needs Linux, root, iproute2, nftables, strace and mkfs.ext4. The benchmark changes only the file systems and networks that it creates.
benches/README.md describes the method.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from benches.gray.degraded_node import run_faults
from benches.gray.node_faults import FAULTS
from benches.gray.rows import ROWS, run_rows
from benches.gray.systems import SYSTEMS
from tests.system.harness import INTERRUPTED, run


def parse_options() -> argparse.Namespace:
    faults = "faults:\n" + "\n".join(f"  {name:24}{fault.description}" for name, fault in FAULTS.items())
    rows = "rows:\n" + "\n".join(f"  {name:24}{row.description}" for name, row in ROWS.items())
    epilog = f"{faults}\n\n{rows}"
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)

    def option(name: str, default: object, description: str, **details: Any) -> None:
        parser.add_argument(name, default=default, help=description + (" (default: %(default)s)" if default else ""), **details)

    single_node_faults = [name for name, fault in FAULTS.items() if fault.target != "all"]
    option("--kvstore", "target/dist/kvstore", "the kvstore binary", metavar="PATH")
    option("--etcd", "etcd", "the etcd binary", metavar="PATH")
    option("--etcdctl", "etcdctl", "the etcdctl binary, which holds etcd's lock", metavar="PATH")
    option("--systems", list(SYSTEMS), "systems to measure", nargs="+", choices=SYSTEMS)
    option("--nodes", [3, 5], "cluster sizes for --faults", nargs="+", type=int, choices=range(3, 10), metavar="N")
    option("--faults", single_node_faults, "faults to inject", nargs="+", choices=FAULTS, metavar="FAULT")
    option("--rows", [], "rows to run instead of --faults, or all", nargs="+", choices=["all", *ROWS], metavar="ROW")
    option("--queue", 50, "the queue length of a link with limited bandwidth", type=int, metavar="MS")
    option("--congestion", "cubic", "the TCP congestion control between the nodes of --rows", metavar="NAME")
    option("--control", False, "add the fault all-slow", action="store_true")
    option("--split", "auto", "whether kvstore starts split; auto splits above three nodes", choices=["auto", "always", "never"])
    option("--set", [], "a kvstore setting; may be repeated", action="append", metavar="KEY=VALUE")
    option("--warm-up", 3, "seconds of load before the baseline", type=int, metavar="S")
    option("--before", 5, "seconds of the baseline", type=int, metavar="S")
    option("--window", [15, 30], "the measured seconds after the fault", nargs=2, type=int, metavar=("FROM", "TO"))
    option("--clients", 4, "clients per cluster", type=int, metavar="N")
    option("--pace", 0, "minimum seconds between the starts of a client's puts; 0.1 by default for --rows", type=float, metavar="S")
    option("--timeout", 5, "seconds after which a client abandons a put", type=float, metavar="S")
    option("--parallel", 1, "rows to run at once; needs --pace", type=int, metavar="N")
    option("--dir", None, "where to create the nodes' data, instead of TMPDIR", type=lambda path: Path(path).resolve())
    option("--logs", None, "a directory in which to keep each row's logs and timeline", type=Path, metavar="DIR")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    if "all" in options.rows:
        options.rows = list(ROWS)
    if options.rows and not options.pace:
        options.pace = 0.1

    if not 0 <= options.window[0] < options.window[1]:
        parser.error("--window needs 0 <= FROM < TO")
    if min(options.before, options.clients, options.timeout, options.parallel, options.queue) <= 0:
        parser.error("--before, --clients, --timeout, --parallel and --queue must be positive")
    if min(options.warm_up, options.pace) < 0:
        parser.error("--warm-up and --pace must not be negative")
    if options.parallel > 1 and not options.pace:
        parser.error("--parallel needs --pace, because otherwise one row's outage frees CPU time for the others")
    if os.geteuid() != 0:
        parser.error("creating namespaces and mounting file systems needs root")

    for program in options.systems + (["etcdctl"] if "etcd" in options.systems else []):
        path = shutil.which(getattr(options, program))
        if not path:
            parser.error(f"{getattr(options, program)} is not executable; set --{program} or --systems")
        setattr(options, program, os.path.abspath(path))
    for tool in ("fsfreeze", "ip", "mkfs.ext4", "nft", "nsenter", "setpriv", "strace", "tc", "unshare"):
        if not shutil.which(tool):
            parser.error(f"{tool} is not installed")

    if options.control and "all-slow" not in options.faults:
        options.faults.append("all-slow")
    return options


def main() -> int:
    options = parse_options()
    if not options.in_namespace:
        # The kernel removes the volumes and links of private namespaces even if the benchmark is killed.
        os.execvp("unshare", ["unshare", "--mount", "--net", sys.executable, *sys.orig_argv[1:], "--in-namespace"])
    run("ip", "link", "set", "lo", "up")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: INTERRUPTED.set())

    for system in options.systems:
        print(subprocess.check_output([getattr(options, system), "--version"], text=True).splitlines()[0])
    print(f"{os.cpu_count()} cores, load average {os.getloadavg()[0]:.1f}; {options.clients} clients, pace {options.pace} s")

    has_passed = run_rows(options) if options.rows else run_faults(options)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
