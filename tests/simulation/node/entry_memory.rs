//! Scenarios in which a small command needs more memory than the smallest node has.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::{Change, Operation, Outcome, Prepare, Txn, TxnId, TxnStep, Update};
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_storage::util::time::Timestamp;
use tokio::time::sleep;

use super::scenarios::{GROUP, PATIENCE, shape, wait};

const DOCUMENTS: usize = 16;

/// The limit on a node with twice as much memory.
const LIMIT_BYTES: u64 = 8 << 20;

fn key(number: usize) -> Key {
    access::key(&format!("document-{number}"))
}

/// In a cluster, the first node leads, the second forwards the commands, and the last is small.
async fn propose(cluster: &Cluster, change: Change) -> Result<Outcome> {
    cluster.propose(cluster.shape.founders / 2, GROUP, change, None, PATIENCE).await
}

async fn with_small_node(founders: usize, version_max: Option<u32>) -> Arc<Cluster> {
    let cluster =
        Cluster::new(Shape { founders, version_max, segment_bytes: 1 << 20, ..shape() }, 1);
    *cluster.small_node.lock() = Some((founders - 1, 2 * LIMIT_BYTES));
    cluster.start_all().await.expect("empty disks that work");
    wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;

    for key in (0..DOCUMENTS).map(key) {
        let value = Value::Raw(vec![7; 200_000].into());
        let put = Change::Put { key, value, ttl: None, if_version: None };
        propose(&cluster, put).await.expect("stored");
    }
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Prepares a transaction whose write intents copy `count` documents into one row.
fn prepare_touches(count: usize) -> Change {
    let update = Box::new(Update::Touch { ttl: None });
    let touch = |key| Operation::Update { key, if_version: None, update: update.clone() };
    let part = Txn { operations: (0..count).map(key).map(touch).collect(), ..Txn::default() };
    let prepare =
        Prepare { id: TxnId(1), age: 1, home: ShardId(1), not_after: Timestamp::NEVER, part };
    Change::txn_step(TxnStep::Prepare(prepare))
}

#[test]
fn command_beyond_the_smallest_node_is_rejected_before_it_is_proposed() {
    for (founders, version_max) in [(1, None), (3, None), (3, Some(7))] {
        simulate(1, async || {
            let cluster = with_small_node(founders, version_max).await;
            let applied = || cluster.running(0).expect("up").replica(GROUP).state().writes();
            let before = applied();

            let (large, put) = tokio::join!(
                propose(&cluster, prepare_touches(DOCUMENTS)),
                propose(&cluster, access::put("k", 1, 0, None)),
            );
            let error = large.expect_err("rejected");
            assert_eq!(error.reason(), Reason::LimitExceeded);
            assert!(error.metadata().contains(&("max", LIMIT_BYTES.to_string())), "{error}");
            assert!(matches!(put, Ok(Outcome::Put { .. })), "{put:?}");
            assert_eq!(applied(), before + 1, "only the put is in the log");

            propose(&cluster, prepare_touches(DOCUMENTS / 2)).await.expect("fewer keys fit");
            cluster.end().await;
        });
    }
}

#[test]
fn limit_holds_while_the_small_node_is_down_and_ends_when_it_grows() {
    simulate(1, async || {
        let cluster = with_small_node(3, None).await;
        cluster.crash(2, true);
        sleep(Duration::from_secs(20)).await;
        let error = propose(&cluster, prepare_touches(DOCUMENTS)).await.expect_err("rejected");
        assert_eq!(error.reason(), Reason::LimitExceeded);

        *cluster.small_node.lock() = None;
        cluster.start(2).await.expect("the node starts");
        sleep(Duration::from_secs(10)).await;
        propose(&cluster, prepare_touches(DOCUMENTS)).await.expect("more memory is the remedy");
        cluster.end().await;
    });
}

#[test]
fn command_is_within_all_other_limits() {
    injected_bugs::with(Bug::UnmeteredMemory, || {
        simulate(1, async || {
            let cluster = with_small_node(3, None).await;
            propose(&cluster, prepare_touches(DOCUMENTS)).await.expect("admitted");
            cluster.end().await;
        });
    });
}
