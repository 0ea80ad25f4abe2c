#!/usr/bin/env python3
"""Tests the Helm chart: deploy/helm/check.py [PROGRAM]

Helm 3 and Helm 4 install, upgrade and roll back the chart on the private control plane of
../kubernetes/control_plane.py. That control plane has no kubelet, so ../kubernetes/pods.py then runs
the rendered pods as processes. PROGRAM is target/release/kvstore by default.
"""

import base64
import concurrent.futures
import functools
import json
import os
import re
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from deploy.kubernetes.check import RELEASE, local_pods, run_script, schemas_fit
from deploy.kubernetes.control_plane import ControlPlane, Namespace, running_control_plane, wait_until

CHART = ROOT / "deploy/helm/kvstore"
TLS = "--set tls.enabled=true,tls.existingSecret=certificate"
BACKUP = "--set backup.existingClaim=shared,backup.encryptionKeySecret=backup-key,backup.credentialsSecret=bucket"
# Arguments of --set, and a part of the error for each.
INVALID_VALUES = {
    "replicaCount=5": "replicaCount",
    "minReplicas=2": "minReplicas",
    "persistence.size=10GB": "size",
    "tls.enabled=true": "exactly one of",
    "tls.existingSecret=a": "TLS is off",
    "tls.certManager.extraDnsNames[0]=a": "needs tls.certManager.issuerRef",
    "backup.url=/data/backups": "url",
    "backup.url=s3://a,backup.existingClaim=b": "only one of",
    "backup.every=1h": "need a target",
    "backup.keep.daily=7": "needs backup.every",
    "backup.continuous=7d": "needs backup.every",
    "backup.continuous=0": "needs backup.every",
    "backup.url=s3://a,backup.every=1h,backup.continuous=true": "continuous",
    "backup.pointEvery=5s": "needs backup.continuous",
    "backup.url=s3://a,backup.every=1h,backup.continuous=7d,backup.pointEvery=301s": "pointEvery",
    "etcd.port=2380": "port",
    "config.kvstore.etcd.enabled=true": "use etcd.enabled",
    "config.kvstore.storage.dataDir=/tmp": "the chart manages",
    "config.kvstore.security.peer-certificates=true": "share one certificate",
    "extraEnv[0].name=KVSTORE_SECURITY_DIR": "use the tls values",
    r"podLabels.app\.kubernetes\.io/name=a": "selects its pods",
}
# Values that are copied into an object unchanged, and that no example in the manual sets.
COPIED_VALUES = (
    "image.tag", "imagePullSecrets[0].name", "clusterSecret", "extraEnv[0].name", "service.annotations.a",
    "serviceAccount.annotations.a", "podAnnotations.a", "podLabels.a", "priorityClassName", "nodeSelector.a",
    "tolerations[0].key",
)


def documented(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / "docs/helm.md").read_text(), re.MULTILINE | re.DOTALL)


def render(plane: ControlPlane, flags: str = "", release: str = "kvstore") -> str:
    return plane.shell(f"helm4 template {release} '{CHART}' {flags}")


def specs(rendered: str) -> dict[str, Any]:
    """Returns the spec of each object by KIND/NAME."""
    objects = yaml.safe_load_all(rendered)
    return {f"{item['kind']}/{item['metadata']['name']}": item["spec"] for item in objects if "spec" in item}


def defaults_match_the_manifests(plane: ControlPlane) -> None:
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version, "update Chart.yaml"
    chart_only = r"(?m)^ *(app.kubernetes.io/instance|checksum/config|prometheus.io/scheme|serviceAccountName): .*|type: ClusterIP"
    rendered = render(plane, "--namespace store").replace(".store.svc", "").replace(f"kvstore:{version}", "kvstore")
    chart = specs(re.sub(chart_only, "", rendered))
    manifests = plane.shell(f"kubectl kustomize '{ROOT}/deploy/kubernetes'")
    # kustomize appends a hash to the name of the ConfigMap.
    for name, spec in specs(re.sub(r"kvstore-\w{10}\b", "kvstore", manifests)).items():
        assert chart[name] == spec, f"{name} differs:\nchart:     {chart[name]}\nmanifests: {spec}"
    # The control plane has no metrics server, so the other tests would not notice scaling by load.
    behavior = chart["HorizontalPodAutoscaler/kvstore"]["behavior"]
    assert behavior["scaleUp"] == behavior["scaleDown"] == {"selectPolicy": "Disabled"}


