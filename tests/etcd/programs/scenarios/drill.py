"""The procedure of docs/etcd.md: Kubernetes moves from etcd to kvstore, loses two of five nodes, and returns to etcd.

The operator's commands come from the page. This file performs the steps that the page describes in prose, and checks the results.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.etcd.programs import kubeadm, tools
from tests.etcd.programs.kubeadm import Machine
from tests.etcd.programs.runbook import Runbook
from tests.etcd.programs.testbed import Etcdctl, Program, Testbed, execute, expect, expect_failure, output
from tests.system.harness import require, wait_until

MACHINES = 5
ETCD_PORT = 2379
KVSTORE_PORT = 2479
# After an outage, a controller may wait for its informer's backoff, and then for a leader election.
TIMEOUT = 240

Object = dict[str, Any]


@dataclass
class Contents:
    """Everything in a store: each key with its value, revisions, write count and lease, and each lease's granted TTL."""

    revision: int
    keys: dict[str, Object]
    leases: dict[str, int]

    @staticmethod
    def read(store: Etcdctl) -> Contents:
        response = store.json("get", "--prefix", "")
        keys = {b64decode(entry["key"]).decode(): entry for entry in response["kvs"]}
        ids = store("lease", "list").splitlines()[1:]
        leases = {lease: store.json("lease", "timetolive", lease)["granted-ttl"] for lease in ids}
        require(any("lease" in entry for entry in keys.values()), "no key has a lease, although Kubernetes attaches events to leases")
        return Contents(response["header"]["revision"], keys, leases)

    def expect_copy_of(self, source: Contents) -> None:
        expect(self.keys.keys() ^ source.keys.keys(), set(), "the keys that only one store has")
        for key, entry in source.keys.items():
            expect(self.keys[key], entry, f"the key {key}")
        expect(self.leases, source.leases, "the leases")
        print(f"  {len(self.keys)} keys and {len(self.leases)} leases are identical", flush=True)

    def expect_successor_of(self, earlier: Contents) -> None:
        """Checks a store that is in use, where a key may differ only through a later write."""
        expect(earlier.keys.keys() - self.keys.keys(), set(), "the lost keys")
        for key, entry in earlier.keys.items():
            expect(self.keys[key]["create_revision"], entry["create_revision"], f"the create revision of {key}")
            if self.keys[key]["mod_revision"] <= earlier.revision:
                expect(self.keys[key], entry, f"the key {key}")
        expect(earlier.leases.items() - self.leases.items(), set(), "the lost leases")


