"""Tests the Helm chart: tests/system/run deploy/helm

Helm 3 and Helm 4 install, upgrade and roll back the chart on the private control plane of
control_plane.py. That control plane has no kubelet, so these releases use the
autoscaler instead of the controller. tests/system/deploy/scenarios runs the pods.
"""

import concurrent.futures
import json
import re
import tomllib
from collections.abc import Callable
from typing import Any

import yaml

from tests.system.deploy.control_plane import ControlPlane, Namespace, running_control_plane, wait_until
from tests.system.deploy.kubernetes import schemas_fit
from tests.system.harness import ROOT

CHART = ROOT / "deploy/helm/kvstore"
# The commit of release 0.7.0.
LAST_OPEN_CHART = "f680c77a"
TLS = "--set tls.enabled=true,tls.existingSecret=certificate"
INSECURE = "--set insecure=true"
BACKUP = "--set backup.existingClaim=shared,backup.encryptionKeySecret=backup-key,backup.credentialsSecret=bucket"
NO_CONTROLLER = "--set controller.enabled=false"
# Arguments of --set, and a part of the error for each.
INVALID_VALUES = {
    "replicaCount=5": "replicaCount",
    "minReplicas=2": "minReplicas",
    "leaderZones={a,a}": "leaderZones",
    r"leaderZones={a\,b}": "leaderZones",
    "image.tag=0.6.0": "needs release 0.7.0",
    "persistence.size=10GB": "size",
    "insecure=false": "--set insecure=true",
    "insecure=yes": "insecure",
    "tls.enabled=true,tls.existingSecret=a,tls.required=false": "--set insecure=true",
    "tls.enabled=true,tls.existingSecret=a,insecure=true": "has no effect",
    "config.kvstore.cluster.insecure=true": "use the value insecure",
    "tls.enabled=true": "exactly one of",
    "tls.existingSecret=a": "TLS is off",
    "tls.crlSecret=a": "TLS is off",
    "tls.clientCertificates=required": "needs tls.enabled",
    "tls.certManager.extraDnsNames[0]=a": "needs tls.certManager.issuerRef",
    "encryption.existingSecret=a": "or neither",
    "encryption.keys={a}": "or neither",
    "encryption.existingSecret=a,encryption.keys={a,a}": "keys",
    "encryption.existingSecret=a,encryption.keys={../a}": "keys",
    "encryption.existingSecret=a,encryption.keys={plaintext}": "followed by the keys",
    "encryption.existingSecret=a,encryption.keys={a,plaintext,b}": "must come first",
    "config.kvstore.storage.encryption.key-files={a}": "use the encryption values",
    "backup.url=/data/backups": "url",
    "backup.url=s3://a,backup.existingClaim=b": "only one of",
    "backup.every=1h": "need a target",
    "backup.keep.daily=7": "needs backup.every",
    "backup.continuous=7d": "needs backup.every",
    "backup.continuous=0": "needs backup.every",
    "backup.url=s3://a,backup.every=1h,backup.continuous=true": "continuous",
    "backup.pointEvery=5s": "needs backup.continuous",
    "backup.url=s3://a,backup.every=1h,backup.continuous=7d,backup.pointEvery=301s": "pointEvery",
    "monitoring.prometheus=true": "prometheus",
    "monitoring.labels.a=b": "needs monitoring.prometheus",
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


def render(plane: ControlPlane, flags: str, release: str = "kvstore") -> str:
    return plane.shell(f"helm4 template {release} '{CHART}' {flags}")


def specs(rendered: str) -> dict[str, Any]:
    """Returns the spec of each object by KIND/NAME."""
    objects = yaml.safe_load_all(rendered)
    return {f"{item['kind']}/{item['metadata']['name']}": item["spec"] for item in objects if "spec" in item}


def defaults_match_the_manifests(plane: ControlPlane) -> None:
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version, "update Chart.yaml"
    chart_only = r"(?m)^ *(app.kubernetes.io/instance|prometheus.io/scheme|serviceAccountName): .*|type: ClusterIP"
    rendered = render(plane, f"--namespace store {INSECURE}").replace(".store.svc", "").replace(f"kvstore:{version}", "kvstore")
    chart = specs(rendered)
    pod = chart["StatefulSet/kvstore"]["template"]
    settings = list(yaml.safe_load_all(pod["metadata"]["annotations"].pop("kvstore/application.yml")))
    assert settings[-2:] == list(yaml.safe_load_all((ROOT / "deploy/kubernetes/application.yml").read_text()))[-2:]
    pod["spec"]["volumes"][1] = {"name": "settings", "configMap": {"name": "kvstore"}}
    chart = yaml.safe_load(re.sub(chart_only, "", yaml.safe_dump(chart)))

    manifests = plane.shell(f"kubectl kustomize '{ROOT}/deploy/kubernetes-insecure'")
    # kustomize appends a hash to the name of the ConfigMap.
    for name, spec in specs(re.sub(r"kvstore-(?!controller)\w{10}\b", "kvstore", manifests)).items():
        assert chart[name] == spec or name == "Deployment/kvstore-controller", f"{name} differs:\nchart:     {chart[name]}\nmanifests: {spec}"
    # The control plane has no metrics server, so the other tests would not notice scaling by load.
    behavior = specs(render(plane, f"{INSECURE} {NO_CONTROLLER}"))["HorizontalPodAutoscaler/kvstore"]["behavior"]
    assert behavior["scaleUp"] == behavior["scaleDown"] == {"selectPolicy": "Disabled"}


def invalid_values_are_rejected(plane: ControlPlane) -> None:
    for values, expected in INVALID_VALUES.items():
        error = plane.shell(f"! helm4 template kvstore '{CHART}' --set '{values}' 2>&1")
        assert expected in error, f"{values}: {error}"


def schedule_job_follows_node_affinity(plane: ControlPlane) -> None:
    term = {"matchExpressions": [{"key": "kubernetes.io/arch", "operator": "In", "values": ["arm64"]}]}
    hosts = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    affinity = json.dumps(hosts | yaml.safe_load(documented("yaml")[0])["affinity"])
    rendered = render(plane, f"{TLS} {BACKUP} --set backup.every=1h --set-json 'affinity={affinity}'")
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
        job = specs(render(plane, f"{TLS} {BACKUP} {flags}"))["Job/kvstore-backup-schedule"]
        arguments = job["template"]["spec"]["containers"][0]["args"]
        assert [word for word in arguments if word.startswith(("--continuous", "--point"))] == expected, values


def job_sets_the_leader_zones(plane: ControlPlane) -> None:
    assert "Job/kvstore-leader-zones" not in specs(render(plane, TLS))
    for zones, expected in {'["east", "west"]': "east,west", "[]": ""}.items():
        job = specs(render(plane, f"{TLS} --set-json 'leaderZones={zones}'"))["Job/kvstore-leader-zones"]
        [container] = job["template"]["spec"]["containers"]
        assert container["args"][:3] == ["cluster", "settings", f"--leader-zones={expected}"], zones


def examples_pass_validation(plane: ControlPlane) -> None:
    Namespace(plane, "examples").shell("kubectl label namespace examples pod-security.kubernetes.io/warn=restricted")
    sizing, cert_manager, own_certificate, _, backup, private_ca, encryption = documented("yaml")
    copied = {value: f"marker{number:02}" for number, value in enumerate(COPIED_VALUES)}
    flags = "--values values.yaml " + " ".join(f"--set '{value}={marker}'" for value, marker in copied.items())
    for tls in ("insecure: true", own_certificate, cert_manager):
        (plane.directory / "values.yaml").write_text(sizing + backup + private_ca + encryption + tls)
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
    upgrade = f"{helm} upgrade kvstore '{CHART}' --reuse-values --no-hooks"

    def wait_for_pods(count: int) -> None:
        wait_until(f"the autoscaler has set {count} replicas", lambda: namespace.replicas() == count)
        namespace.wait_for_controller()

    # The documented command waits for the pods, so mark them as ready in place of a kubelet.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        install = pool.submit(plane.shell, f"cd '{ROOT}'\n" + documented("sh")[1].replace("helm install", f"{helm} install {NO_CONTROLLER}"))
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
    plane.shell(f"{helm} install kvstore '{CHART}' {INSECURE} {NO_CONTROLLER} --set minReplicas=6")
    wait_for_pods(6)
    namespace.expect(6, volumes)
    assert len(namespace.get("pvc -l app.kubernetes.io/name=kvstore,app.kubernetes.io/instance=kvstore")["items"]) == 6


def upgrade_of_an_open_release_needs_insecure(plane: ControlPlane, helm: str) -> None:
    """Chart 0.7.0 is open by default. Its releases must neither stay open nor lock out their clients unasked."""
    namespace = Namespace(plane, f"open-{helm}")
    plane.shell(f"git -C '{ROOT}' archive {LAST_OPEN_CHART} deploy/helm | tar -x")
    plane.shell(f"{helm} install kvstore deploy/helm/kvstore {NO_CONTROLLER}")
    template = namespace.get("statefulset/kvstore")["spec"]["template"]

    upgrade = f"{helm} upgrade kvstore '{CHART}' {NO_CONTROLLER} --no-hooks"
    for flags, expected in {"": INSECURE, "--reuse-values": INSECURE, TLS: "tls.required=false"}.items():
        assert expected in plane.shell(f"! {upgrade} {flags} 2>&1"), flags
    assert namespace.get("statefulset/kvstore")["spec"]["template"] == template

    plane.shell(f"{upgrade} --reuse-values {INSECURE}")
    [container] = namespace.get("statefulset/kvstore")["spec"]["template"]["spec"]["containers"]
    assert {"name": "KVSTORE_CLUSTER_INSECURE", "value": "true"} in container["env"]

    plane.shell(f"{upgrade} {TLS} {INSECURE} --set tls.required=false")
    plane.shell(f"{upgrade} {TLS}")


def upgrades_keep_the_active_key(plane: ControlPlane, helm: str) -> None:
    namespace = Namespace(plane, f"encrypted-{helm}")
    upgrade = f"{helm} upgrade --install kvstore '{CHART}' {INSECURE} {NO_CONTROLLER} --no-hooks"

    def with_keys(keys: str) -> str:
        return f"{upgrade} --set 'encryption.existingSecret=keys,encryption.keys={{{keys}}}'"

    # The values of an earlier chart have no `encryption`.
    plane.shell(f"{upgrade} --set encryption=null")
    plane.shell(with_keys("old"))
    for command in (upgrade, with_keys("new"), with_keys("plaintext,new")):
        assert "encrypts with the key old" in plane.shell(f"! {command} 2>&1"), command
    for keys in ("new,old", "new", "plaintext,new"):
        plane.shell(with_keys(keys))

    check = specs(plane.shell(f"{helm} get hooks kvstore"))["Job/kvstore-check-config"]
    for workload in (check, namespace.get("statefulset/kvstore")["spec"]):
        [container] = workload["template"]["spec"]["containers"]
        [directory] = [mount["mountPath"] for mount in container["volumeMounts"] if mount["name"] == "encryption-keys"]
        assert {"name": "KVSTORE_STORAGE_ENCRYPTION_KEYFILES", "value": f"plaintext,{directory}/new"} in container["env"]
    plane.shell(upgrade)


def operator_objects_match_the_plain_configuration(plane: ControlPlane) -> None:
    """tests/system/deploy/scenarios runs Prometheus with the plain configuration."""
    objects = yaml.safe_load_all(render(plane, f"{TLS} --set monitoring.prometheus=config"))
    [files] = [item["data"] for item in objects if item["metadata"]["name"] == "kvstore-prometheus"]
    [job] = yaml.safe_load(files["prometheus.yml"])["scrape_configs"]

    (plane.directory / "values.yaml").write_text(documented("yaml")[3])
    rendered = render(plane, f"{TLS} --values values.yaml")
    operator = specs(rendered)
    [endpoint] = operator["PodMonitor/kvstore"]["podMetricsEndpoints"]

    assert rendered.count("release: prometheus") == 3
    assert operator["PrometheusRule/kvstore"] == yaml.safe_load(files["alerts.yml"])
    assert (endpoint["scheme"], endpoint["path"]) == (job["scheme"], job["metrics_path"])
    assert endpoint["tlsConfig"]["serverName"] == job["tls_config"]["server_name"]
    assert endpoint["relabelings"][0]["replacement"] == job["job_name"]


def service_account_token_is_mounted_only_for_the_api_server(plane: ControlPlane) -> None:
    for host, is_mounted in {"kubernetes.default.svc": True, "kubernetes.default.svc.example": False}.items():
        rendered = render(plane, f"{TLS},config.kvstore.security.jwt.jwks-url=https://{host}/openid/v1/jwks")
        assert ("path: jwks-token" in rendered) == is_mounted, host


def certificate_values_reach_the_nodes_and_prometheus(plane: ControlPlane) -> None:
    """Prometheus would lose its access without a certificate of its own."""
    rendered = render(plane, f"{TLS},tls.crlSecret=lists,tls.clientCertificates=required,monitoring.prometheus=operator")
    [endpoint] = specs(rendered)["PodMonitor/kvstore"]["podMetricsEndpoints"]

    assert '{ name: "lists", items: [{ key: ca.crl, path: ca.crl }] }' in rendered
    assert "KVSTORE_SECURITY_CLIENTCERTIFICATES" in rendered
    assert endpoint["tlsConfig"]["keySecret"] == {"name": "kvstore-metrics-tls", "key": "tls.key"}


def main() -> None:
    cases: list[tuple[Callable[..., None], tuple[str, ...]]] = [
        (defaults_match_the_manifests, ()),
        (invalid_values_are_rejected, ()),
        (certificate_values_reach_the_nodes_and_prometheus, ()),
        (service_account_token_is_mounted_only_for_the_api_server, ()),
        (schedule_job_follows_node_affinity, ()),
        (schedule_job_sets_continuous_backup, ()),
        (job_sets_the_leader_zones, ()),
        (examples_pass_validation, ()),
        (releases_keep_pods_and_volumes, ("helm3",)),
        (releases_keep_pods_and_volumes, ("helm4",)),
        (upgrade_of_an_open_release_needs_insecure, ("helm3",)),
        (upgrade_of_an_open_release_needs_insecure, ("helm4",)),
        (upgrades_keep_the_active_key, ("helm3",)),
        (upgrades_keep_the_active_key, ("helm4",)),
        (operator_objects_match_the_plain_configuration, ()),
    ]
    with running_control_plane() as plane:
        for test, arguments in cases:
            test(plane, *arguments)
            print("passed:", test.__name__, *arguments, flush=True)


if __name__ == "__main__":
    main()
