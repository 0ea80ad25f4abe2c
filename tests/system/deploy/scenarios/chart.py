"""Scenarios that follow docs/helm.md."""

import json
from pathlib import Path

from tests.system.deploy.scenarios import cluster, manual, procedures, services
from tests.system.deploy.scenarios.commands import expect_failure, shell, wait_until
from tests.system.deploy.scenarios.installation import CHART, Installation, create_cluster_secret, get, kvstore, pod_ids, wait_for_pods, wait_for_protection

PAGE = "helm.md"
UPGRADE = f"helm upgrade kvstore {CHART} --reuse-values"
INSECURE = "--set insecure=true"
MONITORING = "--set monitoring.prometheus=config,monitoring.dashboard=true"
INVALID = "--set config.kvstore.limits.watchers=many"
BUCKET = "s3://bucket/kvstore"


def prepare_secured_values(namespace: str) -> Installation:
    """Creates the Secrets and a values.yaml for the manual's examples of TLS and backups."""
    installation = Installation(namespace)
    *create_secrets, _ = manual.blocks(PAGE, "Install", "sh")[0].replace("\\\n", "").splitlines()
    shell("\n".join(create_secrets).replace(".default.svc", f".{namespace}.svc"))
    shell("cp security/ca.crt ~/nodes-ca.crt")
    services.create_backup_secrets()

    own_certificate = manual.blocks(PAGE, "TLS and authentication", "yaml")[1]
    Path("values.yaml").write_text("".join([own_certificate, *manual.blocks(PAGE, "Backups", "yaml")]))
    return installation


def install_secured() -> Installation:
    services.start_bucket()
    installation = prepare_secured_values("secured")
    shell(f"helm install kvstore {CHART} --values values.yaml {MONITORING} --wait")
    installation.log_in()
    manual.run(PAGE, "Monitoring")
    return installation


def wait_for_backup(target: str) -> None:
    wait_until("a scheduled backup is complete", lambda: shell(f"kubectl exec kvstore-0 -- kvstore backup verify {target} 2>&1"))


def wait_for_restore_point(key: str) -> None:
    """Writes a key, and waits until a restore point has it, and therefore all earlier writes."""
    def is_archived() -> bool:
        clusters = {json.loads(window)["cluster"] for window in kvstore(f"backup list {BUCKET} --windows -o json").splitlines()}
        restore = f"backup restore {BUCKET} --at latest --prefix {key} --to copy --dry-run"
        return any("would restore 1 key" in kvstore(f"{restore} --cluster {cluster}") for cluster in clusters)

    kvstore(f"put {key} 42")
    wait_until(f"a restore point has the key {key}", is_archived)


def smoke() -> None:
    """A secured release backs up to a bucket, is scraped, rejects bad upgrades, and restarts a pod."""
    installation = install_secured()
    wait_for_protection()

    # CI runs builds beside this scenario, so a write may time out. The other scenarios check availability.
    with installation.checked_writes("smoke test", may_fail=True):
        wait_for_backup(BUCKET)
        # Without the private CA, the image's public CAs must load, and must not accept this server.
        expect_failure(f"kubectl exec kvstore-0 -- env -u SSL_CERT_DIR kvstore backup list {BUCKET}", "UnknownIssuer; install")
        expect_failure(f"kubectl exec kvstore-0 -- env SSL_CERT_DIR=/none kvstore backup list {BUCKET}", "No CA certificates")

        prometheus = services.Prometheus(installation.namespace)
        wait_until("the dashboard names the nodes", lambda: prometheus.panel("Nodes") == {f"kvstore-{pod}": 1 for pod in range(3)})
        wait_until("the dashboard shows one shard", lambda: prometheus.panel("Shards by state").get("led") == 1)
        assert prometheus.panel("Nodes", job="another/kvstore") == {}

        pods = pod_ids()
        expect_failure(f"helm upgrade kvstore {CHART} {MONITORING}", "the release requires TLS")
        expect_failure(f"{UPGRADE} {INVALID}", "kvstore-check-config")
        assert "kvstore.limits.watchers" in shell("kubectl logs job/kvstore-check-config")
        assert pod_ids() == pods

        procedures.restart_pod(1)
        assert "existing" in kvstore("config | grep initial-state", pod=1)


