//! `kvstore etcd migrate`, with another node in etcd mode as the source.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use kvstore_net::proto::etcd::etcdserverpb::LeaseTimeToLiveRequest;
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::backup::{LEASE, assert_continues, contents, populate};
use super::support::{EtcdNode, delete, put};
use crate::harness::ports::free_port;
use crate::harness::{ChildGuard, WAIT_TIMEOUT, program};
use crate::support::cli::{Ended, kvstore};
use crate::support::node::{TestNode, get, text};

/// A running migration that waits for a cut-over file.
struct Migration {
    child: ChildGuard,
    directory: TempDir,
}

impl Migration {
    /// Starts a migration, and waits until it has caught up.
    async fn start(from: &str, target: &EtcdNode) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = |name: &str| File::create(directory.path().join(name)).expect("a file");

        let mut command = program();
        command.args(["etcd", "migrate", "--from", from, "--cut-over-file", "go", "-o", "json"]);
        command.env("KVSTORE_ENDPOINTS", target.node.grpc_url()).current_dir(directory.path());
        command.stdin(Stdio::null()).stdout(file("out")).stderr(file("err"));
        let mut migration = Self { child: ChildGuard::spawn(&mut command), directory };

        migration.wait(|it| it.read("err").contains("caught up")).await;
        assert_eq!(migration.child.exit_status(), None, "{}", migration.read("err"));
        migration
    }

    /// Confirms the cut-over, and returns the result.
    async fn cut_over(mut self) -> Result<Value, String> {
        fs::write(self.directory.path().join("go"), "").expect("a file");
        self.wait(|_| false).await;

        if self.child.exit_status().is_some_and(|status| status.success()) {
            Ok(serde_json::from_str(&self.read("out")).expect("JSON"))
        } else {
            Err(self.read("err"))
        }
    }

    /// Waits until `condition` holds or the command exits.
    async fn wait(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !condition(self) && self.child.exit_status().is_none() {
            assert!(Instant::now() < deadline, "{}", self.read("err"));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).expect("text")
    }
}

fn migrate(source: &EtcdNode, target: &TestNode, option: &str) -> Ended {
    kvstore(target, &["etcd", "migrate", "--from", &source.url(""), option], b"")
}

