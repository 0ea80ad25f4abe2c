//! Range deletion tests: on one node with several shards, with node failures, and during a split.

use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{PATIENCE, Shape, Weather, simulate, wait};
use kvstore_storage::engine::Direction;

use super::nodes::{Nodes, wide, within};
use super::split::{join_fourth, three_and_a_fourth};
use super::*;

const SEEDS: u64 = 6;

fn below(prefix: &str) -> Query {
    Query::new("", "", prefix, Direction::Forward, true).expect("the range is valid")
}

fn entries(prefix: &str, numbers: std::ops::Range<u32>) -> Vec<(Key, Value)> {
    numbers.map(|number| (key(&format!("{prefix}{number:05}")), json("1"))).collect()
}

/// Returns the keys that start with `prefix`.
async fn left(router: &Router, prefix: &str) -> Vec<String> {
    let limits = PageLimits { items: usize::MAX, bytes: usize::MAX };
    let page =
        router.read_page(below(prefix), limits, Freshness::Linearizable, within(PATIENCE)).await;
    page.expect("reads").items.into_iter().map(|item| item.key.into_string()).collect()
}

fn fact(error: &Error, name: &str) -> Option<u64> {
    let found = error.metadata().iter().find(|(fact, _)| *fact == name);
    found.and_then(|(_, value)| value.parse().ok())
}

#[tokio::test]
async fn range_is_deleted_from_all_shards_in_small_commands() {
    let bench = Bench::new(3);
    bench.batch_put(entries("a/", 0..7_000)).await.expect("stored");
    bench.batch_put(entries("b/", 0..3)).await.expect("stored");
    let commands = async || {
        let figures = bench.router.statistics().figures().await.expect("they are here");
        figures.into_iter().map(|figures| figures.writes).collect::<Vec<_>>()
    };
    let before = commands().await;
    let deleted = bench.router.delete_range(below("a/"), deadline()).await;
    assert_eq!(deleted.expect("done"), 7_000);
    for (before, after) in before.into_iter().zip(commands().await) {
        assert_eq!(after - before, 3, "each has more than 2,000 of the keys, and less than 3,000");
    }
    assert_eq!(left(&bench.router, "").await.len(), 3);
    assert_eq!(bench.router.delete_range(below("a/"), deadline()).await.expect("done"), 0);
}

/// Runs in virtual time, because with real threads one poll could complete the whole call.
#[test]
fn keys_that_are_written_meanwhile_stay() {
    simulate(1, async || {
        let nodes = Nodes::start(Shape { founders: 3, groups: 1, ..wide() }, 1).await;
        let router = nodes.router(0);
        nodes.store(0, entries("a/", 0..5_000)).await;
        // The call advances only when it is polled, so it waits for the writes below.
        let mut deleted = Box::pin(router.delete_range(below("a/"), within(PATIENCE)));
        while nodes.get(0, &key("a/00000")).await.expect("reads").is_some() {
            assert!(futures::poll!(&mut deleted).is_pending());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let written = ["a/00000", "a/04999", "a/x"];
        nodes.store(0, written.map(|name| (key(name), json("2"))).into()).await;
        assert_eq!(deleted.await.expect("done"), 4_999, "the last key was overwritten first");
        assert_eq!(left(&router, "").await, written);
        nodes.end().await;
    });
}

#[tokio::test]
async fn expired_deadline_error_suggests_a_retry() {
    let bench = Bench::new(2);
    bench.batch_put(entries("a/", 0..10)).await.expect("stored");
    let late = bench.router.delete_range(below("a/"), Instant::now()).await.expect_err("no time");
    assert_eq!((late.reason(), fact(&late, "deleted")), (Reason::OutcomeUnknown, Some(0)));
    assert!(late.message().contains("retry to delete the rest"), "{late}");
    assert_eq!(bench.router.delete_range(below("a/"), deadline()).await.expect("done"), 10);
}

/// One shard loses all replicas during the call. The other shards delete their keys, and the error
/// reports the count.
#[test]
fn retry_deletes_the_keys_of_a_failed_shard() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let (gone, router) = (ShardId(0), nodes.router(0));
        let entries = entries("a/", 0..100);
        let count = nodes.cluster.shape.groups;
        let of_gone = |(key, _): &&(Key, Value)| shard_of(key.as_bytes(), count) == gone;
        let stay = entries.iter().filter(of_gone).count();
        nodes.store(0, entries).await;
        nodes.cluster.network.set_weather(Weather { delay_ms: 20..=20, lost_of_1000: 0 });
        let work = router.clone();
        let deleting = tokio::spawn(async move {
            work.delete_range(below("a/"), within(Duration::from_secs(3))).await
        });
        // After this sleep, the range deletion has found its keys, but no delete command has been
        // applied yet.
        tokio::time::sleep(Duration::from_millis(100)).await;
        for holder in nodes.cluster.holders(GroupId(gone.0)) {
            nodes.detach_replica(holder, gone);
        }
        let failed = deleting.await.expect("no panic").expect_err("a shard has gone");
        nodes.cluster.network.set_weather(Weather::FINE);
        assert_eq!(failed.reason(), Reason::OutcomeUnknown, "{failed}");
        assert_eq!(fact(&failed, "deleted"), Some(100 - stay as u64), "{failed}");
        for holder in nodes.cluster.holders(GroupId(gone.0)) {
            nodes.attach_replica(holder, gone);
        }
        wait("it is led again", || nodes.cluster.leader(GroupId(gone.0)).is_some()).await;
        let rest = router.delete_range(below("a/"), within(PATIENCE)).await.expect("all are up");
        assert_eq!((rest, left(&router, "").await.len()), (stay as u64, 0));
        nodes.end().await;
    });
}