def routine() -> None:
    """Rollouts, scaling, a rollback and a secret rotation fail no write and page nobody. Losing all pods pages."""
    installation = Installation("routine")
    manual.run(PAGE, "Install without authentication")
    assert not get("horizontalpodautoscalers")["items"]
    assert all(container["ready"] for pod in get("pods")["items"] for container in pod["status"]["containerStatuses"])

    shell(f"{UPGRADE} {MONITORING} --wait")
    prometheus = services.Prometheus(installation.namespace)
    with installation.checked_writes("rollout"):
        shell(f"{UPGRADE} --set config.kvstore.limits.watchers=12345 --wait")
        assert "12345" in kvstore("config | grep limits.watchers")
    with installation.checked_writes("scaling"):
        kvstore("put greeting '\"hello\"'")
        manual.follow("kubernetes.md", "Scaling")
    procedures.rotate_secret(installation)

    with installation.checked_writes("rollback of a scale-up"):
        shell(f"{UPGRADE} --set minReplicas=4 --wait")
        wait_for_pods(4)
        pods = pod_ids()
        shell("helm rollback kvstore --wait")
        assert pod_ids() == pods and get("statefulset/kvstore")["spec"]["replicas"] == 4
    assert not prometheus.pages(), prometheus.pages()
    assert "no_leader" not in kvstore("events")

    shell("kubectl scale statefulset/kvstore --replicas=0")
    wait_until("an alert pages", lambda: any(page["alertname"] == "KvstoreClusterGone" for page in prometheus.pages()))

    shell(f"helm uninstall kvstore --wait; helm install kvstore {CHART} {INSECURE} --set minReplicas=4 --wait")
    installation.verify()


def upgrade() -> None:
    """The last release's chart and image are upgraded, first with invalid settings, and then the cluster is secured."""
    installation = Installation("upgrade")
    procedures.prepare_last_release()
    create_cluster_secret()
    shell(f"helm install kvstore old/{CHART} --set config.kvstore.limits.watchers=12345 --wait")

    with installation.checked_writes("failed upgrade", may_fail=True):
        shell(f"{UPGRADE} {INSECURE} {INVALID} --no-hooks")
        procedures.old_pods_survive_invalid_settings()
        shell("helm rollback kvstore 1 --wait")
        wait_for_pods(3)

    with installation.checked_writes("upgrade"):
        shell(f"{UPGRADE} {INSECURE} --wait")
        kvstore("cluster upgrade --now")
    assert procedures.LAST_VERSION not in kvstore("--version")
    assert "12345" in kvstore("config | grep limits.watchers")
    wait_for_protection()

    Path("values.yaml").write_text(manual.blocks(PAGE, "TLS and authentication", "yaml")[0])
    with installation.checked_writes("optional TLS"):
        shell(f"{UPGRADE} --values values.yaml --set tls.required=false")
        services.sign_certificate_request()
        wait_for_pods(3)
    installation.log_in()
    with installation.checked_writes("required TLS"):
        shell(f"helm upgrade kvstore {CHART} --values values.yaml --wait")

    installation.token = "invalid"
    assert installation.write().startswith("401")


def lost_majority() -> None:
    """The initial members of five pods lose their volumes. They create no second cluster, and the other two are recovered."""
    installation = Installation("majority")
    create_cluster_secret()
    shell(f"helm install kvstore {CHART} {INSECURE} --set minReplicas=5,etcd.enabled=true --wait")

    with installation.checked_writes("upgrade without etcd.enabled"):
        expect_failure(f"helm upgrade kvstore {CHART} {INSECURE} --set minReplicas=5", "etcd's clients would be cut off")
        procedures.wait_for_replicas(5)
    procedures.lose_majority_and_recover(installation, lost=[0, 1, 2], survivors=[3, 4])

    status, body = installation.request("POST", "/v3/kv/put", json.dumps({"key": "YQ==", "value": "NDI="}), port=2379)
    assert status == 200 and kvstore("get a") == "42", body


