#!/usr/bin/env python3
"""Stands in for kubectl and its cluster: runs the pods of these manifests as processes of this machine.

It does what docs/kubernetes.md asks for, and no more: create secret, apply, rollout status, scale,
exec, logs, delete. A pod has an address of its own, 127.0.1.N, in place of its name, and a directory in
place of its root. POD_STATE names the directory of all pods, KVSTORE the program in the image.
"""

import os
import re
import shutil
import signal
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
    return re.sub(r"kvstore-(\d+)\.kvstore-peers", lambda name: address(int(name[1])), text)


class Pod:
    """One pod of the StatefulSet."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.number = int(name.rpartition("-")[2])
        self.home = STATE / name
        self.volume = STATE / f"data-{name}"
        #: Exists while the claim is deleted and the pod still uses it.
        self.released = STATE / f"released-{name}"
        self.spec = manifests()["StatefulSet"]["spec"]["template"]["spec"]
        self.container = self.spec["containers"][0]

    def directory(self, volume: str) -> Path:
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
        settings, secret = self.home / "settings", self.home / "secret"
        for mount in self.container["volumeMounts"]:
            self.directory(mount["name"]).mkdir(parents=True, exist_ok=True)
        for file, text in manifests()["ConfigMap"]["data"].items():
            (settings / file).write_text(self.placed(text))
        wanted = next(volume["secret"] for volume in self.spec["volumes"] if "secret" in volume)
        for file in (STATE / "secrets" / wanted["secretName"]).iterdir():
            shutil.copy(file, secret)

    def start(self) -> None:
        self.mount()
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
        while Path(f"/proc/{pid}/stat").exists() and " Z " not in Path(f"/proc/{pid}/stat").read_text():
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
                sys.exit(f"{self.name} did not stop in time")
            time.sleep(0.05)

    def probe(self, name: str) -> bool:
        """Asks as the kubelet does."""
        path = self.container[name]["httpGet"]["path"]
        try:
            with urllib.request.urlopen(f"http://{address(self.number)}:{HTTP_PORT}{path}", timeout=5) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def exec(self, command: list[str]) -> None:
        """Runs a command in the pod. There, loopback is the pod."""
        endpoint = f"http://{address(self.number)}:{GRPC_PORT}"
        environment = {**self.environment(), "KVSTORE_ENDPOINTS": endpoint}
        environment["PATH"] = f"{Path(PROGRAM).parent}:{environment['PATH']}"
        os.chdir(self.home / "settings")
        os.execvpe(command[0], command, environment)


def pods() -> list[Pod]:
    return [Pod(f"kvstore-{number}") for number in range(replicas())]


def apply(directory: str) -> None:
    assert directory.rstrip("/").endswith("deploy/kubernetes"), directory
    built = subprocess.run([os.environ["KUBECTL"], "kustomize", HERE], stdout=subprocess.PIPE, check=True, text=True).stdout
    (STATE / "applied.yaml").write_text(built)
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
    pod.start()


def main(words: list[str]) -> None:
    match words:
        case ["create", "secret", "generic", name, literal]:
            key, _, value = literal.removeprefix("--from-literal=").partition("=")
            directory = STATE / "secrets" / name
            directory.mkdir(parents=True)
            (directory / key).write_text(value)
            print(f"secret/{name} created")
        case ["apply", "-k", directory]:
            apply(directory)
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
