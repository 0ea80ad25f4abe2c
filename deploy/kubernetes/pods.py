#!/usr/bin/env python3
"""Stands in for kubectl and its cluster: runs the pods of these manifests as processes of this machine.

It does what docs/kubernetes.md and deploy/helm/check.py need: create secret, apply, rollout status, scale,
exec, logs, wait, delete. A pod has an address of its own, 127.0.1.N, in place of its name, and a directory in
place of its root. POD_STATE names the directory of all pods, KVSTORE the program in the image.
"""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import yaml

HERE = Path(__file__).resolve().parent
STATE = Path(os.environ["POD_STATE"])
PROGRAM = os.environ["KVSTORE"]
DOCKERFILE = HERE.parents[1] / "Dockerfile"
READY_SECONDS = 60
HTTP_PORT, GRPC_PORT = 8080, 9090
# A pod without its volume waits 30 election timeouts. These settings make that 6 seconds.
HASTE = {"KVSTORE_RAFT_ELECTIONTIMEOUT": "200ms", "KVSTORE_RAFT_HEARTBEATINTERVAL": "40ms"}


def manifests() -> dict[str, dict]:
    """Returns the objects that were applied, by their kind; of services the one for callers."""
    return {found["kind"]: found for found in yaml.safe_load_all((STATE / "applied.yaml").read_text())}


def replicas() -> int:
    return int((STATE / "replicas").read_text())


def address(number: int) -> str:
    return f"127.0.1.{number + 1}"


def by_address(text: str) -> str:
    """Puts addresses in place of the names of pods."""
    return re.sub(r"kvstore-(\d+)\.kvstore-peers(\.[-\w]+\.svc)?", lambda name: address(int(name[1])), text)


def is_alive(pid: int) -> bool:
    try:
        return " Z " not in Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


class Pod:
    """One pod of the StatefulSet or of a Job."""

    def __init__(self, name: str, kind: str = "StatefulSet") -> None:
        self.name = name
        self.number = int(name.rpartition("-")[2])
        self.home = STATE / name
        self.volume = STATE / f"data-{name}"
        #: Exists while the claim is deleted and the pod still uses it.
        self.released = STATE / f"released-{name}"
        if self.is_running():
            self.spec = json.loads((self.home / "spec").read_text())
        else:
            self.spec = manifests()[kind]["spec"]["template"]["spec"]
        self.container = self.spec["containers"][0]
        self.volumes = {volume["name"]: volume for volume in self.spec["volumes"]}

    def directory(self, volume: str) -> Path:
        if claim := self.volumes.get(volume, {}).get("persistentVolumeClaim"):
            return STATE / claim["claimName"]
        return self.volume if volume == "data" else self.home / volume

    def placed(self, text: str) -> str:
        """Puts the directories of this pod in place of those in its container."""
        places = {
            mount["mountPath"]: self.directory(mount["name"])
            for mount in self.container["volumeMounts"]
        }
        # Replace in one pass: the directories of a pod may be below /tmp themselves.
        paths = rf"({'|'.join(places)})(?=/|$)"
        text = re.sub(paths, lambda path: str(places[path[1]]), text, flags=re.MULTILINE)
        return by_address(text)

    def environment(self) -> dict[str, str]:
        """Returns the environment of the image, and over it that of the container."""
        of_image = re.findall(r"^ENV (.+)$", DOCKERFILE.read_text(), re.MULTILINE)[0]
        found = dict(pair.split("=", 1) for pair in of_image.split())
        for source in self.container.get("envFrom", []):
            found |= {file.name: file.read_text() for file in (STATE / "secrets" / source["secretRef"]["name"]).iterdir()}
        for entry in self.container["env"]:
            if "value" in entry:
                value = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], entry["value"])
            else:
                path = entry["valueFrom"]["fieldRef"]["fieldPath"]
                # Labels that the pod does not have are empty.
                value = {"metadata.name": self.name}.get(path, "")
            found[entry["name"]] = value
        found.setdefault("TMPDIR", "/tmp")
        found = {name: self.placed(value) for name, value in found.items()}
        return found | HASTE | {"SERVER_ADDRESS": address(self.number), "PATH": os.environ["PATH"]}

    def mount(self) -> None:
        """Lays out what Kubernetes mounts."""
        for mount in self.container["volumeMounts"]:
            self.directory(mount["name"]).mkdir(parents=True, exist_ok=True)
        for name, volume in self.volumes.items():
            directory = self.directory(name)
            if "configMap" in volume:
                for file, text in manifests()["ConfigMap"]["data"].items():
                    (directory / file).write_text(self.placed(text))
            for source in volume.get("projected", {}).get("sources", [volume]):
                if secret := source.get("secret"):
                    stored = STATE / "secrets" / (secret.get("secretName") or secret["name"])
                    for item in secret.get("items") or [{"key": key, "path": key} for key in os.listdir(stored)]:
                        shutil.copy(stored / item["key"], directory / item["path"])

    def start(self) -> None:
        self.mount()
        (self.home / "spec").write_text(json.dumps(self.spec))
        with open(self.home / "log", "w", encoding="utf-8") as log:
            process = subprocess.Popen(
                [PROGRAM, "serve"], cwd=self.home / "settings", env=self.environment(),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )
        (self.home / "pid").write_text(str(process.pid))

    def is_running(self) -> bool:
        # Compares the working directory, because the id of a process that exited may be reused.
        try:
            return Path(f"/proc/{(self.home / 'pid').read_text()}/cwd").samefile(self.home / "settings")
        except OSError:
            return False

    def stop(self) -> None:
        """Ends it as Kubernetes does, and checks that it needed no force."""
        if not self.is_running():
            return
        pid = int((self.home / "pid").read_text())
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        while is_alive(pid):
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
                sys.exit(f"{self.name} did not stop in time")
            time.sleep(0.05)

    def probe(self, name: str) -> bool:
        """Sends a probe. Like the kubelet, it does not verify the certificate."""
        request = self.container[name]["httpGet"]
        url = f"{request.get('scheme', 'HTTP').lower()}://{address(self.number)}:{HTTP_PORT}{request['path']}"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        try:
            with urllib.request.urlopen(url, timeout=5, context=context) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def exec(self, command: list[str]) -> None:
        """Runs a command in the pod. There, loopback is the pod."""
        scheme = "https" if "KVSTORE_SECURITY_DIR" in self.environment() else "http"
        endpoint = f"{scheme}://{address(self.number)}:{GRPC_PORT}"
        environment = {**self.environment(), "KVSTORE_ENDPOINTS": endpoint}
        environment["PATH"] = f"{Path(PROGRAM).parent}:{environment['PATH']}"
        os.chdir(self.home / "settings")
        os.execvpe(command[0], command, environment)