/// Commands in flight to a leader that crashes are retried, and their keys are counted once.
#[test]
#[ignore = "long"]
fn keys_count_once_when_a_leader_crashes() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let nodes = Nodes::start(wide(), seed).await;
            let asker = nodes.node_without_replica(ShardId(0));
            let crashes = nodes.all().find(|node| {
                *node != asker && nodes.shards().any(|shard| nodes.leader(shard) == *node)
            });
            nodes.store(asker, entries("a/", 0..60)).await;
            nodes.cluster.network.set_weather(Weather { delay_ms: 20..=20, lost_of_1000: 0 });
            let router = nodes.router(asker);
            let work = router.clone();
            let deleting =
                tokio::spawn(async move { work.delete_range(below("a/"), within(PATIENCE)).await });
            // Depending on the seed, the leader crashes while the reads, the delete commands or
            // their responses are in flight.
            tokio::time::sleep(Duration::from_millis(30 + 25 * seed)).await;
            nodes.cluster.crash(crashes.expect("others lead as well"), true);
            let deleted = deleting.await.expect("no panic");
            assert_eq!(deleted.expect("the other nodes take over"), 60, "seed {seed}");
            nodes.cluster.network.set_weather(Weather::FINE);
            assert_eq!(left(&router, "").await.len(), 0, "seed {seed}");
            nodes.end().await;
        });
    }
}

/// Deletion resumes on the child shards at the parent's position.
#[test]
#[ignore = "long"]
fn split_does_not_end_a_delete() {
    simulate(3, async || {
        let play = three_and_a_fourth(3).await;
        let deleting = tokio::spawn({
            let play = Arc::clone(&play);
            async move {
                let mut rounds = 0;
                while play.cluster.state().is_none_or(|state| state.whole.is_some()) {
                    let router = play.routers.lock()[&(rounds % 3)].clone();
                    let stored =
                        router.batch_put(entries("a/", 0..1_200), None, None, within(PATIENCE));
                    stored.expect("there is room").await.expect("stored");
                    let deleted = router.delete_range(below("a/"), within(PATIENCE)).await;
                    assert_eq!(deleted.expect("no call fails"), 1_200);
                    assert!(left(&router, "").await.is_empty());
                    rounds += 1;
                }
                rounds
            }
        });
        join_fourth(&play).await;
        wait("the shard is split", || play.cluster.check_converged().is_ok()).await;
        assert!(deleting.await.expect("no call fails") > 2);
        play.cluster.end().await;
    });
}