class Kubernetes:
    """The control plane and its workload, as kubectl shows them."""

    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines
        self.replicas = 0

    def command(self, *arguments: str) -> list[str]:
        machine = self.machines[0]
        return machine.command("kubectl", f"--kubeconfig={machine.kubernetes / 'super-admin.conf'}", *arguments)

    def kubectl(self, *arguments: str) -> str:
        return output(self.command(*arguments))

    def count(self, *selection: str) -> int:
        return len(self.kubectl("get", "--output=name", "--ignore-not-found", *selection).split())

    def create(self, *items: Object) -> None:
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        output(self.command("create", "--validate=false", "--filename=-"), manifest)

    def sync_pods(self) -> None:
        for machine in self.machines:
            machine.sync_pods()

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def holds() -> object:
            self.sync_pods()
            return condition()

        wait_until(what, holds, TIMEOUT, interval=1)

    def wait_succeeds(self, what: str, command: list[str]) -> None:
        self.wait(what, lambda: execute(command).returncode == 0)

    def wait_ready(self) -> None:
        self.wait_succeeds("kube-apiserver is ready", self.command("get", "--raw=/readyz"))

    def populate(self) -> None:
        """Creates a Deployment, and a custom resource definition because its objects are stored as JSON instead of protobuf."""
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        definition = {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        self.create(manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.com", spec=definition))
        self.wait_succeeds("the custom resource is served", self.command("get", "widgets"))
        self.kubectl("create", "deployment", "web", "--image=unused", "--replicas=0")

    def write(self, stage: str) -> None:
        large = b64encode(bytes(range(256)) * 3_500).decode()
        self.create(
            manifest("v1", "Secret", stage, data={"large": large}),
            manifest("example.com/v1", "Widget", stage, spec={"größe": 1.5, "markup": "<&>"}),
            *(manifest("v1", "ConfigMap", f"{stage}-{number}", data={"text": stage * number}) for number in range(20)),
        )

    def check_controllers(self, stage: str) -> None:
        """Exercises the Deployment, ReplicaSet, service account, garbage collection and namespace controllers."""
        self.replicas += 2
        self.kubectl("scale", "deployment/web", f"--replicas={self.replicas}")
        self.wait("the Deployment scales up", lambda: self.count("pods") == self.replicas)

        pod = self.kubectl("get", "pods", "--output=name", "--sort-by=.metadata.creationTimestamp").split()[0]
        self.kubectl("delete", pod)
        self.wait("the oldest pod is replaced", lambda: self.count("pods") == self.replicas)

        namespace = f"--namespace={stage}"
        self.kubectl("create", "namespace", stage)
        self.kubectl("create", "deployment", "temporary", "--image=unused", namespace)
        self.wait("a new Deployment has its pod", lambda: self.count("pods", namespace) == 1)
        self.kubectl("delete", "deployment/temporary", namespace)
        self.wait("the garbage collector deletes the pod", lambda: self.count("pods,replicasets", namespace) == 0)
        self.kubectl("delete", "namespace", stage, "--wait=false")
        self.wait("the namespace is finalized", lambda: self.count("namespace", stage) == 0)

    def objects(self) -> dict[str, Object]:
        """Returns the objects of every stored resource, without the fields that change in an idle cluster."""
        resources = self.kubectl("api-resources", "--verbs=list,watch", "--output=name").split()
        items = json.loads(self.kubectl("get", ",".join(resources), "--all-namespaces", "--output=json"))["items"]

        objects = {}
        for item in items:
            metadata = item["metadata"]
            name = f"{item['apiVersion']} {item['kind']} {metadata.get('namespace', '')}/{metadata['name']}"
            if item.pop("status", None) is not None:
                del metadata["resourceVersion"]
            objects[name] = {"uid": metadata["uid"]} if item["kind"] in ("Lease", "Event") else item
        return objects

    def expect_objects(self, expected: dict[str, Object]) -> None:
        self.wait_ready()
        self.wait("the custom resource is discovered", lambda: "widgets" in execute(self.command("api-resources")).stdout)

        actual = self.objects()
        expect(expected.keys() - actual.keys(), set(), "the lost objects")
        for name, item in expected.items():
            expect(actual[name], item, name)
        print(f"  kube-apiserver serves all {len(expected)} objects", flush=True)


def manifest(version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def client(machine: Machine, port: int, certificate: str = "etcd/healthcheck-client") -> Etcdctl:
    files = [f"--cacert={machine.pki}/etcd/ca.crt", f"--cert={machine.pki / certificate}.crt", f"--key={machine.pki / certificate}.key"]
    return Etcdctl(f"--endpoints={machine.url(port)}", *files)


class Drill:
    def __init__(self, bed: Testbed) -> None:
        self.machines = kubeadm.install(bed, MACHINES)
        self.page = Runbook(tools.ROOT / "docs/etcd.md", "## Before you start", self.machines)
        self.kubernetes = Kubernetes(self.machines)
        self.nodes: dict[Machine, Program] = {}

    @property
    def etcd(self) -> Etcdctl:
        return client(self.page.current, ETCD_PORT)

    @property
    def kvstore(self) -> Etcdctl:
        return client(self.page.current, KVSTORE_PORT)

    def certificates(self) -> list[bytes]:
        return [file.read_bytes() for machine in self.machines for file in sorted(machine.pki.rglob("*.*"))]

    def check_stage(self, stage: str, store: Etcdctl) -> None:
        """Checks that Kubernetes works, and that it uses this store."""
        read_history = store.command("get", "any key", f"--rev={store.revision()}")
        self.kubernetes.write(stage)
        expect(store.count(f"/registry/secrets/default/{stage}"), 1, "the number of new secrets in the store")

        self.kubernetes.check_controllers(stage)
        self.kubernetes.wait("kube-apiserver compacts the store", lambda: "has been compacted" in execute(read_history).stderr)
        print(f"  {stage}: the controllers react", flush=True)

    def start_on_etcd(self) -> None:
        self.kubernetes.wait_ready()
        self.kubernetes.populate()
        self.check_stage("on-etcd", self.etcd)

    def start_nodes(self) -> None:
        self.page.run("/dev/urandom")
        self.page.distribute("cluster-secret")
        self.page.run("tls.crt")
        self.nodes = self.page.start("serve")
        self.wait_for_nodes()

        api_server = client(self.page.current, KVSTORE_PORT, "apiserver-etcd-client")
        unbound = client(self.page.current, KVSTORE_PORT, "etcd/peer")
        expect_failure(api_server.command("get", "any key"), "user name is empty")
        self.page.run("user set")
        api_server("get", "any key")
        expect_failure(unbound.command("get", "any key"), "user name is empty")
        expect_failure(api_server.command("snapshot", "save", str(self.page.current.root / "denied.db")), "permission denied")

    def wait_for_nodes(self) -> None:
        def is_ready(machine: Machine) -> bool:
            self.nodes[machine].require_running()
            return execute(self.page.shell(machine, "kvstore health")).returncode == 0

        self.kubernetes.wait("the kvstore nodes are ready", lambda: all(map(is_ready, self.nodes)))

    def migrate(self) -> None:
        self.page.run("--dry-run")
        [migration] = self.page.start("migrate").values()

        def has_caught_up() -> bool:
            migration.require_running()
            return "caught up" in migration.stderr.read_text()

        self.kubernetes.wait("the migration catches up", has_caught_up)
        self.check_stage("migrating", self.etcd)
        objects = self.stop_api_servers()
        self.page.run("touch")
        expect(migration.wait(), 0, "the migration's exit code")

        source = Contents.read(self.etcd)
        copy = Contents.read(self.kvstore)
        copy.expect_copy_of(source)
        expect(copy.revision, source.revision, "the revision after the migration")

        self.page.run("--etcd-servers")
        self.kubernetes.expect_objects(objects)
        require(all("etcd" not in machine.pods for machine in self.machines), "etcd still runs")
        self.check_stage("on-kvstore", self.kvstore)
        require("etcd_server_has_leader 1" in self.page.run("snapshot save"), "the metrics report no leader")

    def stop_api_servers(self) -> dict[str, Object]:
        """Returns the objects from just before the stop."""
        objects = self.kubernetes.objects()
        self.page.run("manifests/kube-apiserver.yaml")
        self.kubernetes.sync_pods()
        return objects

    def leader(self) -> Machine:
        [status] = self.kvstore.json("endpoint", "status")
        voters = {member["ID"]: member["name"] for member in self.kvstore.json("member", "list")["members"] if not member.get("isLearner")}
        machines = {machine.name: machine for machine in self.machines}
        expect(sorted(voters.values()), list(machines), "the voters")
        return machines[voters[status["Status"]["leader"]]]

    def lose_two_nodes(self) -> None:
        objects = self.kubernetes.objects()
        contents = Contents.read(self.kvstore)

        # kubectl prints the name of each acknowledged object, and the loop continues after a failed write.
        loop = 'until [ -e stop-writing ]; do "$@" "crash-$((++n))"; done; true'
        create = self.kubernetes.command("create", "configmap", "--output=name")
        writer = self.machines[0].start("writer", self.machines[0].command("bash", "-c", loop, "writer", *create))
        writer.wait_for_lines(5)

        leader = self.leader()
        victims = [leader, next(machine for machine in self.machines if machine is not leader)]
        for machine in victims:
            self.nodes.pop(machine).process.kill()
        self.page.current = next(iter(self.nodes))

        writer.wait_for_lines(len(writer.lines()) + 10)
        (self.machines[0].root / "stop-writing").touch()
        writer.wait()
        self.wait_for_nodes()
        require(self.leader() in self.nodes, "a killed node is still reported as the leader")

        expect(self.kubernetes.count(*writer.lines()), len(writer.lines()), "the number of objects acknowledged around the crash")
        Contents.read(self.kvstore).expect_successor_of(contents)
        self.kubernetes.expect_objects(objects)
        self.check_stage("two-nodes-down", self.kvstore)

        down = re.findall(r"^(\S+) +\S+ +down\b", self.page.run("node list"), re.MULTILINE)
        expect(set(down), {machine.name for machine in victims}, "the nodes that are listed as down")

    def return_to_etcd(self) -> None:
        objects = self.stop_api_servers()
        self.page.run("snapshot save")
        self.page.distribute("final.db")
        source = Contents.read(self.kvstore)
        for node in self.nodes.values():
            kubeadm.terminate(node)

        self.page.run("snapshot restore")
        for machine in self.machines:
            self.kubernetes.wait_succeeds("etcd is healthy", client(machine, ETCD_PORT).command("endpoint", "health"))
        copy = Contents.read(self.etcd)
        copy.expect_copy_of(source)
        require(copy.revision > source.revision, f"etcd's revision {copy.revision} is not above kvstore's {source.revision}")

        expect_failure(client(self.page.current, ETCD_PORT, "etcd/peer").command("get", "any key"), "permission denied")
        self.page.run("grant-role")
        self.page.run("--etcd-servers")
        self.kubernetes.expect_objects(objects)
        self.check_stage("back-on-etcd", self.etcd)


def run(bed: Testbed) -> None:
    drill = Drill(bed)
    certificates = drill.certificates()

    drill.start_on_etcd()
    drill.start_nodes()
    drill.migrate()
    drill.lose_two_nodes()
    drill.return_to_etcd()

    drill.page.finish()
    require(drill.certificates() == certificates, "the procedure has changed kubeadm's certificates")
