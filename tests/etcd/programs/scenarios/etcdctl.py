"""etcdctl's everyday commands against three nodes."""

import json
from base64 import b64decode

from tests.etcd.programs.testbed import Cluster, Etcdctl, Testbed, expect, expect_failure
from tests.system.harness import require, wait_until


def run(bed: Testbed) -> None:
    cluster = bed.cluster(3)
    etcdctl = cluster.etcdctl()

    keys(etcdctl)
    transactions(etcdctl)
    watches(bed, etcdctl)
    leases(bed, etcdctl)
    locks(bed, etcdctl)
    elections(bed, etcdctl)
    compaction(etcdctl)
    maintenance(cluster)
    if bed.system == "kvstore":
        unsupported_calls(cluster)


def keys(etcdctl: Etcdctl) -> None:
    expect(etcdctl.revision(), 1, "the revision of an empty store")
    expect(etcdctl("put", "fruit/apple", "green"), "OK", "put")
    expect(etcdctl("put", "--prev-kv", "fruit/apple", "red").split(), ["OK", "fruit/apple", "green"], "put --prev-kv")
    etcdctl("put", "fruit/äpfel", '{"count": 2}')
    etcdctl("put", "fruit/pear", "")

    [apple] = etcdctl.json("get", "fruit/apple")["kvs"]
    expect((apple["create_revision"], apple["mod_revision"], apple["version"]), (2, 3, 2), "the revisions of a key")
    expect(etcdctl("get", "--rev=2", "fruit/apple").split(), ["fruit/apple", "green"], "a historical read")
    expect(etcdctl.value("fruit/äpfel"), '{"count": 2}', "a JSON value under a UTF-8 key")

    listed = etcdctl("get", "--prefix", "--keys-only", "--order=DESCEND", "--limit=2", "fruit/")
    expect(listed.split(), ["fruit/äpfel", "fruit/pear"], "the last two keys")
    expect(etcdctl("del", "--prefix", "fruit/"), "3", "the number of deleted keys")
    expect(etcdctl("get", "--prefix", "fruit/"), "", "the keys after the delete")


def transactions(etcdctl: Etcdctl) -> None:
    create_once = 'create("owner") = "0"\n\nput owner ada\nget owner\n\nget owner\n\n'
    expect(etcdctl("txn", stdin=create_once).split(), ["SUCCESS", "OK", "owner", "ada"], "the first transaction")
    expect(etcdctl("txn", stdin=create_once).split(), ["FAILURE", "owner", "ada"], "the second transaction")

    duplicate = "\nput owner bob\nput owner eve\n\n\n"
    expect_failure(etcdctl.command("txn"), "etcdserver: duplicate key given in txn request", stdin=duplicate)
    expect(etcdctl.value("owner"), "ada", "the value after a rejected transaction")


def watches(bed: Testbed, etcdctl: Etcdctl) -> None:
    start = etcdctl.json("put", "jobs/1", "queued")["header"]["revision"]
    watch = bed.start("watch", etcdctl.command("watch", "--prefix", "--prev-kv", f"--rev={start}", "jobs/"))
    expect(watch.wait_for_lines(3), ["PUT", "jobs/1", "queued"], "the past event")

    etcdctl("put", "jobs-other", "ignored")
    etcdctl("put", "jobs/1", "done")
    etcdctl("del", "jobs/1")
    update = ["PUT", "jobs/1", "queued", "jobs/1", "done"]
    delete = ["DELETE", "jobs/1", "done", "jobs/1", ""]
    expect(watch.wait_for_lines(13)[3:], update + delete, "the live events")
    watch.interrupt()


def leases(bed: Testbed, etcdctl: Etcdctl) -> None:
    lease = etcdctl.grant(600)
    etcdctl("put", f"--lease={lease}", "session", "open")
    expect(etcdctl("lease", "keep-alive", "--once", lease), f"lease {lease} keepalived with TTL(600)", "a renewal")
    expect(etcdctl("lease", "list").split(), ["found", "1", "leases", lease], "the leases")

    details = etcdctl.json("lease", "timetolive", "--keys", lease)
    expect((details["granted-ttl"], [b64decode(key) for key in details["keys"]]), (600, [b"session"]), "the lease")

    etcdctl("lease", "revoke", lease)
    expect(etcdctl("get", "session"), "", "the key of a revoked lease")
    expect_failure(etcdctl.command("put", f"--lease={lease}", "session", "open"), "etcdserver: requested lease not found")

    short_lease = etcdctl.grant(4)
    renewals = bed.start("keep-alive", etcdctl.command("lease", "keep-alive", short_lease))
    etcdctl("put", f"--lease={short_lease}", "heartbeat", "alive")
    renewals.wait_for_lines(2)
    renewals.interrupt()
    wait_until("the lease expires", lambda: etcdctl("get", "heartbeat") == "")


