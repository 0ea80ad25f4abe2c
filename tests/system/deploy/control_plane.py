"""Tests that applying the manifests never scales down and that volumes are retained.

    tests/system/run deploy/control-plane [MANIFESTS]

Runs etcd, kube-apiserver and kube-controller-manager on loopback; .ci/kubernetes-tools installs
them. There is no kubelet, so pods stay pending, but the real controllers create and delete the pods
and their volume claims. tests/system/deploy/scenarios tests what runs inside the pods. MANIFESTS is deploy/kubernetes by default.
"""

# mypy: no-warn-return-any

import contextlib
import functools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.system import harness
from tests.system.harness import ROOT, free_ports

# The last release whose manifests set `replicas` and deleted volumes on scale-down.
OLD_RELEASE = "1ecc62f"
UPGRADE_HEADING = "## Upgrading manifests that set replicas"
TIMEOUT_SECONDS = 120

wait_until = functools.partial(harness.wait_until, timeout=TIMEOUT_SECONDS, interval=0.1)


class ControlPlane:
    """A private control plane. kubectl uses only the kubeconfig written here, never the user's."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.tools = Path(subprocess.check_output([ROOT / ".ci/kubernetes-tools"], text=True).strip())
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {
            "PATH": f"{self.tools}:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
        }

    def start(self) -> None:
        client_port, peer_port = free_ports(2)
        etcd, peer = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
        self.spawn(
            "etcd", "--data-dir=etcd", "--unsafe-no-fsync", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        )
        self.start_api_server(etcd)
        self.spawn(
            "kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false",
            "--controllers=statefulset,garbagecollector,pvc-protection,serviceaccount,horizontalpodautoscaling",
            "--horizontal-pod-autoscaler-sync-period=500ms",
        )

    def start_api_server(self, etcd_servers: str, *flags: str) -> None:
        """Starts kube-apiserver, points kubectl at it, and waits until it is ready. tests/etcd/programs also calls this."""
        [api_port] = free_ports(1)
        token = secrets.token_hex(16)
        (self.directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        self.shell(f"""
            openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
            kubectl config set-cluster test --server=https://127.0.0.1:{api_port} --certificate-authority=certs/apiserver.crt
            kubectl config set-credentials admin --token={token}
            kubectl config set-context test --cluster=test --user=admin
            kubectl config use-context test
        """)
        self.spawn(
            "kube-apiserver", f"--etcd-servers={etcd_servers}", "--bind-address=127.0.0.1", f"--secure-port={api_port}",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
            "--cert-dir=certs", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC", "--service-account-issuer=test",
            "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key", *flags,
        )
        wait_until("kube-apiserver is ready", self.is_ready)

    def spawn(self, name: str, *arguments: str) -> None:
        with open(self.directory / f"{name}.log", "wb") as log:
            self.processes[name] = subprocess.Popen(
                [self.tools / name, *arguments], cwd=self.directory, env=self.environment, stdout=log, stderr=log
            )

    def is_ready(self) -> bool:
        probe = ["kubectl", "get", "--raw=/readyz"]
        self.check_processes()
        return subprocess.run(probe, env=self.environment, capture_output=True, check=False).returncode == 0

    def check_processes(self) -> None:
        for name, process in self.processes.items():
            assert process.poll() is None, f"{name} exited:\n{(self.directory / f'{name}.log').read_text()[-3000:]}"

    def shell(self, script: str) -> str:
        self.check_processes()
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script], cwd=self.directory, env=self.environment,
            capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False,
        )
        assert result.returncode == 0, f"{script}\nfailed with exit code {result.returncode}: {result.stderr}"
        return result.stdout

    def stop(self) -> None:
        for process in reversed(self.processes.values()):
            process.kill()
            process.wait()
        self.processes.clear()


class Namespace:
    """One kvstore installation. Creating it makes it the current namespace of kubectl."""

    def __init__(self, plane: ControlPlane, name: str, apply_flags: str = "") -> None:
        self.shell = plane.shell
        self.apply_flags = apply_flags
        self.shell(f"kubectl create namespace {name}; kubectl config set-context --current --namespace={name}")

    def get(self, what: str) -> Any:
        return json.loads(self.shell(f"kubectl get {what} --output=json"))

    def apply(self, manifests: Path) -> None:
        self.shell(f"kubectl apply {self.apply_flags} -k '{manifests}'")
        self.wait_for_controller()

    def scale(self, replicas: int) -> None:
        self.shell(f"kubectl scale statefulset/kvstore --replicas={replicas}")
        self.wait_for_controller()

    def wait_for_controller(self) -> None:
        def reconciled() -> bool:
            statefulset = self.get("statefulset/kvstore")
            return (
                statefulset["status"].get("observedGeneration") == statefulset["metadata"]["generation"]
                and set(self.pods()) == {f"kvstore-{ordinal}" for ordinal in range(statefulset["spec"]["replicas"])}
            )

        wait_until("the pods match the StatefulSet", reconciled)

    def replicas(self) -> int:
        return int(self.get("statefulset/kvstore")["spec"]["replicas"])

    def pods(self) -> dict[str, str]:
        """Returns the UID of each pod by name."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.get("pods")["items"]}

    def volumes(self) -> dict[str, str]:
        """Returns the UID of each retained volume claim by name.

        The controller makes a pod the owner of its claim before it deletes the pod, and the garbage
        collector deletes the claim later. A claim with an owner therefore counts as lost already.
        """
        claims = [claim["metadata"] for claim in self.get("pvc")["items"]]
        return {
            claim["name"]: claim["uid"]
            for claim in claims
            if not claim.get("ownerReferences") and not claim.get("deletionTimestamp")
        }

    def install(self, manifests: Path, replicas: int) -> dict[str, str]:
        """Applies the manifests, scales, and returns the volumes."""
        self.apply(manifests)
        self.scale(replicas)
        volumes = self.volumes()
        assert len(volumes) == replicas, volumes
        return volumes

    def expect(self, replicas: int, volumes: dict[str, str]) -> None:
        actual_replicas, actual_volumes = self.replicas(), self.volumes()
        lost = sorted(name for name, uid in volumes.items() if actual_volumes.get(name) != uid)
        assert (actual_replicas, lost) == (replicas, []), (
            f"expected {replicas} replicas and all volumes, found {actual_replicas} replicas; lost volumes: {lost}"
        )


