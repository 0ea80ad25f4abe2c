"""One installation of kvstore, and a client that checks its writes."""

import collections
import contextlib
import http.client
import itertools
import json
import os
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.system.deploy.scenarios import manual
from tests.system.deploy.scenarios.commands import shell, wait_until
from tests.system.harness import ROOT

CHART = "deploy/helm/kvstore"
NODES = "--selector app.kubernetes.io/name=kvstore"
WRITE_INTERVAL_SECONDS = 0.2


def get(what: str) -> Any:
    return json.loads(shell(f"kubectl get {what} --output json"))


def kvstore(arguments: str, pod: int = 0) -> str:
    return shell(f"kubectl exec kvstore-{pod} -- kvstore {arguments}")


def pod_ids() -> set[str]:
    return {pod["metadata"]["uid"] for pod in get(f"pods {NODES}")["items"]}


def wait_for_pods(count: int) -> None:
    """Waits until exactly `count` nodes exist, and all are ready and up to date."""
    def is_settled() -> bool:
        nodes = get("statefulset/kvstore")
        counts = {nodes["status"].get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        return counts == {count} and nodes["status"]["observedGeneration"] == nodes["metadata"]["generation"]

    wait_until(f"{count} pods are ready", is_settled)


def wait_for_log(pod: int, text: str) -> None:
    wait_until(f"kvstore-{pod} logs {text!r}", lambda: text in shell(f"kubectl logs kvstore-{pod}"))


def wait_for_protection() -> None:
    wait_until("the cluster is recorded", lambda: get("configmap/kvstore-state").get("data") == {"initial-state": "existing"})


def create_cluster_secret() -> None:
    shell(manual.blocks("helm.md", "Install without authentication", "sh")[0].splitlines()[0])


def delete_pods(*pods: int) -> None:
    """Deletes pods, and waits until they are gone. kubectl 1.34 can wait forever for a replacement with the same name (kubernetes#135562)."""
    deleted = {get(f"pod/kvstore-{pod}")["metadata"]["uid"] for pod in pods}
    assert deleted <= pod_ids()

    shell("kubectl delete pod --wait=false " + " ".join(f"kvstore-{pod}" for pod in pods))
    wait_until("the deleted pods are gone", lambda: deleted.isdisjoint(pod_ids()))


def lose_volumes(*pods: int) -> None:
    shell("kubectl delete pvc --wait=false " + " ".join(f"data-kvstore-{pod}" for pod in pods))
    delete_pods(*pods)


class Installation:
    """A namespace with the restricted Pod Security profile. Creating it makes it current, and enters a new working directory."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.acknowledged: set[int] = set()
        self.serials = itertools.count(time.time_ns() // 10**6)
        self.token = ""

        directory = Path.home() / namespace
        directory.mkdir()
        os.chdir(directory)
        shell(f"""
            ln -s {ROOT}/deploy .
            kubectl create namespace {namespace}
            kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {namespace}
        """)

    def log_in(self) -> None:
        """Switches the client to TLS."""
        self.token = kvstore("token create admin")

    def request(self, method: str, path: str, body: str | None = None, port: int = 8080) -> tuple[int, bytes]:
        """Sends one request to the Service, on a new connection and without retries."""
        host = f"kvstore.{self.namespace}.svc.cluster.local"
        with contextlib.closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
            connection.connect()
            headers = {}
            if self.token:
                trust = ssl.create_default_context(cafile=Path.home() / "nodes-ca.crt")
                connection.sock = trust.wrap_socket(connection.sock, server_hostname="kvstore")
                headers["authorization"] = f"Bearer {self.token}"

            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def write(self) -> str:
        """Writes a new key. Returns "ok", or a description of the failure."""
        serial = next(self.serials)
        try:
            status, body = self.request("PUT", f"/api/v1/json/load/{serial}", str(serial))
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

        if status != 200:
            return f"{status} {body[:200].decode()}"
        self.acknowledged.add(serial)
        return "ok"

    @contextlib.contextmanager
    def checked_writes(self, label: str, may_fail: bool = False) -> Iterator[None]:
        """Writes while the block runs. No acknowledged write may be lost, and by default no write may fail."""
        outcomes: collections.Counter[str] = collections.Counter()
        stop = threading.Event()

        def write_until_stopped() -> None:
            while not stop.wait(WRITE_INTERVAL_SECONDS):
                outcomes[self.write()] += 1

        wait_until("the Service accepts writes", lambda: self.write() == "ok")
        started = time.monotonic()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write_until_stopped)
            try:
                yield
            finally:
                stop.set()
            writer.result()

        print(f"  {label}: {time.monotonic() - started:.0f} s, writes {dict(outcomes)}", flush=True)
        assert may_fail or set(outcomes) <= {"ok"}, f"writes failed during {label}"
        self.verify()

    def verify(self) -> None:
        """Checks that every acknowledged write is stored. The first successful scan decides."""
        def scan() -> bytes:
            status, body = self.request("GET", "/api/v1/kv/scan?prefix=load/")
            return body if status == 200 else b""

        stored = {entry["key"]: entry["value"] for entry in json.loads(wait_until("a scan succeeds", scan))}
        lost = [serial for serial in self.acknowledged if stored.get(f"load/{serial}") != str(serial)]
        assert self.acknowledged and not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost"
