"""Faults and procedures that the chart and the manifests have in common."""

from pathlib import Path

from tests.system.deploy.scenarios import image, manual
from tests.system.deploy.scenarios.commands import shell, wait_until
from tests.system.deploy.scenarios.installation import Installation, delete_pods, get, kvstore, lose_volumes, wait_for_log, wait_for_pods, wait_for_protection
from tests.system.harness import ROOT

LAST_VERSION = "0.7.0"
LAST_COMMIT = "f680c77a"


def prepare_last_release() -> None:
    """Builds the last release's image, and extracts its deployment files to the directory `old`."""
    shell(f"mkdir old; git -C {ROOT} archive {LAST_COMMIT} deploy Dockerfile | tar -x -C old")
    image.build(Path("old/Dockerfile").read_text(), [f"kvstore:{LAST_VERSION}"], Path.home() / "earlier-release")


def restart_pod(pod: int) -> None:
    delete_pods(pod)
    wait_until(f"kvstore-{pod} is ready", lambda: "1/1" in shell(f"kubectl get pod kvstore-{pod}"))


def restart_container(pod: int) -> None:
    def status() -> tuple[int, bool]:
        [container] = get(f"pod/kvstore-{pod}")["status"]["containerStatuses"]
        return container["restartCount"], container["ready"]

    restarts, _ = status()
    # The container may end before `kill` has reported its success.
    shell(f"kubectl exec kvstore-{pod} -- kill 1 || true")
    wait_until(f"kvstore-{pod} has restarted", lambda: status() == (restarts + 1, True))


def old_pods_survive_invalid_settings() -> None:
    """Restarts the two old pods while the new one fails on `kvstore.limits.watchers`."""
    wait_for_log(2, "kvstore.limits.watchers")
    restart_container(1)
    restart_pod(0)
    kvstore("put quorum true --timeout 60s")


def rotate_secret(installation: Installation) -> None:
    before = get("secret/kvstore-cluster")["data"]
    with installation.checked_writes("secret rotation"):
        manual.run("kubernetes.md", "Rotate the cluster secret")
        restart_pod(1)
    assert get("secret/kvstore-cluster")["data"] != before


def lose_majority_and_recover(installation: Installation, lost: list[int], survivors: list[int]) -> None:
    """Needs a replica of every shard on each survivor."""
    wait_for_protection()
    last_write = f"get load/{max(installation.acknowledged)} --consistency stale"
    wait_until("a survivor has every write", lambda: kvstore(last_write, survivors[0]))

    lose_volumes(*lost)
    for pod in lost:
        wait_for_log(pod, "because kvstore.cluster.initial-state is existing")
    wait_until("no pod is ready", lambda: not get("statefulset/kvstore")["status"].get("readyReplicas"))

    _, *steps = manual.blocks("kubernetes.md", "Recover from a lost majority", "sh")
    shell(f"survivors=({' '.join(map(str, survivors))})\n{''.join(steps)}")
    installation.verify()

    wait_for_pods(len(lost) + len(survivors))
    wait_for_replicas(len(lost) + len(survivors))
    with installation.checked_writes("restart of the recovered pod"):
        restart_pod(survivors[0])


def wait_for_replicas(count: int) -> None:
    """Waits until `count` nodes vote in the only shard and in the meta group."""
    wait_until(f"the shard has {count} voters", lambda: kvstore("shard list -o json | jq '.shards[0].voters | length'") == str(count))
    wait_until(f"the meta group has {count} voters", lambda: kvstore("node list").count(" votes") == count)