def invalid_values_are_rejected(plane: ControlPlane) -> None:
    for values, expected in INVALID_VALUES.items():
        error = plane.shell(f"! helm4 template kvstore '{CHART}' --set '{values}' 2>&1")
        assert expected in error, f"{values}: {error}"


def schedule_job_follows_node_affinity(plane: ControlPlane) -> None:
    term = {"matchExpressions": [{"key": "kubernetes.io/arch", "operator": "In", "values": ["arm64"]}]}
    hosts = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    affinity = json.dumps(hosts | yaml.safe_load(documented("yaml")[0])["affinity"])
    rendered = render(plane, f"{BACKUP} --set backup.every=1h --set-json 'affinity={affinity}'")
    assert specs(rendered)["Job/kvstore-backup-schedule"]["template"]["spec"]["affinity"] == hosts


def schedule_job_sets_continuous_backup(plane: ControlPlane) -> None:
    for values, expected in {
        "every=1h": [],
        "every=1h continuous=null pointEvery=null": [],
        "every=1h continuous=7d": ["--continuous=7d"],
        "every=1h continuous=7d pointEvery=1m": ["--continuous=7d", "--point-every=1m"],
        "every=1h continuous=0 pointEvery=1m": ["--continuous=0"],
        "every=0 continuous=7d pointEvery=1m": [],
    }.items():
        flags = " ".join(f"--set backup.{value}" for value in values.split())
        job = specs(render(plane, f"{BACKUP} {flags}"))["Job/kvstore-backup-schedule"]
        arguments = job["template"]["spec"]["containers"][0]["args"]
        assert [word for word in arguments if word.startswith(("--continuous", "--point"))] == expected, values


def examples_pass_validation(plane: ControlPlane) -> None:
    Namespace(plane, "examples").shell("kubectl label namespace examples pod-security.kubernetes.io/warn=restricted")
    sizing, cert_manager, own_certificate, backup = documented("yaml")
    copied = {value: f"marker{number:02}" for number, value in enumerate(COPIED_VALUES)}
    flags = "--values values.yaml " + " ".join(f"--set '{value}={marker}'" for value, marker in copied.items())
    for tls in ("", own_certificate, cert_manager):
        (plane.directory / "values.yaml").write_text(sizing + backup + tls)
        rendered = render(plane, flags, release="orders")
        assert [value for value, marker in copied.items() if marker not in rendered] == []
        # The API server does not have cert-manager's resource definitions.
        built_in = yaml.safe_dump_all(item for item in yaml.safe_load_all(rendered) if item["kind"] != "Certificate")
        (plane.directory / "rendered.yaml").write_text(built_in)
        plane.shell("kubectl create --dry-run=server --warnings-as-errors -f rendered.yaml")
    schemas_fit(built_in)
    plane.shell(f"for helm in helm3 helm4; do $helm lint --strict '{CHART}' {flags} >&2; done")

    certificate, nodes = (specs(rendered)[f"{kind}/orders-kvstore"] for kind in ("Certificate", "StatefulSet"))
    pod, claim = nodes["template"]["spec"], nodes["volumeClaimTemplates"][0]["spec"]
    variables = {entry["name"]: entry.get("value") for entry in pod["containers"][0]["env"]}
    assert variables["NODE_HOST"].replace("$(POD_NAME)", "*") in certificate["dnsNames"]
    assert certificate["secretName"] in json.dumps(pod["volumes"])
    assert variables["KVSTORE_BACKUP_URL"] == "s3://bucket/kvstore"
    assert pod["affinity"] == yaml.safe_load(sizing)["affinity"]
    assert (claim["storageClassName"], claim["resources"]["requests"]["storage"]) == ("fast", "100Gi")


