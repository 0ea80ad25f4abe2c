"""Checks the manifests in deploy/kubernetes, and their overlays: tests/system/run deploy/kubernetes

kubectl builds them, and the schemas of the oldest and the newest supported Kubernetes have to fit.
The pods need room on disk for the tables that a backup stages.
tests/system/deploy/scenarios runs the pods.
"""

import re
import subprocess
import sys

from tests.system.harness import ROOT

VERSIONS = ("1.32", "1.37")
# A backup stages four tables of 100 MB, and an encrypted copy of each.
STAGED_BYTES = 2 * 4 * 100 * 10**6
UNITS = {"": 1, "M": 10**6, "G": 10**9, "Mi": 2**20, "Gi": 2**30}


def schemas_fit(built: str) -> None:
    try:
        import kubernetes_validate
        import yaml
    except ImportError:
        print("kubernetes-validate is not installed: the manifests are not compared with schemas")
        return
    for version in VERSIONS:
        for found in yaml.safe_load_all(built):
            kubernetes_validate.validate(found, version, strict=True)


def backups_have_room(built: str) -> None:
    import yaml

    nodes = next(found for found in yaml.safe_load_all(built) if found["kind"] == "StatefulSet")
    pod = nodes["spec"]["template"]["spec"]
    container = pod["containers"][0]
    path = {entry["name"]: entry.get("value") for entry in container["env"]}.get("TMPDIR", "/tmp")
    mounts = {mount["mountPath"]: mount for mount in container["volumeMounts"]}
    if path not in mounts or mounts[path].get("readOnly"):
        sys.exit(f"statefulset.yaml: backups need a writable volume at {path}")
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    room = volumes.get(mounts[path]["name"], {}).get("emptyDir") or {}
    limit = re.fullmatch(r"(\d+)([MG]i?|)", str(room.get("sizeLimit")))
    if room.get("medium") or not limit or int(limit[1]) * UNITS[limit[2]] < STAGED_BYTES:
        wanted = f"an emptyDir on disk with a sizeLimit of {STAGED_BYTES // 10**6}M or more"
        sys.exit(f"statefulset.yaml: backups need {wanted} at {path}")


def main() -> None:
    kubectl = subprocess.check_output([ROOT / ".ci/kubernetes-tools"], text=True).strip() + "/kubectl"
    for name in ("kubernetes", "kubernetes-tls", "kubernetes-insecure"):
        built = subprocess.check_output([kubectl, "kustomize", ROOT / "deploy" / name], text=True)
        schemas_fit(built)
        backups_have_room(built)
        if ("insecure" in built.lower()) != name.endswith("insecure"):
            sys.exit(f"deploy/{name}: exactly the overlay kubernetes-insecure must set kvstore.cluster.insecure")
        print(f"passed: {name}")


if __name__ == "__main__":
    main()