def pods() -> list[Pod]:
    return [Pod(f"kvstore-{number}") for number in range(replicas())]


def apply(built: str) -> None:
    """Creates the objects or replaces them. A running pod keeps its settings until it is deleted."""
    (STATE / "applied.yaml").write_text(built)
    if (STATE / "replicas").exists():
        return
    (STATE / "replicas").write_text(str(manifests()["StatefulSet"]["spec"].get("replicas", 1)))
    for found in yaml.safe_load_all(built):
        group = found["apiVersion"].rpartition("/")[0].partition(".")[0]
        kind = ".".join(filter(None, [found["kind"].lower(), group]))
        print(f"{kind}/{found['metadata']['name']} created")
    for pod in pods():
        pod.start()


def scale(count: int) -> None:
    before = replicas()
    (STATE / "replicas").write_text(str(count))
    for number in range(before, count):
        Pod(f"kvstore-{number}").start()
    for number in reversed(range(count, before)):
        Pod(f"kvstore-{number}").stop()
    print("statefulset.apps/kvstore scaled")


def rollout_status() -> None:
    deadline = time.monotonic() + READY_SECONDS
    while waiting := [pod for pod in pods() if not pod.probe("readinessProbe")]:
        if time.monotonic() > deadline:
            log = (waiting[0].home / "log").read_text()[-3000:]
            sys.exit(f"{waiting[0].name} does not become ready:\n{log}")
        time.sleep(0.1)
    assert all(pod.probe("livenessProbe") for pod in pods()), "a pod is ready and not alive"
    print(f"partitioned roll out complete: {replicas()} new pods have been updated...")


def delete(pod: Pod) -> None:
    pod.stop()
    if pod.released.exists():
        shutil.rmtree(pod.volume)
        pod.released.unlink()
    print(f'pod "{pod.name}" deleted')
    Pod(pod.name).start()


def main(words: list[str]) -> None:
    match words:
        case ["create", "secret", "generic", name, *sources]:
            directory = STATE / "secrets" / name
            directory.mkdir(parents=True)
            for source in sources:
                flag, key, value = source.split("=", 2)
                (directory / key).write_bytes(Path(value).read_bytes() if flag == "--from-file" else value.encode())
            print(f"secret/{name} created")
        case ["apply", "-k", directory]:
            assert directory.rstrip("/").endswith("deploy/kubernetes"), directory
            apply(subprocess.check_output([os.environ["KUBECTL"], "kustomize", HERE], text=True))
        case ["apply", "-f", file]:
            apply(Path(file).read_text())
        case ["wait", "--for=condition=complete", job] if job == f"job/{manifests()['Job']['metadata']['name']}":
            pod = Pod("job-0", "Job")
            pod.mount()
            os.execve(PROGRAM, [PROGRAM, *map(pod.placed, pod.container["args"])], pod.environment())
        case ["rollout", "status", "statefulset/kvstore"]:
            rollout_status()
        case ["scale", "statefulset/kvstore", replicas_wanted]:
            scale(int(replicas_wanted.removeprefix("--replicas=")))
        case ["exec", name, "--", *command]:
            Pod(name).exec(command)
        case ["logs", name]:
            print((Pod(name).home / "log").read_text(), end="")
        case ["delete", "pod", name]:
            delete(Pod(name))
        case ["delete", "pvc", claim, "--wait=false"] if (STATE / claim).is_dir():
            # Kubernetes keeps a claim until its pod has gone.
            Pod(claim.removeprefix("data-")).released.touch()
            print(f'persistentvolumeclaim "{claim}" deleted')
        case ["delete", "pvc", claim] if (pod := Pod(claim.removeprefix("data-"))).number >= replicas():
            shutil.rmtree(pod.volume)
            print(f'persistentvolumeclaim "{claim}" deleted')
        case ["stop", "all"]:
            for running in reversed(pods()):
                running.stop()
        case _:
            sys.exit(f"this stand-in does not know: kubectl {' '.join(words)}")


if __name__ == "__main__":
    main(sys.argv[1:])
