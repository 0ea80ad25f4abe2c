"""`kvstore etcd migrate` with snapshot files, long histories and users, from the current etcd and from etcd 3.4."""

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.etcd.programs import tools
from tests.etcd.programs.proxy import Proxy
from tests.etcd.programs.scenarios import migration
from tests.etcd.programs.scenarios.migration import Migration, dump, encode, events, populate
from tests.etcd.programs.testbed import Cluster, Etcdctl, Testbed, expect, expect_failure, http_request, output
from tests.system.harness import free_port, require, wait_until

COMPACTED = "required revision has been compacted"
DENIED = "permission denied"
REJECTED = "authentication failed"


def run(bed: Testbed, etcd: Path | None = None) -> None:
    snapshot_files(bed, etcd)
    differing_value(bed, etcd)
    users(bed, etcd)


def old_release(bed: Testbed) -> None:
    directory = subprocess.check_output([str(tools.ROOT / ".ci/kubernetes-tools")], text=True)
    etcd = Path(directory.strip()) / "etcd"
    migration.run(bed, etcd)
    run(bed, etcd)


def call(cluster: Cluster, path: str, **body: object) -> int:
    """Sends a request to the JSON gateway, and returns the revision."""
    status, text = http_request(cluster.members[0].etcd_port, f"/v3/{path}", body)
    require(status == 200, f"{path} failed: {text!r}")
    return int(json.loads(text)["header"]["revision"])


def subjects(summary: Any) -> list[str]:
    return sorted(omission["subject"] for omission in summary.get("omitted", []))