def releases_keep_pods_and_volumes(plane: ControlPlane, helm: str) -> None:
    namespace = Namespace(plane, helm)
    upgrade = f"{helm} upgrade kvstore '{CHART}' --reuse-values"

    def wait_for_pods(count: int) -> None:
        wait_until(f"the autoscaler has set {count} replicas", lambda: namespace.replicas() == count)
        namespace.wait_for_controller()

    # The documented command waits for the pods, so mark them as ready in place of a kubelet.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        install = pool.submit(plane.shell, f"cd '{ROOT}'\n" + documented("sh")[0].replace("helm ", f"{helm} "))
        wait_until("three pods exist", lambda: install.done() or len(namespace.pods()) == 3)
        ready = json.dumps({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
        for pod in namespace.pods():
            plane.shell(f"kubectl patch pod {pod} --subresource=status --patch '{ready}'")
        install.result()

    template = namespace.get("statefulset/kvstore")["spec"]["template"]
    plane.shell(f"{upgrade} --set minReplicas=5")
    wait_for_pods(5)
    assert namespace.get("statefulset/kvstore")["spec"]["template"] == template, "scaling restarts the pods"
    namespace.scale(6)
    volumes, first_pods = namespace.volumes(), dict(sorted(namespace.pods().items())[:3])
    assert len(volumes) == 6, volumes

    plane.shell(f"{upgrade} --set minReplicas=3,config.logging.format=text")
    assert namespace.get("statefulset/kvstore")["spec"]["template"] != template, "new settings do not restart the pods"
    for command in (
        f"{helm} rollback kvstore 1",
        f"{upgrade} --set minReplicas=0",
        f"! {upgrade} --set persistence.size=20Gi",
        f"{helm} rollback kvstore 2",
    ):
        plane.shell(command)
        namespace.expect(6, volumes)
    wait_until("the new autoscaler has run", lambda: "conditions" in namespace.get("hpa/kvstore")["status"])
    namespace.expect(6, volumes)
    assert first_pods.items() <= namespace.pods().items(), "pods were deleted"

    # As documented, replacing the StatefulSet falls back to minReplicas, but loses no volume.
    plane.shell(f"{upgrade} {'--force' if helm == 'helm3' else '--force-replace --server-side=false'}")
    wait_for_pods(5)
    plane.shell(f"{helm} uninstall kvstore")
    wait_until("the pods are deleted", lambda: not namespace.pods())
    plane.shell(f"{helm} install kvstore '{CHART}' --set minReplicas=6")
    wait_for_pods(6)
    namespace.expect(6, volumes)
    assert len(namespace.get("pvc -l app.kubernetes.io/name=kvstore,app.kubernetes.io/instance=kvstore")["items"]) == 6


def create_secrets(environment: dict[str, str], backup_key: bytes) -> None:
    """Creates the cluster secret, and the Secrets that TLS and BACKUP name."""
    Path(environment["POD_STATE"], "backup.key").write_bytes(backup_key)
    run_script(environment, documented("sh")[0].splitlines()[0])
    run_script(environment, """
        kubectl create secret generic backup-key --from-file=key=backup.key
        kubectl create secret generic bucket --from-literal=AWS_REGION=test
        kvstore cert create pods=$(seq -s, -f 127.0.1.%g 5)
        cd security/pods
        kubectl create secret generic certificate --from-file={tls.crt=tls.crt,tls.key=tls.key,ca.crt=ca.crt}
    """)


def nodes_run_with_tls_and_backups(plane: ControlPlane, program: Path) -> None:
    """Installs the defaults, secures the running cluster, grows it to five nodes, and restores a scheduled backup."""
    with local_pods(str(plane.tools / "kubectl"), program) as environment:
        shell = functools.partial(run_script, environment)
        ready = "kubectl rollout status statefulset/kvstore"
        hook = "kubectl wait --for=condition=complete job/kvstore-backup-schedule"

        def apply(flags: str) -> None:
            Path(environment["POD_STATE"], "rendered.yaml").write_text(render(plane, flags))
            shell("kubectl apply -f rendered.yaml")

        def kvstore(arguments: str) -> str:
            return shell(f"kubectl exec kvstore-0 -- sh -c 'KVSTORE_TIMEOUT=60s kvstore {arguments}'")

        create_secrets(environment, os.urandom(32))
        apply("")
        shell(f"kubectl scale statefulset/kvstore --replicas=3; {ready}")
        kvstore("put answer 42")

        (plane.directory / "values.yaml").write_text(documented("yaml")[0])
        secured = f"--values values.yaml {TLS} {BACKUP}"
        for flags in ("--set tls.required=false", "--set backup.every=7d,backup.keep.daily=123"):
            apply(f"{secured} {flags}")
            for number in (2, 1, 0):
                shell(f"kubectl delete pod kvstore-{number}; {ready}")
        anonymous = "curl -s --cacert security/pods/ca.crt -o /dev/null -w '%{http_code}' https://127.0.1.1:8080/api/v1/json/answer"
        assert shell(anonymous) == "401"
        assert re.search(r"limits\.watchers +1000000 ", kvstore("config"))
        assert shell("kubectl exec kvstore-0 -- printenv AWS_REGION") == "test\n"
        kvstore("token create admin")

        shell(hook)
        assert json.loads(kvstore("backup schedule -o json"))["keep"]["daily"] == 123
        target = Path(environment["POD_STATE"], "shared/kvstore")
        wait_until("the scheduled backup exists", lambda: any(target.rglob("backups/*.json")))
        assert "--key-file" in shell(f"! kvstore backup list {target} 2>&1"), "the backup is not encrypted"
        kvstore(f"backup restore {target} --prefix answer --to restored")
        apply(f"{secured} --set backup.every=0")
        shell(hook)
        assert not json.loads(kvstore("backup schedule -o json")).get("everySeconds")

        shell(f"kubectl scale statefulset/kvstore --replicas=5; {ready}")
        assert shell("kubectl exec kvstore-4 -- kvstore get restored --timeout 60s").strip() == "42"


def run_helm_command(plane: ControlPlane, environment: dict[str, str], command: str) -> None:
    """Does to the local pods what `helm install --wait` or `helm upgrade --wait` does to a cluster."""
    _, _, release, chart, *flags = command.split()
    assert ROOT / chart == CHART and "--wait" in flags, command
    rendered = render(plane, " ".join(flags), release)

    Path(environment["POD_STATE"], "rendered.yaml").write_text(rendered)
    run_script(environment, """
        kubectl apply -f rendered.yaml
        kubectl scale statefulset/kvstore --replicas=3
        kubectl rollout status statefulset/kvstore
    """)
    if "Job/kvstore-backup-schedule" in specs(rendered):
        run_script(environment, "kubectl wait --for=condition=complete job/kvstore-backup-schedule")


def archive_key(environment: dict[str, str], target: Path, key: str) -> None:
    """Writes a key, and waits until a restore point has it."""
    def kvstore(arguments: str) -> str:
        return run_script(environment, f"kubectl exec kvstore-0 -- kvstore {arguments}")

    def is_archived() -> bool:
        windows = kvstore(f"backup list {target} --windows -o json || true").splitlines()
        clusters = {json.loads(window)["cluster"] for window in windows}
        restore = f"backup restore {target} --at latest --prefix {key} --to copy --dry-run --timeout 60s"
        return any("would restore 1 key" in kvstore(f"{restore} --cluster {cluster}") for cluster in clusters)

    kvstore(f"put {key} 42 --timeout 60s")
    wait_until(f"a restore point has the key {key}", is_archived)


def documented_restore_has_the_newest_data_and_resumes_backups(plane: ControlPlane, program: Path) -> None:
    """Follows "Restore" in the manual, with a shared volume in place of the bucket."""
    (plane.directory / "values.yaml").write_text(documented("yaml")[-1])
    overrides = f"{TLS} {BACKUP} --set backup.url=,backup.pointEvery=3s"
    backup_key = os.urandom(32)
    target = plane.directory / "shared/kvstore"
    target.parent.mkdir()

    with local_pods(str(plane.tools / "kubectl"), program) as lost:
        Path(lost["POD_STATE"], "shared").symlink_to(target.parent)
        create_secrets(lost, backup_key)
        run_helm_command(plane, lost, f"helm install kvstore {CHART} --values values.yaml --wait {overrides}")
        archive_key(lost, target, "first")
        # The base backup is complete by now, so only a restore point has this key.
        archive_key(lost, target, "newest")

    with local_pods(str(plane.tools / "kubectl"), program) as new:
        Path(new["POD_STATE"], "shared").symlink_to(target.parent)
        create_secrets(new, backup_key)
        for command in documented("sh")[-1].splitlines():
            if command.startswith("helm "):
                run_helm_command(plane, new, f"{command} {overrides}")
            else:
                run_script(new, command.replace("s3://bucket/kvstore", str(target)))

        assert run_script(new, "kubectl exec kvstore-2 -- kvstore get newest --timeout 60s").strip() == "42"
        archive_key(new, target, "after")


def nodes_run_in_etcd_mode(plane: ControlPlane, program: Path) -> None:
    """Writes a key through one pod's etcd port, and reads it through the native API of another."""
    rendered = render(plane, "--set etcd.enabled=true")
    objects = specs(rendered)
    container = objects["StatefulSet/kvstore"]["template"]["spec"]["containers"][0]
    assert {"name": "etcd", "containerPort": 2379} in container["ports"]
    assert {"name": "etcd", "port": 2379, "targetPort": "etcd"} in objects["Service/kvstore"]["ports"]

    with local_pods(str(plane.tools / "kubectl"), program) as environment:
        shell = functools.partial(run_script, environment)
        Path(environment["POD_STATE"], "rendered.yaml").write_text(rendered)
        shell(documented("sh")[0].splitlines()[0])
        shell("""
            kubectl apply -f rendered.yaml
            kubectl scale statefulset/kvstore --replicas=3
            kubectl rollout status statefulset/kvstore
        """)

        put = json.dumps({"key": base64.b64encode(b"answer").decode(), "value": base64.b64encode(b"42").decode()})
        response = json.loads(shell(f"curl -sS --fail-with-body -d '{put}' http://127.0.1.1:2379/v3/kv/put"))
        assert response["header"]["revision"] == "2", response
        assert shell("kubectl exec kvstore-2 -- kvstore get answer --timeout 60s").strip() == "42"


def main() -> None:
    program = Path(sys.argv[1] if len(sys.argv) > 1 else os.environ.get("KVSTORE", RELEASE)).resolve()
    cases: list[tuple[Callable[..., None], tuple[str | Path, ...]]] = [
        (defaults_match_the_manifests, ()),
        (invalid_values_are_rejected, ()),
        (schedule_job_follows_node_affinity, ()),
        (schedule_job_sets_continuous_backup, ()),
        (examples_pass_validation, ()),
        (releases_keep_pods_and_volumes, ("helm3",)),
        (releases_keep_pods_and_volumes, ("helm4",)),
        (nodes_run_with_tls_and_backups, (program,)),
        (documented_restore_has_the_newest_data_and_resumes_backups, (program,)),
        (nodes_run_in_etcd_mode, (program,)),
    ]
    with running_control_plane() as plane:
        for test, arguments in cases:
            test(plane, *arguments)
            print("passed:", test.__name__, *arguments, flush=True)


if __name__ == "__main__":
    main()
