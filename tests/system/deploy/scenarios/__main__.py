"""Tests the image, the Helm chart and the manifests on a real kubelet, and the unit under a real systemd.

Each scenario runs in its own sandbox, which needs root and cgroup v1. KVSTORE names the binary.
The files and logs of a failed scenario are kept. The exit code is 77 if this machine cannot run Kubernetes.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import NoReturn

from tests.system.deploy.scenarios import chart, cluster, image, manifests, sandbox, service_unit
from tests.system.deploy.scenarios.commands import CommandError, shell
from tests.system.deploy.scenarios.procedures import LAST_COMMIT
from tests.system.harness import ROOT

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        chart.smoke, chart.routine, chart.upgrade, chart.lost_majority, chart.encryption, chart.restore, chart.released_values,
        manifests.manifests, manifests.secured_manifests, manifests.kustomization, service_unit.systemd,
    )
}
NEED_LAST_RELEASE = ("upgrade", "released-values")
NOT_RUN = 77
DIAGNOSIS = """
    kubectl get pods --output wide; kubectl events --types Warning | tail -n 15
    for pod in $(kubectl get pods --output name); do kubectl logs $pod >~/pod-${pod#*/}.log || true; done
"""


def exit_not_run(reason: str) -> NoReturn:
    print(f"NOT RUN: this machine cannot run the deployment tests, because {reason}")
    sys.exit(NOT_RUN)


def run_in_sandbox(name: str) -> bool:
    """Runs a scenario with a new home directory, so that no tool sees the user's configuration. Returns whether it passed."""
    home = Path(tempfile.mkdtemp(prefix="kvstore-"))
    (home / "bin").mkdir()
    (home / "bin/kvstore").symlink_to(home / "binary")
    (home / "binary").symlink_to(Path(os.environ.get("KVSTORE", ROOT / "target/release/kvstore")).resolve(strict=True))
    if name in NEED_LAST_RELEASE:
        (home / "earlier-release").symlink_to(shell(f"{ROOT}/scripts/build-earlier-release {LAST_COMMIT}"))

    path = f"{shell(f'{ROOT}/.ci/kubernetes-tools --node')}:{home}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    started = time.monotonic()
    command = [sys.executable, "-B", str(ROOT / "tests/system/run"), "deploy/scenarios", "--inside", name]
    code = sandbox.run(command, {"HOME": str(home), "PATH": path})
    if code == NOT_RUN:
        exit_not_run(f"the sandbox or Kubernetes failed before kvstore was involved; the logs are in {home}")
    if code != 0:
        print(f"FAILED: {name}; the logs are in {home}", flush=True)
        return False

    shutil.rmtree(home)
    print(f"passed: {name}, in {time.monotonic() - started:.0f} s", flush=True)
    return True


def run_inside(name: str) -> None:
    os.chdir(Path.home())
    os.umask(0o022)
    if name == "systemd":
        sandbox.prepare()
        return SCENARIOS[name]()

    try:
        sandbox.prepare()
        cluster.start()
    except (AssertionError, CommandError, OSError):
        traceback.print_exc()
        sys.exit(NOT_RUN)

    version = shell("~/binary --version").split()[1]
    tags = ["kvstore:latest", f"kvstore:{version}", f"registry.example.com/kvstore:{version}"]
    image.build((ROOT / "Dockerfile").read_text(), tags, Path.home() / "binary")

    try:
        SCENARIOS[name]()
    except Exception:
        print(shell(DIAGNOSIS), flush=True)
        raise


def main() -> None:
    listing = "\n".join(f"  {name:17} {scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"scenarios:\n{listing}", formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--check", action="store_true", help="only check that this machine can run the scenarios")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    arguments = parser.parse_args()

    if unknown := set(arguments.names) - set(SCENARIOS):
        parser.error(f"there is no scenario named {min(unknown)}")
    if arguments.inside:
        return run_inside(arguments.inside)
    if reason := sandbox.why_unsupported():
        exit_not_run(reason)

    # An exception stops the sandbox and removes its cgroups.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if not arguments.check:
        results = [run_in_sandbox(name) for name in arguments.names or SCENARIOS]
        sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