def snapshot_files(bed: Testbed, etcd: Path | None) -> None:
    source = bed.etcd_cluster(1, "saved", binary=etcd)
    etcdctl = source.etcdctl()
    populate(source)
    compacted = call(source, "kv/deleterange", key=encode(b"empty"))
    etcdctl("compact", str(compacted))
    lease = etcdctl.grant(600)
    etcdctl("put", f"--lease={lease}", "counter", "leased")
    etcdctl("del", "json")

    file = bed.home / "snapshot.db"
    etcdctl("snapshot", "save", str(file))
    revision, keys = dump(etcdctl)

    target = bed.cluster(1, "final")
    intact = file.read_bytes()
    damaged = bed.home / "damaged.db"
    for content in [b"", intact[: len(intact) // 2], intact.replace(b"leased", b"Leased")]:
        damaged.write_bytes(content)
        expect_failure(target.kvstore("etcd", "migrate", f"--from-snapshot={damaged}"), f"cannot read {damaged}")
    output(target.kvstore("etcd", "migrate", f"--from-snapshot={file}", "--dry-run"))
    expect(dump(target.etcdctl()), (1, {}), "the target after corrupt files and a dry run")

    output(target.kvstore("etcd", "migrate", f"--from-snapshot={file}", "--final"))
    expect(dump(target.etcdctl()), (revision, keys), "the contents of a final snapshot")
    expect(events(target, compacted + 1), events(source, compacted + 1), "the history")
    expect_failure(target.etcdctl().command("watch", f"--rev={compacted}", "empty"), COMPACTED)
    target.etcdctl()("lease", "revoke", lease)
    expect(target.etcdctl().count("counter"), 0, "the keys of a revoked lease")

    # A client that has seen this write must reload its cache.
    later = call(source, "kv/put", key=encode(b"lost"))
    target = bed.cluster(1, "outdated")
    output(target.kvstore("etcd", "migrate", f"--from-snapshot={file}"))
    raised, migrated = dump(target.etcdctl())
    expect(migrated, keys, "the contents of an outdated snapshot")
    require(10**9 < raised < 10**14, f"the revision jumped to {raised}")
    expect_failure(target.etcdctl().command("watch", f"--rev={later + 1}", "lost"), COMPACTED)


def differing_value(bed: Testbed, etcd: Path | None) -> None:
    """The source fails over to a member with the same revisions, but other values."""
    # The cluster id derives from the peer URL, which a single member never dials.
    peer = f"http://127.0.0.1:{free_port()}"
    same_cluster = ["--name=twin", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=twin={peer}"]
    twins = [bed.etcd_cluster(1, name, same_cluster, etcd) for name in ["left", "right"]]
    for twin in twins:
        for key in [b"kept", b"overwritten"]:
            call(twin, "kv/put", key=encode(key), value=encode(twin.members[0].name.encode()))

    proxy = Proxy(bed, twins[0].members[0])
    target = bed.cluster(1, "verified")
    cut_over = bed.home / "twin-cut-over"
    program = bed.start("migrate-twin", target.kvstore("etcd", "migrate", f"--from={proxy.url}", f"--cut-over-file={cut_over}"))
    wait_until("the migration catches up", lambda: "caught up" in program.stderr.read_text())

    proxy.switch(twins[1].members[0])
    call(twins[1], "kv/put", key=encode(b"overwritten"))
    cut_over.touch()
    expect(program.wait(), 1, "the migration's exit code")
    require("checksums of the keys and values do not match" in program.stderr.read_text(), "the difference is not reported")
    output(target.kvstore("etcd", "migrate", "--give-up"))


def long_history(bed: Testbed) -> None:
    """The history starts after each kind of revision that cannot be replayed, and is trimmed to its limit."""
    source = bed.etcd_cluster(1, "long", ["--unsafe-no-fsync"])

    def fill(prefix: bytes, keys: int, value: bytes) -> None:
        for start in range(0, keys, 100):
            puts = [{"key": encode(b"%s%06d" % (prefix, start + number)), "value": encode(value)} for number in range(100)]
            call(source, "kv/txn", success=[{"request_put": put} for put in puts])

    for name, keys, value in [("large", 7_000, b"x" * 4_096), ("many", 60_000, b"")]:
        fill(b"deleted/", keys, value)
        target = bed.cluster(1, name)
        running = Migration(bed, source, target, f"migrate-{name}")
        running.wait_caught_up()

        deleted = call(source, "kv/deleterange", key=encode(b"deleted/"), range_end=encode(b"deleted0"))
        fill(b"kept/", 300, b"value")
        running.finish()
        expect(subjects(json.loads(running.program.stdout.read_text())), [f"the history up to revision {deleted}"], "the omissions")
        expect(events(target, deleted + 1), events(source, deleted + 1), "the history after the deletion")
        expect_failure(target.etcdctl().command("watch", f"--rev={deleted}", "deleted/000000"), COMPACTED)
        source.etcdctl()("compact", "--physical", str(deleted + 1))

    for _ in range(30):
        fill(b"kept/", 100, b"x" * 4_096)
    target = bed.cluster(1, "trimmed", ["kvstore.watch.history-size=4194304"])
    for action in ["--dry-run", "--yes"]:
        summary = output(migration.migrate_command(source, target, action, "--output=json"))
        require("history-size" in summary, f"{action} does not report the trimmed history: {summary}")
    recent = source.etcdctl().revision() - 2
    expect(events(target, recent), events(source, recent), "the newest history")


class SecuredNode:
    def __init__(self, bed: Testbed, name: str) -> None:
        self.security = bed.home / f"{name}-security"
        output([tools.kvstore(), "cert", "create", f"{name}0=127.0.0.1", f"--out={self.security}"])
        [self.node] = bed.cluster(1, name, [f"kvstore.security.dir={self.security / f'{name}0'}"]).members

    def command(self, *arguments: str) -> list[str]:
        return [tools.kvstore(), *arguments, f"--endpoint=https://127.0.0.1:{self.node.peer_port}", f"--security={self.security / 'admin'}"]

    def json(self, *arguments: str) -> Any:
        return json.loads(output(self.command(*arguments, "--output=json")))

    def login(self, user: str, password: str = "secret") -> Etcdctl:
        authority = self.security / "admin/ca.crt"
        return Etcdctl(f"--endpoints=https://{self.node.address}", f"--cacert={authority}", f"--user={user}:{password}")


def create_users(source: Cluster) -> None:
    roles = {
        "root": [],
        "all": [("READ", "\0", "\0")],
        "app": [("READWRITE", "/zürich/", "/zürich0"), ("WRITE", "inbox/", "inbox0"), ("READ", "one", ""), ("READ", "a", "cc")],
        "reader": [("READ", "x1", "x3")],
        "taken": [("READ", "t/", "t0")],
        "in valid": [("READ", "v/", "v0")],
    }
    for role, permissions in roles.items():
        call(source, "auth/role/add", name=role)
        for kind, key, end in permissions:
            permission = {"permType": kind, "key": encode(key.encode()), "range_end": encode(end.encode())}
            call(source, "auth/role/grant", name=role, perm=permission)

    accounts = {"ada": ["app", "reader", "taken", "in valid"], "copier": ["all"], "leaver": ["all"], "service": ["app"]}
    accounts |= {user: ["root"] for user in ["root", "admin", "anonymous", "operator", "jürgen", "existing"]}
    for user, granted in accounts.items():
        has_password = user != "service"
        call(source, "auth/user/add", name=user, password="secret" if has_password else "", options={"no_password": not has_password})
        for role in granted:
            call(source, "auth/user/grant", user=user, role=role)


def users(bed: Testbed, etcd: Path | None) -> None:
    source = bed.etcd_cluster(1, "guarded", ["--bcrypt-cost=4"], etcd)
    for _ in range(5):
        call(source, "kv/put", key=encode(b"private"), value=encode(b"value"))
    create_users(source)
    dormant_users(bed, source)

    source.etcdctl()("auth", "enable")
    root = Etcdctl(f"--endpoints={source.urls()}", "--user=root:secret")
    password = bed.home / "password"
    password.write_text("secret")
    live = ["etcd", "migrate", f"--from={source.urls()}", f"--from-password-file={password}"]

    unsecured = bed.cluster(1, "unsecured")
    file = bed.home / "guarded.db"
    root("snapshot", "save", str(file))
    expect_failure(unsecured.kvstore("etcd", "migrate", f"--from-snapshot={file}"), "etcd requires authentication")
    for user in ["root", "copier"]:
        expect_failure(unsecured.kvstore(*live, f"--from-user={user}", "--yes"), "etcd requires authentication")
    summary = json.loads(output(unsecured.kvstore(*live, "--from-user=copier", "--yes", "--skip-users", "--output=json")))
    expect(subjects(summary), ["users and roles"], "the omissions without the role root")
    expect(len(events(unsecured, 2)), 5, "the history without a snapshot")

    target = SecuredNode(bed, "secured")
    output(target.command("role", "set", "taken", "--read-all"))
    output(target.command("user", "set", "existing", "--role=taken"))
    planned = target.json(*live, "--from-user=root", "--dry-run")
    omitted = [
        'the certificate login of user "service"',
        *(f'the name of role "{role}"' for role in ["in valid", "reader", "taken"]),
        'the permission of role "app" to read the key "one"',
        'the permission of role "app" to read the keys from "a" to "cc"',
        *(f'user "{user}"' for user in ["admin", "anonymous", "existing", "jürgen", "operator"]),
    ]
    expect(subjects(planned), omitted, "the omissions of the dry run")

    # The first attempt is interrupted after it has created the users.
    cut_over = bed.home / "users-cut-over"
    command = target.command(*live, "--from-user=root", f"--cut-over-file={cut_over}", "--output=json")
    first = bed.start("first-attempt", command)
    wait_until("the first attempt catches up", lambda: "caught up" in first.stderr.read_text())
    first.process.kill()
    second = bed.start("second-attempt", command)
    wait_until("the second attempt catches up", lambda: "caught up" in second.stderr.read_text())

    root("user", "delete", "leaver")
    root("user", "passwd", "--interactive=false", "ada", stdin="changed\n")
    root("role", "revoke-permission", "--prefix", "in valid", "v/")
    cut_over.touch()
    expect(second.wait(), 0, "the migration's exit code")
    expect(subjects(json.loads(second.stdout.read_text())), omitted, "the omissions of the migration")
    check_permissions(target)


def check_permissions(target: SecuredNode) -> None:
    expect(target.login("root").value("private"), "value", "the value that root reads")
    require("migrating" not in output(target.command("role", "list")), "the marker role remains")

    ada = target.login("ada", "changed")
    expect(ada("txn", stdin="\nput /zürich/a 1\nget /zürich/a\nput inbox/a 1\nget x2z\nget t/a\n\n\n").split()[0], "SUCCESS", "the outcome")
    for key in ["private", "inbox/a", "one-more", "cd", "x3", "v/a"]:
        expect_failure(ada.command("get", key), DENIED)
    expect_failure(ada.command("put", "x1", ""), DENIED)

    for user in ["ada", "leaver", "admin", "existing"]:
        expect_failure(target.login(user).command("get", "t/a"), REJECTED)


def dormant_users(bed: Testbed, source: Cluster) -> None:
    """Users of an etcd without authentication arrive disabled."""
    file = bed.home / "dormant.db"
    source.etcdctl()("snapshot", "save", str(file))
    target = SecuredNode(bed, "dormant")
    target.json("etcd", "migrate", f"--from-snapshot={file}", "--bind-common-names")
    require("CN:service" in output(target.command("user", "list", "--output=json")), "the common name is not bound")

    expect_failure(target.login("copier").command("get", "private"), REJECTED)
    output(target.command("user", "set", "copier", "--enable"))
    expect(target.login("copier").value("private"), "value", "the value that an enabled user reads")