def with_changed_setting(manifests: Path, directory: Path) -> Path:
    changed = shutil.copytree(manifests, directory / "changed")
    settings = changed / "application.yml"
    settings.write_text(settings.read_text().replace("format: json", "format: text"))
    assert settings.read_text() != (manifests / "application.yml").read_text()
    return changed


def old_manifests(directory: Path) -> Path:
    archive = subprocess.check_output(["git", "archive", OLD_RELEASE, "deploy/kubernetes"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory / "deploy/kubernetes"


def documented_upgrade_commands() -> str:
    section = (ROOT / "docs/kubernetes.md").read_text().split(UPGRADE_HEADING)[1]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[0]


def applying_keeps_the_replica_count(namespace: Namespace, manifests: Path, changed: Path) -> None:
    volumes = namespace.install(manifests, 6)
    for applied in (manifests, changed):
        namespace.apply(applied)
        namespace.expect(6, volumes)


def volumes_outlive_their_pods(namespace: Namespace, manifests: Path) -> None:
    volumes = namespace.install(manifests, 4)
    for replicas in (3, 0, 4):
        namespace.scale(replicas)
        namespace.expect(replicas, volumes)

    # The documented way to replace the volume of a removed node.
    namespace.scale(3)
    namespace.shell("kubectl delete pvc data-kvstore-3")
    namespace.scale(4)
    assert namespace.volumes()["data-kvstore-3"] != volumes.pop("data-kvstore-3")

    namespace.shell(f"kubectl delete --cascade=foreground -k '{manifests}'")
    namespace.apply(manifests)
    namespace.scale(3)
    namespace.expect(3, volumes)
    assert len(namespace.get("pvc -l app.kubernetes.io/name=kvstore")["items"]) == 4, "the documented label is missing"


def documented_upgrade_keeps_pods_and_volumes(namespace: Namespace, old: Path, manifests: Path, replicas: int) -> None:
    volumes = namespace.install(old, replicas)
    pods = namespace.pods()
    # A changed pod template restarts the last pod first, and no other while that pod is pending.
    del pods[f"kvstore-{replicas - 1}"]
    namespace.shell(documented_upgrade_commands())
    for _ in range(2):
        namespace.apply(manifests)
        namespace.expect(replicas, volumes)
    assert pods.items() <= namespace.pods().items(), "the upgrade deleted pods"
    namespace.scale(2)
    namespace.expect(2, volumes)


def skipped_upgrade_loses_no_volume(namespace: Namespace, old: Path, manifests: Path) -> None:
    volumes = namespace.install(old, 6)
    namespace.apply(manifests)
    namespace.expect(1, volumes)
    namespace.scale(6)
    namespace.apply(manifests)
    namespace.expect(6, volumes)


def old_manifests_lose_volumes(namespace: Namespace, old: Path) -> None:
    """Shows that this control plane does delete volumes, so the other tests can fail."""
    namespace.install(old, 6)
    namespace.apply(old)
    wait_until("three volume claims are deleted", lambda: len(namespace.get("pvc")["items"]) == 3)


@contextlib.contextmanager
def running_control_plane() -> Iterator[ControlPlane]:
    with tempfile.TemporaryDirectory() as directory:
        plane = ControlPlane(Path(directory))
        try:
            plane.start()
            yield plane
        finally:
            plane.stop()


def main() -> None:
    manifests = Path(sys.argv[1]).resolve() if len(sys.argv) > 1 else ROOT / "deploy/kubernetes"
    with running_control_plane() as plane:
        old = old_manifests(plane.directory)
        changed = with_changed_setting(manifests, plane.directory)
        cases: list[tuple[Callable[..., None], str, tuple[Path | int, ...]]] = [
            (applying_keeps_the_replica_count, "", (manifests, changed)),
            (applying_keeps_the_replica_count, "--server-side", (manifests, changed)),
            (volumes_outlive_their_pods, "", (manifests,)),
            (documented_upgrade_keeps_pods_and_volumes, "", (old, manifests, 6)),
            # With three replicas, the applier still owns the field, because `kubectl scale` changed nothing.
            (documented_upgrade_keeps_pods_and_volumes, "--server-side", (old, manifests, 3)),
            (skipped_upgrade_loses_no_volume, "", (old, manifests)),
            (old_manifests_lose_volumes, "", (old,)),
        ]
        failed = False
        for number, (test, flags, arguments) in enumerate(cases):
            name = f"{test.__name__} {flags}".strip()
            try:
                test(Namespace(plane, f"test-{number}", flags), *arguments)
                print(f"passed: {name}", flush=True)
            except AssertionError as error:
                failed = True
                print(f"FAILED: {name}: {error}", flush=True)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