def locks(bed: Testbed, etcdctl: Etcdctl) -> None:
    holder = bed.start("lock-holder", etcdctl.command("lock", "--ttl=60", "mutex"))
    key = holder.wait_for_lines(1)[0]
    require(key.startswith("mutex/"), f"unexpected lock key {key}")

    waiter = bed.start("lock-waiter", etcdctl.command("lock", "--ttl=60", "mutex", "echo", "acquired"))
    wait_until("the second client waits for the lock", lambda: etcdctl.count("mutex/") == 2)
    expect(waiter.lines(), [], "the waiter's output while the lock is held")

    holder.interrupt()
    expect((waiter.wait(), waiter.lines()), (0, ["acquired"]), "the waiter's exit code and output")
    expect(etcdctl.count("mutex/"), 0, "the number of lock keys after the release")


def elections(bed: Testbed, etcdctl: Etcdctl) -> None:
    first = bed.start("first-candidate", etcdctl.command("elect", "president", "ada"))
    expect(first.wait_for_lines(2)[1], "ada", "the first leader")

    observer = bed.start("observer", etcdctl.command("elect", "--listen", "president"))
    second = bed.start("second-candidate", etcdctl.command("elect", "president", "bob"))
    observer.wait_for_lines(2)
    wait_until("the second candidate campaigns", lambda: etcdctl.count("president/") == 2)
    expect(second.lines(), [], "the second candidate's output before the leader resigns")

    first.interrupt()
    expect(second.wait_for_lines(2)[1], "bob", "the second leader")
    expect(observer.wait_for_lines(4)[1::2], ["ada", "bob"], "the observed leaders")
    observer.interrupt()
    second.interrupt()


def compaction(etcdctl: Etcdctl) -> None:
    revision = etcdctl.json("put", "setting", "old")["header"]["revision"]
    etcdctl("put", "setting", "new")
    expect(etcdctl("compaction", str(revision)), f"compacted revision {revision}", "compaction")
    expect(etcdctl("get", f"--rev={revision}", "setting").split(), ["setting", "old"], "a read at the compacted revision")

    compacted = "etcdserver: mvcc: required revision has been compacted"
    expect_failure(etcdctl.command("get", f"--rev={revision - 1}", "setting"), compacted)
    expect_failure(etcdctl.command("compaction", str(revision)), compacted)
    expect_failure(etcdctl.command("get", f"--rev={revision + 100}", "setting"), "required revision is a future revision")


def maintenance(cluster: Cluster) -> None:
    etcdctl = cluster.etcdctl()
    members = etcdctl.json("member", "list")["members"]
    listed = {member["name"]: member.get("clientURLs") for member in members}
    expect(listed, {member.name: [member.url] for member in cluster.members}, "the members")

    # --cluster replaces the one endpoint with the URLs from the member list.
    discovering = Etcdctl(f"--endpoints={cluster.members[0].url}")
    statuses = [endpoint["Status"] for endpoint in discovering.json("endpoint", "status", "--cluster")]
    ids = {status["header"]["member_id"] for status in statuses}
    expect(ids, {member["ID"] for member in members}, "the member ids in the statuses")
    require(all(status["leader"] in ids for status in statuses), f"a status names no leader: {json.dumps(statuses)}")
    require(all(status["version"].startswith("3.7.") for status in statuses), f"unexpected version: {json.dumps(statuses)}")
    expect(etcdctl("endpoint", "status", "--write-out=table").count("http://127.0.0.1"), 3, "the rows of the status table")

    expect([endpoint["health"] for endpoint in etcdctl.json("endpoint", "health")], [True] * 3, "the endpoints' health")
    expect(etcdctl("alarm", "list"), "", "the alarms")
    expect(etcdctl("defrag").count("Finished defragmenting"), 3, "the number of defragmented members")


def unsupported_calls(cluster: Cluster) -> None:
    etcdctl = Etcdctl(f"--endpoints={cluster.members[0].url}")
    expect_failure(etcdctl.command("member", "remove", "1"), "kvstore node remove")
    expect_failure(etcdctl.command("user", "add", "ada:secret"), "kvstore user")
    expect_failure(etcdctl.command("role", "add", "orders"), "kvstore role")
