//! Cross-shard batch reads and pages have each transaction entirely or not at all, and end while
//! transactions keep writing their keys.

use std::collections::BTreeSet;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{PATIENCE, simulate};
use kvstore_storage::engine::Direction;
use tokio::time::sleep;

use super::nodes::{Nodes, wide, within};
use super::*;

/// The delay of a read at another node. Several transactions commit meanwhile.
const READ_DELAY: Duration = Duration::from_millis(70);

#[derive(Debug, Clone, Copy)]
enum ReadPath {
    Batch,
    Range(Direction),
}

const PATHS: [ReadPath; 3] =
    [ReadPath::Batch, ReadPath::Range(Direction::Forward), ReadPath::Range(Direction::Reverse)];

/// Runs `reads` while one atomic batch after another stores the same number under all `keys`.
async fn during_writes<T>(nodes: &Nodes, keys: &[Key], reads: impl Future<Output = T>) -> T {
    let router = nodes.router(0);
    let put = async |number: u64| {
        let entries = keys.iter().map(|key| (key.clone(), json(&number.to_string()))).collect();
        let stored =
            router.put_all(entries, None, None, within(PATIENCE)).expect("the write is admitted");
        stored.await.expect("the write does not starve");
        sleep(Duration::from_millis(20)).await;
    };

    put(0).await;
    nodes.slow_down(READ_DELAY);
    let writes = async {
        for number in 1..u64::MAX {
            put(number).await;
        }
    };
    tokio::select! {
        biased;
        result = Box::pin(reads) => result,
        () = Box::pin(writes) => unreachable!("the writer never ends"),
    }
}

/// Reads `keys`, which are the first keys of the range `prefix` in the direction of `path`.
async fn read(router: &Router, path: ReadPath, prefix: &str, keys: &[Key]) -> BTreeSet<String> {
    let (fresh, deadline) = (Freshness::Linearizable, within(PATIENCE));
    let items = match path {
        ReadPath::Batch => router.read_keys(keys.to_vec(), 1 << 20, fresh, deadline).await,
        ReadPath::Range(direction) => {
            let query = Query::new("", "", prefix, direction, false).expect("a range");
            let limits = PageLimits { items: keys.len(), bytes: 1 << 20 };
            router.read_page(query, limits, fresh, deadline).await.map(|page| page.items)
        }
    };

    let items = items.expect("the read does not starve");
    assert_eq!(items.len(), keys.len());
    items.iter().filter_map(|item| item.value.as_ref().map(text)).collect()
}

fn count_torn_reads(path: ReadPath) -> usize {
    simulate(0, async || {
        let nodes = Nodes::start(wide(), 0).await;
        let keys = nodes.one_each("hot").await;
        let router = nodes.router(nodes.node_without_replica(ShardId(0)));

        let reads = async {
            let mut torn = 0;
            for pause_ms in 0..6 {
                sleep(Duration::from_millis(pause_ms)).await;
                torn += usize::from(read(&router, path, "hot/", &keys).await.len() > 1);
            }
            torn
        };
        let torn = during_writes(&nodes, &keys, reads).await;

        nodes.end().await;
        torn
    })
}

#[test]
fn no_response_has_a_part_of_a_transaction() {
    for path in PATHS {
        assert_eq!(count_torn_reads(path), 0, "{path:?}");
    }
}

#[test]
fn read_that_ignores_concurrent_transactions_is_detected() {
    for path in PATHS {
        let torn = injected_bugs::with(Bug::IgnoredConcurrentTxns, || count_torn_reads(path));
        assert!(torn > 0, "{path:?}");
    }
}

#[test]
fn contended_batch_read_locks_its_keys_only_if_a_snapshot_is_impossible() {
    simulate(0, async || {
        let nodes = Nodes::start(wide(), 0).await;
        let router = nodes.router(nodes.node_without_replica(ShardId(0)));
        let mut keys = nodes.one_each("hot").await;
        keys.pop();

        // Only a snapshot reads the last shard.
        let other = nodes.shards().last().expect("there are shards");
        let reads = async {
            nodes.take_requests();
            for _ in 0..3 {
                assert_eq!(read(&router, ReadPath::Batch, "", &keys).await.len(), 1);
            }
            assert!(nodes.take_requests().iter().any(|it| it.shards.contains(&other)));

            let holders = nodes.cluster.holders(GroupId(other.0));
            for node in &holders {
                nodes.detach_replica(*node, other);
            }
            for _ in 0..3 {
                assert_eq!(read(&router, ReadPath::Batch, "", &keys).await.len(), 1);
            }
            for node in &holders {
                nodes.attach_replica(*node, other);
            }
        };
        during_writes(&nodes, &keys, reads).await;
        nodes.end().await;
    });
}

#[test]
fn transactions_beyond_the_keys_of_a_response_do_not_repeat_its_read() {
    simulate(0, async || {
        let nodes = Nodes::start(wide(), 0).await;
        let router = nodes.router(nodes.node_without_replica(ShardId(0)));
        let first = nodes.one_each("k/a").await;
        let hot = nodes.one_each("k/m").await;
        let last = nodes.one_each("k/z").await;
        // Each node's page must end before the hot keys, however few shards the node reads.
        for number in 0..first.len() {
            nodes.one_each(&format!("k/b{number}")).await;
            nodes.one_each(&format!("k/y{number}")).await;
        }

        let reads = async {
            for (path, keys) in PATHS.into_iter().zip([&first, &first, &last]).cycle().take(30) {
                let started = Instant::now();
                read(&router, path, "k/", keys).await;
                assert!(started.elapsed() < 2 * READ_DELAY, "{path:?}: {:?}", started.elapsed());
            }
        };
        during_writes(&nodes, &hot, reads).await;
        nodes.end().await;
    });
}

#[test]
fn held_snapshot_outlasts_the_idle_limit_until_it_is_dropped() {
    simulate(0, async || {
        let nodes = Nodes::start(wide(), 0).await;
        let keys = nodes.one_each("k").await;
        let router = nodes.router(0);
        let query = Query::new("", "", "k/", Direction::Forward, false).expect("a range");
        let read = async |id| {
            let limits = PageLimits { items: 100, bytes: 1 << 20 };
            let page =
                router.snapshots().page_of_snapshot(id, query.clone(), limits, within(PATIENCE));
            page.await.map(|page| page.items.len()).map_err(|error| error.reason())
        };

        let mut held = router.snapshots().hold(&query, within(PATIENCE)).await.expect("a snapshot");
        let id = held.id();
        held.extend();
        sleep(Duration::from_mins(3)).await;
        assert_eq!(read(id).await, Ok(keys.len()));

        drop(held);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(read(id).await, Err(Reason::SnapshotGone));
        nodes.end().await;
    });
}
