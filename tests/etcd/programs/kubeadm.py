"""Simulates kubeadm's control plane machines, each with a directory and a loopback address.

kubeadm writes the certificates, kubeconfigs and static pod manifests, offline. There is no kubelet: `Machine.sync_pods` runs
the commands of the manifests as plain processes.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Program, Testbed, output
from tests.system.harness import free_port, require

# kubeadm rejects loopback addresses, so it gets addresses that are reserved for documentation, as in the manual.
EXAMPLE_NETWORK = "192.0.2."
LOOPBACK_NETWORK = "127.0.0."
EXAMPLE_PORTS = (2379, 2380, 2381, 2479, 6443, 8080, 9090)
GRACE_SECONDS = 5


class Machine:
    def __init__(self, bed: Testbed, number: int, ports: dict[int, int]) -> None:
        self.bed = bed
        self.name = f"cp{number}"
        self.example_ip = f"{EXAMPLE_NETWORK}{number}"
        self.ip = f"{LOOPBACK_NETWORK}{number}"
        self.ports = ports
        self.root = bed.home / self.name
        self.kubernetes = self.root / "etc/kubernetes"
        self.manifests = self.kubernetes / "manifests"
        self.pki = self.kubernetes / "pki"

        # One API server and one controller manager keep the test small.
        self.pod_names = ["etcd", "kube-apiserver", "kube-controller-manager"] if number == 1 else ["etcd"]
        self.pods: dict[str, Program] = {}
        self.program_numbers = itertools.count()

        for directory in (self.manifests, self.pki / "etcd", self.root / "var/lib"):
            directory.mkdir(parents=True)

    def localize(self, text: str) -> str:
        """Replaces the addresses, ports and system directories of a real machine with this machine's."""
        text = text.replace(EXAMPLE_NETWORK, LOOPBACK_NETWORK)
        text = re.sub(r"(?<=[:= ])\d{4}\b", lambda port: str(self.ports.get(int(port[0]), port[0])), text)
        return re.sub(r"(?<=[= \"'>])(?=/(etc|var)/)", str(self.root), text)

    def url(self, example_port: int) -> str:
        return f"https://{self.ip}:{self.ports[example_port]}"

    def start(self, name: str, command: Sequence[str | Path]) -> Program:
        return self.bed.start(f"{self.name}-{name}-{next(self.program_numbers)}", command)

    def command(self, *arguments: str) -> list[str]:
        """Returns a command that runs in the machine's directory, with the programs under test on its PATH."""
        # The Kubernetes directory comes after etcd's, because it also has an older etcd.
        path = f"{self.bed.home / 'bin'}:{tools.etcd_tool('etcd').parent}:{tools.kubernetes()}:{os.environ['PATH']}"
        return ["env", f"--chdir={self.root}", f"HOME={self.root}", f"PATH={path}", *arguments]

    def install(self, etcd_peers: str) -> None:
        """Runs the phases of `kubeadm init` that only write files."""
        (self.root / "kubeadm.yaml").write_text(self.kubeadm_config(etcd_peers))

        def phase(*arguments: str) -> None:
            command = ["kubeadm", "init", "phase", *arguments, "--config=kubeadm.yaml"]
            output(self.command(f"KUBEADM_INIT_DRYRUN_DIR={self.manifests}", *command))

        phase("certs", "all")
        if "kube-apiserver" in self.pod_names:
            for user in ("super-admin", "controller-manager"):
                phase("kubeconfig", user, f"--kubeconfig-dir={self.kubernetes}")

        # Only a dry run can write the manifests outside /etc.
        phase("etcd", "local", "--dry-run")
        phase("control-plane", "all", "--dry-run")
        for file in [*self.manifests.glob("*.yaml"), *self.kubernetes.glob("*.conf")]:
            file.write_text(self.localize(file.read_text()))

    def kubeadm_config(self, etcd_peers: str) -> str:
        def flags(**values: str) -> list[dict[str, str]]:
            return [{"name": name.replace("_", "-"), "value": value} for name, value in values.items()]

        data = str(self.root / "var/lib/etcd")
        etcd = flags(
            initial_cluster=etcd_peers,
            listen_client_urls=self.url(2379),
            listen_metrics_urls=f"http://{self.ip}:{self.ports[2381]}",
        )
        # The endpoint reconciler rejects loopback addresses. Compaction is frequent, so that it happens in every stage of a test.
        api_server = flags(bind_address=self.ip, endpoint_reconciler_type="none", etcd_compaction_interval="10s")
        controller_manager = flags(secure_port="0", flex_volume_plugin_dir=str(self.root / "plugins"))

        # With an explicit socket and version, kubeadm neither searches for a container runtime nor looks up the latest release.
        node = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": self.example_ip},
            "nodeRegistration": {"name": self.name, "criSocket": f"unix://{self.root}/unused.sock"},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": output(self.command("kubeadm", "version", "--output=short")).strip(),
            "certificatesDir": str(self.pki),
            "etcd": {"local": {"dataDir": data, "serverCertSANs": [self.ip], "peerCertSANs": [self.ip], "extraArgs": etcd}},
            "apiServer": {"certSANs": [self.ip], "extraArgs": api_server},
            "controllerManager": {"extraArgs": controller_manager},
        }
        documents: list[Mapping[str, object]] = [node, cluster]
        return "\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **document}) for document in documents)

    def sync_pods(self) -> None:
        """Starts the pods whose manifests have appeared, and stops the pods whose manifests are gone."""
        for name in self.pod_names:
            manifest = self.manifests / f"{name}.yaml"
            pod = self.pods.get(name)
            if not manifest.exists():
                if pod:
                    terminate(self.pods.pop(name))
            elif not pod or has_lost_election(pod):
                flags = re.findall(r"^    - (--.*)$", manifest.read_text(), re.MULTILINE)
                require(flags, f"{manifest} has no flags")
                self.pods[name] = self.start(name, self.command(name, *flags))
            else:
                pod.require_running()


def has_lost_election(pod: Program) -> bool:
    """The controller manager exits when it cannot renew its lease, for example while the API server is stopped."""
    return pod.process.poll() is not None and "leaderelection lost" in pod.stderr.read_text(errors="replace")


def terminate(pod: Program) -> None:
    pod.process.terminate()
    with suppress(subprocess.TimeoutExpired):
        pod.process.wait(GRACE_SECONDS)
    pod.process.kill()
    pod.process.wait()


def install(bed: Testbed, count: int) -> list[Machine]:
    """Sets up machines that share their CAs, and whose etcd members form one cluster. Starts no pod."""
    (bed.home / "bin").mkdir()
    (bed.home / "bin/kvstore").symlink_to(tools.kvstore())

    ports = {port: free_port() for port in EXAMPLE_PORTS}
    machines = [Machine(bed, number, ports) for number in range(1, count + 1)]
    peers = ",".join(f"{machine.name}={machine.url(2380)}" for machine in machines)

    first, *others = machines
    first.install(peers)
    shared = [*first.pki.rglob("*ca.*"), *first.pki.glob("sa.*")]
    for machine in others:
        for file in shared:
            shutil.copy(file, machine.pki / file.relative_to(first.pki))
        machine.install(peers)
    return machines
