"""Scenarios that follow docs/kubernetes.md."""

from pathlib import Path

from tests.system.deploy.scenarios import manual, procedures, services
from tests.system.deploy.scenarios.commands import expect_failure, shell, wait_until
from tests.system.deploy.scenarios.installation import Installation, create_cluster_secret, kvstore, wait_for_log, wait_for_pods, wait_for_protection
from tests.system.harness import ROOT

PAGE = "kubernetes.md"


def scale(replicas: int) -> None:
    shell(f"kubectl scale statefulset/kvstore --replicas={replicas}")
    wait_for_pods(replicas)


def manifests() -> None:
    """The manifests survive lost pods and volumes, scaling, invalid settings, a full stop and a lost majority."""
    installation = Installation("manifests")
    create_cluster_secret()
    shell("kubectl apply -k deploy/kubernetes")
    wait_for_log(0, "kvstore.cluster.insecure")

    manual.run(PAGE, "Deploy without authentication")
    scale(3)
    kvstore("put greeting '\"hello\"'")
    wait_for_protection()
    assert "no change" in manual.run(PAGE, "The controller")

    for heading in ("Pod and volume failures", "Scaling"):
        with installation.checked_writes(heading):
            manual.follow(PAGE, heading)
    with installation.checked_writes("scale-ups with retained volumes"):
        scale_up_with_retained_volumes()

    with installation.checked_writes("invalid settings", may_fail=True):
        shell("""
            mkdir invalid; cp -r deploy/kubernetes{,-insecure} invalid
            printf '%s\\n' --- 'kvstore.limits.watchers: many' >>invalid/kubernetes/application.yml
            kubectl apply -k invalid/kubernetes-insecure
        """)
        procedures.old_pods_survive_invalid_settings()
        shell("kubectl apply -k deploy/kubernetes-insecure")
        wait_for_pods(3)

    [full_stop] = manual.blocks("upgrading.md", "Full-stop upgrade", "sh")
    shell(full_stop.replace("YOUR_KUSTOMIZATION", "deploy/kubernetes-insecure"))
    installation.verify()

    procedures.lose_majority_and_recover(installation, lost=[1, 2], survivors=[0])


def scale_up_with_retained_volumes() -> None:
    """Tests each row of the manual's table of scale-ups, and returns to three pods."""
    def remove_last_node() -> None:
        scale(3)
        kvstore("node remove kvstore-3 --force")
        wait_until("the node is removed", lambda: "kvstore-3" not in kvstore("node list"))

    for replicas in (4, 3, 4):
        scale(replicas)
    remove_last_node()

    shell("kubectl scale statefulset/kvstore --replicas=4")
    wait_for_log(3, "was removed from")
    manual.run(PAGE, "Scaling")
    wait_for_pods(4)
    assert kvstore("get greeting", pod=3) == '"hello"'
    remove_last_node()


def secured_manifests() -> None:
    """The manual's first commands install a cluster that requires TLS and credentials."""
    installation = Installation("secured")
    manual.follow(PAGE, "Deploy three nodes")
    shell("cp security/ca.crt ~/nodes-ca.crt")
    assert installation.write() != "ok"

    installation.log_in()
    wait_until("the Service accepts writes", lambda: installation.write() == "ok")


def kustomization() -> None:
    """The manual's kustomization installs a secured cluster."""
    installation = Installation("store")
    create_cluster_secret()
    [customized] = manual.blocks(PAGE, "Customise the manifests", "yaml")
    [certificate] = manual.blocks(PAGE, "Certificates from cert-manager", "yaml")

    customized = customized.replace('kubernetes-tls"]', 'kubernetes-tls", certificate.yaml]')
    Path("kustomization.yaml").write_text(customized.replace("value: fast", "value: local"))
    Path("certificate.yaml").write_text(certificate)

    shell(f"ln -s {ROOT} ../kvstore; kubectl apply -k .")
    services.sign_certificate_request()
    scale(3)
    wait_for_protection()
    expect_failure("curl -sS --fail-with-body http://kvstore.store.svc.cluster.local:8080/api/v1/kv/a", "TLS")

    installation.log_in()
    with installation.checked_writes("restart"):
        procedures.restart_pod(0)
