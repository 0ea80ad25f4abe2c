#!/usr/bin/env python3
"""Checks the manifests beside this file: deploy/kubernetes/check.py [PROGRAM]

kubectl builds them, and the schemas of the oldest and the newest supported Kubernetes have to fit.
The pods need room on disk for the tables that a backup stages.
Then docs/kubernetes.md is typed as its reader would. `pods.py` takes the place of kubectl and runs
the pods as processes, with the settings, environment and probes that the manifests give them.
PROGRAM is target/release/kvstore by default.
"""

import contextlib
import functools
import os
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
RELEASE = ROOT / "target/release/kvstore"
PAGE = ROOT / "docs/kubernetes.md"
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


def run_script(environment: dict[str, str], script: str) -> str:
    command = ["timeout", "120", "bash", "-euc", script]
    result = subprocess.run(command, env=environment, cwd=environment["POD_STATE"], text=True, capture_output=True, check=False)
    assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
    return result.stdout


def scaling_up_with_retained_volumes(environment: dict[str, str]) -> None:
    """Tests each row of the page's table of scale-ups. Starts where the page ends: kvstore-3 and its volume are gone."""
    succeeds = functools.partial(run_script, environment)
    page = PAGE.read_text()
    scale_down = "kubectl scale statefulset/kvstore --replicas=3"
    scale_up = "kubectl scale statefulset/kvstore --replicas=4"
    serves = "kubectl rollout status statefulset/kvstore; kubectl exec kvstore-3 -- kvstore get greeting | grep hello"
    wait_for_removal = re.findall(r"^\$ (until .*)$", page, re.MULTILINE)[0]
    replace_volume = re.findall(r"^```sh\n(kubectl delete pvc .*?)^```$", page, re.MULTILINE | re.DOTALL)[0]

    succeeds(f"{scale_up}; {serves}")
    succeeds(f"{scale_down}; {scale_up}; {serves}")
    succeeds(f"kubectl exec kvstore-0 -- kvstore node remove kvstore-3; {wait_for_removal}; {scale_down}; {scale_up}")
    succeeds("until kubectl logs kvstore-3 | grep 'was removed from'; do sleep 0.2; done")
    succeeds("! kubectl exec kvstore-3 -- kvstore health --timeout 1s")
    succeeds(f"{replace_volume}{serves}")


@contextlib.contextmanager
def local_pods(kubectl: str, program: pathlib.Path) -> Iterator[dict[str, str]]:
    """Yields an environment in which `kubectl` is pods.py, and stops the pods afterwards."""
    with tempfile.TemporaryDirectory() as directory:
        state = pathlib.Path(directory)
        (state / "bin").mkdir()
        (state / "bin/kubectl").symlink_to(HERE / "pods.py")
        # The page calls the program `kvstore`, whatever its file is named.
        (state / "bin/kvstore").symlink_to(program)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KVSTORE_")}
        environment |= {
            "KUBECTL": kubectl,
            "KVSTORE": str(state / "bin/kvstore"),
            "POD_STATE": directory,
            "PATH": f"{state / 'bin'}:{os.environ['PATH']}",
            # The page never leaves the pods.
            "KVSTORE_ENDPOINTS": "http://127.0.0.1:9090",
            "KVSTORE_HTTP": "http://127.0.0.1:8080",
        }
        try:
            yield environment
        finally:
            if (state / "applied.yaml").exists():
                subprocess.run([state / "bin/kubectl", "stop", "all"], env=environment, check=True)


def page_is_true(kubectl: str, program: pathlib.Path) -> None:
    with local_pods(kubectl, program) as environment:
        subprocess.run([ROOT / "scripts/run-doc-commands", PAGE], env=environment, check=True)
        scaling_up_with_retained_volumes(environment)


def main() -> None:
    program = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else os.environ.get("KVSTORE", RELEASE)).resolve()
    kubectl = subprocess.check_output([ROOT / "scripts/kubernetes-tools"], text=True).strip() + "/kubectl"
    built = subprocess.check_output([kubectl, "kustomize", HERE], text=True)
    schemas_fit(built)
    print("passed: schemas_fit")
    backups_have_room(built)
    print("passed: backups_have_room")
    page_is_true(kubectl, program)
    print("passed: page_is_true")


if __name__ == "__main__":
    main()
