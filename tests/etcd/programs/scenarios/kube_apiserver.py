"""kube-apiserver and kubectl work through a leader crash, a restore and a migration.

ConfigMaps bypass the API server's watch cache here, so that their lists and watches reach the store. Secrets use the cache,
which depends on the store's watch and progress notifications. Each check covers both.
"""

import json
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from tests.etcd.programs.proxy import Proxy
from tests.etcd.programs.scenarios.migration import Migration, WriteLoad, dry_run
from tests.etcd.programs.testbed import Program, Testbed, execute, expect, expect_failure, output
from tests.system.deploy.control_plane import ControlPlane
from tests.system.harness import require, wait_until

KINDS = {"configmaps": "ConfigMap", "secrets": "Secret"}
NAMESPACE = "shop"
OBJECTS = 60
PAGE = 10
CONFLICT = "the object has been modified"

Object = dict[str, Any]


class Kubernetes:
    def __init__(self, bed: Testbed) -> None:
        self.bed = bed
        self.plane = ControlPlane(bed.home)
        bed.stack.callback(self.plane.stop)

    def start(self, etcd_servers: str) -> None:
        self.plane.start_api_server(etcd_servers, "--watch-cache-sizes=configmaps#0")

    def command(self, *arguments: str) -> list[str]:
        home = self.plane.directory
        files = [f"--kubeconfig={home / 'kubeconfig'}", f"--cache-dir={home / 'kubectl-cache'}"]
        return [str(self.plane.tools / "kubectl"), *files, f"--namespace={NAMESPACE}", *arguments]

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return output(self.command(*arguments), stdin)

    def populate(self) -> None:
        self.kubectl("create", "namespace", NAMESPACE)
        self.create(f"item-{number:03}" for number in range(OBJECTS))

    def create(self, names: Iterable[str]) -> None:
        items = [
            {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": {"payload": "QUJD" * 256}}
            for name in names
            for kind in KINDS.values()
        ]
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self.kubectl("create", "--validate=false", "--filename=-", stdin=manifest)

    def change(self, created: str, modified: str, deleted: str) -> list[tuple[str, str]]:
        """Changes three objects of each kind, and returns the events that a watch of one kind must receive."""
        self.create([created])
        self.kubectl("label", ",".join(KINDS), modified, "changed=yes")
        self.kubectl("delete", "--wait=false", ",".join(KINDS), deleted)
        return [("ADDED", created), ("MODIFIED", modified), ("DELETED", deleted)]

    def page(self, resource: str, parameters: dict[str, str | int] | None = None) -> Object:
        page: Object = json.loads(self.kubectl("get", f"--raw={path(resource, parameters or {})}"))
        return page

    def objects(self) -> dict[str, list[Object]]:
        return {resource: self.page(resource)["items"] for resource in KINDS}

    def wait_writable(self) -> None:
        """Waits until the API server has reconnected, because it does not retry writes that fail."""
        probe = self.command("annotate", "--overwrite", "namespace", NAMESPACE, "probe=written")
        wait_until("kube-apiserver writes again", lambda: execute(probe).returncode == 0 and self.plane.is_ready())

    def check_preconditions(self, resource: str, unchanged: Object) -> None:
        """Checks that an object's resource version permits one update, and no second one."""
        replace = self.command("replace", "--validate=false", "--filename=-")
        manifest = {**unchanged, "apiVersion": "v1", "kind": KINDS[resource]}
        output(replace, stdin=json.dumps({**manifest, "data": {"payload": "Rmlyc3Q="}}))
        expect_failure(replace, CONFLICT, stdin=json.dumps({**manifest, "data": {"payload": "U2Vjb25k"}}))


class Watch:
    """Watches like an informer: if the API server ends the stream, resumes after the last event."""

    def __init__(self, kubernetes: Kubernetes, resource: str, version: str) -> None:
        self.kubernetes = kubernetes
        self.resource = resource
        self.version = version
        self.streams: list[Program] = []
        self.connect(version)

    def connect(self, version: str) -> None:
        command = self.kubernetes.command("get", f"--raw={path(self.resource, {'watch': 1, 'resourceVersion': version})}")
        self.streams.append(self.kubernetes.bed.start(f"watch-{self.resource}-{len(self.streams)}", command))

    def events(self) -> list[Object]:
        has_ended = self.streams[-1].process.poll() is not None
        received = [json.loads(line) for stream in self.streams for line in stream.lines()]
        expired = [event for event in received if event["type"] == "ERROR" and event["object"]["code"] == 410]
        require(not expired, f"the watch of {self.resource} lost its history: {expired}")

        events = [event for event in received if event["type"] != "ERROR"]
        if has_ended:
            self.connect(events[-1]["object"]["metadata"]["resourceVersion"] if events else self.version)
        return events

    def expect(self, expected: list[tuple[str, str]]) -> None:
        wait_until(f"the watch of {self.resource} has {len(expected)} events", lambda: len(self.events()) >= len(expected))
        events = [(event["type"], event["object"]["metadata"]["name"]) for event in self.events()]
        expect(events, expected, f"the events of {self.resource}")


def path(resource: str, parameters: dict[str, str | int]) -> str:
    return f"/api/v1/namespaces/{NAMESPACE}/{resource}?{urlencode(parameters)}"


def leader_crash(bed: Testbed) -> None:
    cluster = bed.cluster(3)
    kubernetes = Kubernetes(bed)
    kubernetes.start(cluster.urls())
    kubernetes.populate()

    snapshot = kubernetes.objects()
    pages = {resource: kubernetes.page(resource, {"limit": PAGE}) for resource in KINDS}
    watches = [Watch(kubernetes, resource, page["metadata"]["resourceVersion"]) for resource, page in pages.items()]
    events = kubernetes.change(created="item-030-a", modified="item-031", deleted="item-032")
    for watch in watches:
        watch.expect(events)

    cluster.crash_leader()
    kubernetes.wait_writable()
    events += kubernetes.change(created="item-050-a", modified="item-051", deleted="item-052")
    for watch in watches:
        watch.expect(events)

    # The remaining pages must show the state at the first page, without any of the changes.
    for resource, page in pages.items():
        items = list(page["items"])
        for remaining in range(OBJECTS - PAGE, 0, -PAGE):
            expect(page["metadata"]["remainingItemCount"], remaining, f"the number of remaining {resource}")
            page = kubernetes.page(resource, {"limit": PAGE, "continue": page["metadata"]["continue"]})
            items += page["items"]
        require("continue" not in page["metadata"], f"the list of {resource} has too many pages")
        expect(items, snapshot[resource], f"the paged list of {resource}")

    for resource, items in snapshot.items():
        kubernetes.check_preconditions(resource, items[0])


def restore(bed: Testbed) -> None:
    """The API server keeps running, and must drop the cached objects that the backup does not have."""
    lost = bed.cluster(3, "lost")
    proxy = Proxy(bed, lost.members[0])
    kubernetes = Kubernetes(bed)
    kubernetes.start(proxy.url)
    kubernetes.populate()

    backups = str(bed.home / "backups")
    saved = kubernetes.objects()
    output(lost.kvstore("backup", "create", backups))
    kubernetes.change(created="after-backup", modified="item-001", deleted="item-002")
    last_version = int(kubernetes.page("secrets")["metadata"]["resourceVersion"])
    lost.kill()

    restored = bed.cluster(3, "restored")
    output(restored.kvstore("backup", "restore", backups))
    restored.wait_healthy()
    proxy.switch(restored.members[0])
    kubernetes.wait_writable()

    # Resource version 0 reads the cache, whatever its age.
    cached = kubernetes.command("get", f"--raw={path('secrets', {'resourceVersion': 0})}")

    def has_reloaded() -> bool:
        result = execute(cached)
        return result.returncode == 0 and int(json.loads(result.stdout)["metadata"]["resourceVersion"]) > last_version

    wait_until("kube-apiserver reloads its cache", has_reloaded)
    expect(json.loads(output(cached))["items"], saved["secrets"], "the cached secrets")
    expect(kubernetes.objects(), saved, "the restored objects")
    check_continues(kubernetes, saved)


def migration(bed: Testbed) -> None:
    """Migrates from etcd 3.4, whereas the `migration` scenario uses the current release."""
    kubernetes = Kubernetes(bed)
    source = bed.etcd_cluster(1, "source", binary=kubernetes.plane.tools / "etcd")
    target = bed.cluster(3)
    kubernetes.start(source.urls())
    kubernetes.populate()
    dry_run(source, target)

    with WriteLoad(source):
        migrate = Migration(bed, source, target)
        migrate.wait_caught_up()
        kubernetes.change(created="during-migration", modified="item-001", deleted="item-002")

    objects = kubernetes.objects()
    kubernetes.plane.stop()
    migrate.finish()
    source.kill()

    kubernetes.start(target.urls())
    expect(kubernetes.objects(), objects, "the migrated objects and their resource versions")
    check_continues(kubernetes, objects)


def check_continues(kubernetes: Kubernetes, objects: dict[str, list[Object]]) -> None:
    """Checks that watches work, and that the objects' resource versions from the old cluster are still valid."""
    watches = [Watch(kubernetes, resource, kubernetes.page(resource)["metadata"]["resourceVersion"]) for resource in KINDS]
    events = kubernetes.change(created="new", modified="item-010", deleted="item-011")
    for watch in watches:
        watch.expect(events)

    for resource, items in objects.items():
        kubernetes.check_preconditions(resource, items[-1])
