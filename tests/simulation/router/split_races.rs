//! Tests requests that are in flight while a cluster's only shard is split. Nothing fails, but the
//! network is slow. Each test also runs with an injected bug, which it has to find.

use std::collections::BTreeSet;

use futures::future::{join, join_all};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::{PATIENCE, Weather, simulate, wait};
use tokio::time::sleep;

use super::nodes::within;
use super::split::{Play, join_fourth, three_and_a_fourth};
use super::*;

/// A cluster of three that splits its shard once a fourth node joins.
struct Race(Arc<Play>);

impl Race {
    fn router(&self, node: usize) -> Router {
        self.0.routers.lock()[&(node % 3)].clone()
    }

    /// Runs `clients` while the shard is split. The clients must stop once [`Self::is_split`] is
    /// true.
    async fn split_during(&self, clients: impl Future) {
        self.0.cluster.network.set_weather(Weather { delay_ms: 1..=25, lost_of_1000: 0 });
        let split = async {
            sleep(Duration::from_millis(1_200)).await;
            join_fourth(&self.0).await;
        };
        join(split, clients).await;
    }

    fn is_split(&self) -> bool {
        (0..3).all(|node| self.router(node).shard_count() > 1)
    }

    /// Stores `value` under the keys of `group` atomically.
    async fn put_all(
        &self,
        node: usize,
        group: &str,
        value: &str,
        id: Option<&str>,
    ) -> Result<u32> {
        let entries = keys(group).into_iter().map(|key| (key, json(value))).collect();
        let id = id.and_then(RequestId::new);
        self.router(node).put_all(entries, None, id, within(PATIENCE))?.await
    }

    /// The distinct values that a snapshot read finds under the keys of `group`.
    async fn values(&self, node: usize, group: &str) -> BTreeSet<String> {
        let items = self
            .router(node)
            .snapshots()
            .read_keys_atomically(keys(group), 1 << 20, within(PATIENCE))
            .await;
        items.expect("reads").iter().filter_map(|item| item.value.as_ref().map(text)).collect()
    }
}

/// The outcome of a write may be unknown if its replica stops, but the split must not reject it.
fn check_not_rejected(stored: Result<u32>) {
    assert!(
        matches!(stored.as_ref().map_err(Error::reason), Ok(8) | Err(Reason::OutcomeUnknown)),
        "{stored:?}"
    );
}

fn keys(group: &str) -> Vec<Key> {
    (0..8).map(|number| key(&format!("{group}/{number}"))).collect()
}

/// Checks that `scenario` reports no violation normally, and reports a violation when `bug` is
/// injected.
fn holds_unless(bug: Bug, scenario: impl AsyncFn(&Race)) {
    let run = |seed| {
        simulate(seed, async || {
            let race = Race(three_and_a_fourth(seed).await);
            scenario(&race).await;
            race.0.cluster.end().await;
            race.0.violation()
        })
    };
    let found = (0..30).find(|seed| injected_bugs::with(bug, || run(*seed)).is_some());
    let found = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
    println!("seed {found} finds {bug:?}");
    for seed in [found, found + 1] {
        assert_eq!(run(seed), None, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn concurrent_batches_stay_atomic() {
    holds_unless(Bug::TornBatchAtSplit, async |race| {
        let pairs = async |client: usize| {
            for round in (0..).take_while(|_| !race.is_split()) {
                let group = format!("{client}-{round}");
                let put = |node: usize, value| race.put_all(client + node, &group, value, None);
                let (first, second) = join(put(0, "1"), put(1, "2")).await;
                [first, second].into_iter().for_each(check_not_rejected);
                let values = race.values(client, &group).await;
                if values.len() > 1 {
                    race.0.report_violation(format!("{group} has {values:?}"));
                }
            }
        };
        race.split_during(join_all((0..6).map(pairs))).await;
    });
}

#[test]
#[ignore = "long"]
fn snapshot_read_never_returns_half_a_batch() {
    holds_unless(Bug::TornSnapshotAtSplit, async |race| {
        let client = async |client: usize| {
            let group = (client / 3).to_string();
            for round in (0..).take_while(|_| !race.is_split()) {
                if client.is_multiple_of(3) {
                    check_not_rejected(
                        race.put_all(client / 3, &group, &round.to_string(), None).await,
                    );
                } else if race.values(client, &group).await.len() > 1 {
                    race.0.report_violation(format!("half a batch in group {group}"));
                }
            }
        };
        race.split_during(join_all((0..24).map(client))).await;
    });
}

#[test]
#[ignore = "long"]
fn retried_batch_returns_its_first_result() {
    holds_unless(Bug::BatchRetryAfterSplit, async |race| {
        race.put_all(0, "k", "1", Some("first")).await.expect("stored");
        race.put_all(0, "k", "2", Some("second")).await.expect("stored");
        race.split_during(wait("the shard is split", || race.is_split())).await;
        // Retry on node 0, whose router has cached the request id, and on node 1, whose router has
        // not.
        for node in [0, 1] {
            let retried = race.put_all(node, "k", "1", Some("first")).await;
            if retried.as_ref().ok() != Some(&8) {
                race.0.report_violation(format!("the retry returns {retried:?}"));
            }
        }
        assert_eq!(race.values(0, "k").await, ["2".to_owned()].into());
        let other_batch = race.put_all(2, "k", "3", Some("second")).await;
        assert_eq!(other_batch.map_err(|error| error.reason()), Err(Reason::InvalidRequestId));
        let other =
            keys("k").into_iter().map(|key| kvstore_core::command::Operation::Delete { key });
        let other = harness::always(other.collect());
        let reused =
            race.router(2).transactions().txn(other, RequestId::new("first"), within(PATIENCE));
        let reused = reused.expect("proposed").await.expect_err("the id belongs to the batch");
        assert_eq!(reused.reason(), Reason::InvalidRequestId);
    });
}
