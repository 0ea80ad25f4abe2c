"""Runs real etcd clients against `kvstore serve --etcd`. KVSTORE names the binary (default: target/debug/kvstore).

The first run installs the programs into ~/.cache/kvstore-tools, which needs Go, Maven and micromamba.
"""

import argparse
import signal
import sys
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass

from tests.etcd.programs.scenarios import coredns, drill, etcdctl, jetcd, kube_apiserver, lua, migration, migration_sources, patroni, security, traefik
from tests.etcd.programs.testbed import SYSTEMS, Testbed, testbed
from tests.system.harness import Failure


@dataclass
class Scenario:
    run: Callable[[Testbed], None]
    is_short: bool = False
    # The scenario runs kvstore's own commands, so it has no equivalent for etcd.
    needs_kvstore: bool = False


SCENARIOS = {
    "etcdctl": Scenario(etcdctl.run, is_short=True),
    "etcdctl-security": Scenario(security.run, is_short=True, needs_kvstore=True),
    "migration": Scenario(migration.run, is_short=True, needs_kvstore=True),
    "migration-sources": Scenario(migration_sources.run, is_short=True, needs_kvstore=True),
    "migration-history": Scenario(migration_sources.long_history, needs_kvstore=True),
    "migration-3.4": Scenario(migration_sources.old_release, needs_kvstore=True),
    "kubernetes-crash": Scenario(kube_apiserver.leader_crash),
    "kubernetes-restore": Scenario(kube_apiserver.restore, needs_kvstore=True),
    "kubernetes-migration": Scenario(kube_apiserver.migration, needs_kvstore=True),
    "kubernetes-drill": Scenario(drill.run, needs_kvstore=True),
    "jetcd": Scenario(jetcd.run),
    "lua": Scenario(lua.run, needs_kvstore=True),
    "coredns": Scenario(coredns.run),
    "traefik": Scenario(traefik.run),
    "patroni": Scenario(patroni.run),
}


def parse_options() -> tuple[str, list[str]]:
    """Returns the system under test and the names of the selected scenarios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--short", action="store_true", help="run only the etcdctl and migration scenarios, as CI does")
    parser.add_argument("--against", choices=SYSTEMS, default="kvstore", help="use etcd to check the scenarios themselves")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)}; all by default")
    options = parser.parse_args()

    available = [
        name
        for name, scenario in SCENARIOS.items()
        if (scenario.is_short or not options.short) and (options.against == "kvstore" or not scenario.needs_kvstore)
    ]
    for name in options.scenarios:
        if name not in available:
            parser.error(f"there is no scenario {name} with these options; choose from {', '.join(available)}")
    return options.against, options.scenarios or available


def passes(name: str, system: str) -> bool:
    started = time.monotonic()
    try:
        with testbed(system) as bed:
            SCENARIOS[name].run(bed)
    except Exception as error:
        if not isinstance(error, Failure):
            traceback.print_exc()
        print(f"FAILED: {name}: {error}", flush=True)
        return False

    print(f"passed: {name} ({time.monotonic() - started:.0f} s)", flush=True)
    return True


def main() -> None:
    system, names = parse_options()
    # A shell's background jobs ignore SIGINT, and programs would inherit that. Scenarios stop programs with SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    results = [passes(name, system) for name in names]
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
