//! Scenarios in which small commands rewrite more documents than the disks have space for.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::command::etcd::{EtcdCommand, EtcdOperation, EtcdTxn, KeySpan};
use kvstore_core::command::{
    Change, Command, LeaseUser, Operation, Outcome, Prepare, TtlSeconds, Txn, TxnId, TxnOutcome,
    TxnStep, Update,
};
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_json::Patch;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_storage::util::time::Timestamp;
use tokio::time::sleep;

use super::scenarios::{GROUP, PATIENCE, shape, wait};

const DOCUMENTS: usize = 24;
const DOCUMENT_BYTES: usize = 50_000;

/// Enough for a few documents, but not for all of them.
const SPACE_BYTES: u64 = 800_000;

fn key(number: usize) -> Key {
    access::key(&format!("document-{number}"))
}

async fn propose(cluster: &Cluster, change: Change) -> Result<Outcome> {
    // In a cluster, the last node forwards its commands.
    cluster.propose(cluster.shape.founders - 1, data_group(cluster), change, None, PATIENCE).await
}

fn data_group(cluster: &Cluster) -> GroupId {
    if cluster.shape.etcd { GroupId(cluster.shape.groups) } else { GROUP }
}

async fn with_documents(founders: usize) -> Arc<Cluster> {
    filled(Shape { founders, ..shape() }).await
}