def encryption() -> None:
    """Encryption is enabled, rotated and disabled without a failed write, and an encrypted release recovers from a lost majority."""
    installation = Installation("encryption")
    manual.run(PAGE, "Install without authentication")
    create_secret, add_key = manual.blocks(PAGE, "Encryption at rest", "sh")
    Path("values.yaml").write_text(manual.blocks(PAGE, "Encryption at rest", "yaml")[0])

    def wait_for_keys(expected: dict[str, str]) -> None:
        def states() -> dict[str, str]:
            keys = json.loads(kvstore("status -o json"))["encryption"]["keys"]
            return {Path(key["files"][0]).name if key["files"] else key["id"]: key["state"] for key in keys}

        wait_until(f"the keys are {expected}", lambda: states() == expected)

    def volumes_reveal_marker() -> bool:
        return bool(shell("grep -rls confidential ~/volumes || true"))

    kvstore("put confidential true")
    assert volumes_reveal_marker()
    with installation.checked_writes("enabling"):
        shell(f"{create_secret}{UPGRADE} --values values.yaml --wait")
        wait_for_keys({"key-1": "active"})
    assert not volumes_reveal_marker()

    findings = {finding["name"] for finding in json.loads(kvstore("doctor -o json || true"))["findings"]}
    assert {name for name in findings if name.startswith(("key_", "plaintext_"))} == {"plaintext_connections"}, findings

    rotate = f"{UPGRADE} --set 'encryption.keys={{key-2,key-1}}' --wait"
    expect_failure(rotate, "kvstore-check-config")
    assert "key-2" in shell("kubectl logs job/kvstore-check-config")
    with installation.checked_writes("rotation"):
        shell(f"{add_key}{rotate}")
        wait_for_keys({"key-2": "active", "key-1": "removable"})

    procedures.lose_majority_and_recover(installation, lost=[0, 1], survivors=[2])
    assert not volumes_reveal_marker()

    with installation.checked_writes("disabling"):
        shell(f"{UPGRADE} --set 'encryption.keys={{plaintext,key-2}}' --wait")
        wait_for_keys({"plaintext": "active", "key-2": "removable"})
        shell(f"helm upgrade kvstore {CHART} --reset-values {INSECURE} --wait")
    assert "encryption" not in json.loads(kvstore("status -o json"))


def restore() -> None:
    """A secured release rotates its secret, is lost, and is restored from the bucket with its newest writes."""
    lost = install_secured()
    wait_for_backup(BUCKET)
    procedures.rotate_secret(lost)
    wait_for_restore_point("newest")
    shell(f"kubectl delete namespace {lost.namespace}")

    restored = prepare_secured_values("restored")
    manual.run(PAGE, "Restore")
    restored.log_in()
    restored.acknowledged = lost.acknowledged
    restored.verify()
    wait_for_restore_point("after")


def released_values() -> None:
    """With Helm 3, values that pin the last release's image keep working, and so do backups to a shared volume."""
    installation = Installation("released")
    procedures.prepare_last_release()
    create_cluster_secret()
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "shared"}, "spec": claim})

    backups = "--set backup.existingClaim=shared,backup.every=7d,backup.keep.daily=123"
    shell(f"helm3 install kvstore {CHART} {INSECURE} {backups} --set image.tag={procedures.LAST_VERSION} --wait")
    wait_for_backup("/mnt/backups/kvstore")
    assert json.loads(kvstore("backup schedule -o json"))["keep"]["daily"] == 123

    with installation.checked_writes("upgrade of the image"):
        shell(f"helm3 upgrade kvstore {CHART} {INSECURE} {backups} --set backup.every=0 --wait")
    assert not json.loads(kvstore("backup schedule -o json")).get("everySeconds")
    wait_for_protection()