/// Creates, overwrites and deletes keys until `work` completes.
async fn under_writes<T>(source: &EtcdNode, work: impl Future<Output = T>) -> T {
    let is_done = std::cell::Cell::new(false);
    let work = async {
        let result = work.await;
        is_done.set(true);
        result
    };
    let writes = async {
        let mut kv = source.kv().await;
        for number in (0_u64..).take_while(|_| !is_done.get()) {
            kv.put(put(format!("load/{}", number % 37), number.to_string())).await.expect("a put");
            if number % 23 == 0 {
                kv.delete_range(delete("load/1", "load/2")).await.expect("a delete");
            }
        }
    };
    tokio::join!(work, writes).0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_under_writes_continues_at_the_final_revision() {
    let (source, target) = tokio::join!(EtcdNode::start(), EtcdNode::start());
    populate(&source).await;
    for number in 0..40 {
        source.kv().await.put(put(format!("paged/{number}"), "")).await.expect("a put");
    }

    // The first address is a member that is down.
    let from = format!("127.0.0.1:{},{}", free_port(), source.url(""));
    let migration = under_writes(&source, Migration::start(&from, &target)).await;
    target.node.client().await.get(get("lock")).await.expect_err("the target is closed");
    source.kv().await.delete_range(delete("paged/1", "paged/3")).await.expect("a delete");
    let (records, revision) = contents(&source).await;

    assert!(migration.read("err").contains("--client-crl-file"), "named before the cut-over");
    let mut summary = migration.cut_over().await.expect("a migration");
    summary.as_object_mut().and_then(|it| it.remove("protections")).expect("a list");

    assert_eq!(summary, json!({ "revision": revision, "keys": records.len(), "leases": 1 }));
    assert_eq!(contents(&source).await, (records.clone(), revision));

    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease = LeaseClient::new(target.channel().await).lease_time_to_live(request).await;
    let lease = lease.expect("a lease").into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (3_600, vec!["lock".into()]));
    assert!((3_000..=3_600).contains(&lease.ttl), "{}", lease.ttl);

    let document =
        target.node.client().await.get(get("app/rewritten")).await.expect("a get").into_inner();
    assert_eq!(text(document.content), r#"{"json": true}"#);
    assert_eq!(assert_continues(&target, &records).await, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_migration_can_be_repeated_or_aborted() {
    let (source, target) = tokio::join!(EtcdNode::start(), EtcdNode::start());
    populate(&source).await;
    let give_up = || kvstore(&target.node, &["etcd", "migrate", "--give-up"], b"");
    assert!(give_up().failed(1).contains("no migration is in progress"));

    // Dropping the migration kills the command.
    drop(Migration::start(&source.url(""), &target).await);
    give_up().done();
    assert_eq!(contents(&target).await.0, []);

    let migration = Migration::start(&source.url(""), &target).await;
    let error = under_writes(&source, migration.cut_over()).await.expect_err("a late write");
    assert!(error.contains("still connected") && error.contains("\"load/"), "{error}");
    target.node.client().await.get(get("lock")).await.expect_err("the target is closed");

    // The next attempt must discard these keys, although it never sees their deletion.
    source.kv().await.delete_range(delete("load/", "load0")).await.expect("a delete");
    let (records, revision) = contents(&source).await;
    let repeated = migrate(&source, &target.node, "--yes");
    assert_eq!(repeated.code, 0, "{}", repeated.err);
    assert_eq!(assert_continues(&target, &records).await, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_lists_all_oversized_keys_and_changes_nothing() {
    let limits = ["kvstore.limits.key-size=64", "kvstore.limits.value-size=2048"];
    let (source, target) = tokio::join!(EtcdNode::start(), EtcdNode::with(&limits));
    let mut kv = source.kv().await;
    kv.put(put([b'k'; 64], [0; 2_048])).await.expect("a put");

    let summary = migrate(&source, &target.node, "--dry-run");
    assert_eq!(summary.code, 0, "{}", summary.err);
    assert_eq!(summary.out, b"would migrate 1 key and 0 leases at revision 2\n");

    kv.put(put("large", [0; 2_049])).await.expect("a put");
    kv.put(put([0xff; 33], "")).await.expect("a put");
    let listed = migrate(&source, &target.node, "--dry-run");
    let expected = format!(
        "\"large\": the value has 2049 bytes, but kvstore.limits.value-size is 2048\n\
         \"{}\": the key has 66 bytes, but kvstore.limits.key-size is 64\n",
        r"\xff".repeat(33)
    );
    assert_eq!((listed.code, String::from_utf8_lossy(&listed.out)), (1, expected.into()));
    assert_eq!(contents(&target).await, (Vec::new(), 1));

    let error = migrate(&source, &target.node, "--yes").failed(1);
    assert!(error.contains("LIMIT_EXCEEDED: \"large\""), "{error}");

    // Oversized entries that are only in the history shorten the history.
    kv.put(put("large", "small")).await.expect("a put");
    kv.delete_range(delete("z", "\0")).await.expect("a delete");
    let migrated = migrate(&source, &target.node, "--yes");
    assert!(migrated.err.contains("the history up to revision 6"), "{}", migrated.err);
    assert_eq!(contents(&target).await, contents(&source).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsuitable_target_is_rejected_and_stays_open() {
    let (source, target, ordinary) =
        tokio::join!(EtcdNode::start(), EtcdNode::start(), TestNode::start());
    let rejection = |target: &TestNode| migrate(&source, target, "--yes").failed(1);
    assert!(rejection(&target.node).contains("nothing to migrate"));

    source.kv().await.put(put("a", "1")).await.expect("a put");
    assert!(rejection(&ordinary).contains("not in etcd mode"));
    assert!(migrate(&source, &target.node, "-ojson").failed(2).contains("no terminal"));

    target.kv().await.put(put("b", "1")).await.expect("a put");
    assert!(rejection(&target.node).contains("needs an empty cluster"));

    target.kv().await.delete_range(delete("b", "")).await.expect("a delete");
    assert!(rejection(&target.node).contains("has reached revision 3"));
    assert_eq!(contents(&target).await, (Vec::new(), 3));
}
