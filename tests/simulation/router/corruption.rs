//! Tests of corrupt replicas. A read falls back to an intact replica on another node, and reports
//! corruption only if there is none.

use kvstore_core::error::Kind;
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::record::document_key;
use kvstore_simulator::{NodeIndex, PATIENCE, simulate};
use kvstore_storage::engine::{Direction, Durability, WriteBatch};

use super::nodes::{Nodes, wide, within};
use super::*;

const SHARD: ShardId = ShardId(1);

/// Time within which all replicas respond.
const SOON: Duration = Duration::from_millis(100);

/// Overwrites the document under `key` in a replica's engine with invalid bytes.
async fn damage(nodes: &Nodes, node: NodeIndex, key: &Key) {
    // This read ensures that the write was applied, so it cannot later undo the corruption.
    nodes.get(node, key).await.expect("all are up");
    let replica = nodes.cluster.running(node).expect("up").replica(GroupId(SHARD.0));
    let mut batch = WriteBatch::new();
    batch.put(&[&document_key(key.as_bytes())], &[b"?"], None);
    replica.state().engine().write(&batch, Durability::None).expect("there is room");
}

/// All keys in order, as a node lists them.
async fn list(nodes: &Nodes, node: NodeIndex) -> Result<Vec<Key>> {
    let query = Query::new("", "", "", Direction::Forward, false).expect("everything");
    let limits = PageLimits { items: 100, bytes: 1 << 20 };
    let router = nodes.router(node);
    let page = router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE));
    Ok(page.await?.items.into_iter().map(|item| item.key).collect())
}

#[test]
fn read_falls_back_to_an_intact_replica() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let keys = nodes.one_each("k").await;
        let (key, mut sorted) = (&keys[SHARD.0 as usize], keys.clone());
        sorted.sort_unstable();
        let holders = nodes.cluster.holders(GroupId(SHARD.0));
        for damaged in [1, 2] {
            // Corrupt the leader first, because other nodes try it first.
            let leader = nodes.leader(SHARD);
            let whole = |node: &&NodeIndex| **node != leader;
            let next = if damaged == 1 { &leader } else { holders.iter().find(whole).expect("2") };
            damage(&nodes, *next, key).await;
            for node in nodes.all() {
                for freshness in [Freshness::Linearizable, Freshness::Stale] {
                    let now = nodes.router(node).read_key_now(key.as_bytes(), freshness);
                    assert!(now.is_ok(), "{now:?}");
                    let found = nodes.get_within(node, key, freshness, PATIENCE).await;
                    let found = found.expect("one replica is intact");
                    assert_eq!(found.as_deref(), Some(key.as_str()), "{damaged}, node {node}");
                }
                let all = nodes.get_all(node, &keys).await.expect("one replica is intact");
                assert_eq!(all.len(), keys.len(), "{damaged}, node {node}");
                let listed = list(&nodes, node).await.expect("one replica is intact");
                assert_eq!(listed, sorted, "{damaged}, node {node}");
            }
        }
        nodes.end().await;
    });
}

#[test]
fn corruption_of_all_replicas_is_reported_immediately() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let keys = nodes.one_each("k").await;
        let key = &keys[SHARD.0 as usize];
        let holders = nodes.cluster.holders(GroupId(SHARD.0));
        for holder in &holders {
            damage(&nodes, *holder, key).await;
        }
        for node in nodes.all() {
            let begun = Instant::now();
            let results = [
                nodes.get(node, key).await.map(|_| ()),
                nodes.get_all(node, &keys).await.map(|_| ()),
                list(&nodes, node).await.map(|_| ()),
            ];
            for result in results {
                assert_eq!(result.expect_err("no replica is intact").kind(), Kind::Corruption);
            }
            assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
        }
        // An unresponsive node may have an intact replica, so the read waits for it.
        let stranger = nodes.node_without_replica(SHARD);
        nodes.cluster.crash(holders[0], true);
        let (begun, limit) = (Instant::now(), Duration::from_millis(500));
        let found = nodes.get_within(stranger, key, Freshness::Stale, limit).await;
        assert!(found.is_err());
        assert_eq!(begun.elapsed(), limit);
        nodes.end().await;
    });
}