async fn filled(shape: Shape) -> Arc<Cluster> {
    let ttl = TtlSeconds::new(3_600).filter(|_| !shape.etcd);
    let cluster = Cluster::new(Shape { segment_bytes: 64 << 10, ..shape }, 1);
    cluster.disk_free_min.store(SPACE_BYTES * 5 / 4, Ordering::SeqCst);
    cluster.start_all().await.expect("empty disks that work");
    wait("the first node leads", || cluster.leader(data_group(&cluster)) == Some(0)).await;

    for key in (0..DOCUMENTS).map(key) {
        let value = Value::Json(format!(r#"{{"a":"{}"}}"#, "x".repeat(DOCUMENT_BYTES)).into());
        let put = Change::Put { key, value, ttl, if_version: None };
        propose(&cluster, put).await.expect("stored");
    }
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Applies an empty patch to each of the first `count` documents.
fn patches(count: usize) -> Change {
    let patch = Arc::new(Patch::json_patch("[]").expect("a patch"));
    let update = Box::new(Update::Patch { patch, create: false, bytes_max: 1 << 20 });
    let operation = |key| Operation::Update { key, if_version: None, update: update.clone() };
    let operations = (0..count).map(key).map(operation).collect();
    Change::Txn(Box::new(Txn { operations, ..Txn::default() }))
}

/// Prepares the deletion of the first `count` documents.
fn prepare_deletes(count: usize) -> Change {
    let operations = (0..count).map(key).map(|key| Operation::Delete { key }).collect();
    let part = Txn { operations, ..Txn::default() };
    let prepare =
        Prepare { id: TxnId(1), age: 1, home: ShardId(1), not_after: Timestamp::NEVER, part };
    Change::txn_step(TxnStep::Prepare(prepare))
}

/// Leaves [`SPACE_BYTES`] on each disk, which is less than the reserve.
fn fill_disks(cluster: &Cluster) {
    for fs in cluster.present().into_iter().map(|node| cluster.fs(node)) {
        fs.set_capacity(fs.used() + SPACE_BYTES);
    }
}

#[test]
fn only_the_patches_that_do_not_fit_are_rejected() {
    for founders in [1, 3] {
        simulate(1, async || {
            let cluster = with_documents(founders).await;
            cluster.set_spare_space(SPACE_BYTES);

            let (first, small, second, put) = tokio::join!(
                propose(&cluster, patches(DOCUMENTS)),
                propose(&cluster, patches(1)),
                propose(&cluster, patches(DOCUMENTS)),
                propose(&cluster, access::put("k", 1, 0, None)),
            );
            for large in [first, second] {
                assert_eq!(large.expect_err("rejected").reason(), Reason::DiskFull);
            }
            let Ok(Outcome::Txn(small)) = small else { panic!("{small:?}") };
            assert!(matches!(*small, TxnOutcome::Done { .. }), "{small:?}");
            assert!(matches!(put, Ok(Outcome::Put { .. })), "{put:?}");

            cluster.set_spare_space(10 * SPACE_BYTES);
            propose(&cluster, patches(DOCUMENTS)).await.expect("fits now");
            cluster.end().await;
        });
    }
}

#[test]
fn cross_shard_delete_is_rejected_if_its_rewrites_do_not_fit() {
    for founders in [1, 3] {
        simulate(1, async || {
            let cluster = with_documents(founders).await;
            fill_disks(&cluster);

            let error = propose(&cluster, prepare_deletes(DOCUMENTS)).await.expect_err("rejected");
            assert_eq!(error.reason(), Reason::DiskFull);
            assert!(error.message().contains("one at a time"), "{error}");

            propose(&cluster, prepare_deletes(1)).await.expect("a small delete is accepted");
            cluster.end().await;
        });
    }
}

#[test]
fn delete_in_etcd_mode_is_rejected_if_its_previous_values_do_not_fit() {
    let delete = |span| {
        let txn = EtcdTxn::of(EtcdOperation::Delete { span, returns_previous: false });
        Command::from(EtcdCommand::Txn { txn, user: LeaseUser::Any }).change
    };

    simulate(1, async || {
        let cluster = filled(Shape { founders: 1, etcd: true, whole: true, ..shape() }).await;
        fill_disks(&cluster);

        let native = Change::DeleteMany { keys: (0..DOCUMENTS).map(key).collect(), upto: None };
        for large in [delete(KeySpan::from_etcd(&[0], &[0])), native] {
            let error = propose(&cluster, large).await.expect_err("rejected");
            assert_eq!(error.reason(), Reason::DiskFull);
        }

        let small = propose(&cluster, delete(KeySpan::One(key(0)))).await.expect("accepted");
        let Outcome::Etcd(small) = small else { panic!("not an outcome of etcd mode: {small:?}") };
        let revision = small.revision;
        assert_eq!(revision, 2 + DOCUMENTS as u64);
        cluster.end().await;
    });
}

#[test]
fn standalone_node_accepts_metadata_changes_on_a_full_disk() {
    simulate(1, async || {
        let cluster = with_documents(1).await;
        fill_disks(&cluster);

        let node = cluster.running(0).expect("up").node;
        let changed = node.meta().change(|state| {
            state.settings.moves_max += 1;
            Ok(())
        });
        changed.await.expect("the meta group uses the reserve");
        cluster.end().await;
    });
}

/// Release 0.3.0 committed such entries.
#[test]
fn node_starts_with_an_entry_that_does_not_fit_and_deletes_free_the_disk() {
    let scenario = async |founders| {
        let cluster = with_documents(founders).await;
        let flushes = |node| {
            cluster.running(node).expect("up").replica(GROUP).state().engine().flush().is_ok()
        };
        fill_disks(&cluster);
        propose(&cluster, prepare_deletes(DOCUMENTS)).await.expect("committed and applied");

        for node in 0..founders {
            cluster.crash(node, true);
            cluster.start(node).await.expect("the node starts");
        }
        let abort = TxnStep::Finish { id: TxnId(1), decided: None };
        propose(&cluster, Change::txn_step(abort)).await.expect("aborted");
        assert!(!flushes(cluster.leader(GROUP).expect("a leader")));

        for key in (1..DOCUMENTS).map(key) {
            let outcome = propose(&cluster, Change::Delete { key, if_version: None }).await;
            assert_eq!(outcome.expect("applied"), Outcome::Delete { deleted: true });
        }
        wait("all nodes flush", || (0..founders).all(flushes)).await;
        cluster.end().await;
    };
    for founders in [1, 3] {
        injected_bugs::with(Bug::UnchargedRewrites, || {
            simulate(1, async || scenario(founders).await);
        });
    }
}
