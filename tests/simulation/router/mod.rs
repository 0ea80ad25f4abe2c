//! Tests of the router.
//!
//! On one node, with the reference engine: operations on keys and batches (`keys`), pages
//! (`pages`, `direct_pages`), range deletion (`delete_range`), remote reads (`remote_server`),
//! transactions (`txn`), snapshots (`snapshot`, `snapshot_memory`), and watches (`watch`). With the
//! LSM engine: reads that wait for the disk (`cold_reads`), or step over tombstones (`dead_rows`).
//!
//! On several nodes (`nodes`):
//!
//! * reads of shards on other nodes (`remote_shards`), and the choice of nodes (`covering_reads`)
//! * all reads against a model while shards move (`scatter_gather`)
//! * filters, projections and delimiters against a model (`selections`)
//! * an index build that loses its leader (`index_builds`)
//! * the backfill, sweep and adoption of history policies (`history_policies`)
//! * the lag of quotas, also through outages and reshardings (`quotas`)
//! * operations within one key group (`key_groups`)
//! * point-in-time reads of one shard under cross-shard transactions (`causality`), and atomic
//!   reads of several shards (`atomic_reads`)
//! * leases through outages and the split (`leases`)
//! * partially failed batches (`torn`)
//! * the split of a cluster's only shard while nodes crash, join and leave (`split`), and requests
//!   that race with it (`split_races`)
//! * requests, watches and snapshots across later switches of the layout (`resharding_races`,
//!   `watch_switches`)
//! * the change logs of earlier layouts (`retired_logs`)
//! * automatic splits for size and load, and the recommended count (`shard_count`)
//! * responses that do not match the request (`invalid_responses`)
//! * corrupt replicas (`corruption`)
//! * exact and estimated key counts (`statistics`)
//! * per-stage write latency (`stages`)
//! * cross-shard transactions and snapshots under random faults (`txn_clusters`), their
//!   serializability (`lists`), and scripted single faults (`txn_scenarios`)
//! * watchers that mirror the store under the same faults (`watch_mirror`)
//! * groups that quiesce between calls, under the same faults (`quiescence`)

mod atomic_reads;
mod causality;
mod cold_reads;
mod corruption;
mod covering_reads;
mod dead_rows;
mod delete_range;
mod direct_pages;
mod harness;
mod history_policies;
mod index_builds;
mod invalid_responses;
mod key_groups;
mod keys;
mod leases;
mod lists;
mod nodes;
mod pages;
mod quiescence;
mod quotas;
mod remote_server;
mod remote_shards;
mod resharding_races;
mod retired_logs;
mod scatter_gather;
mod selections;
mod shard_count;
mod snapshot;
mod snapshot_memory;
mod snapshot_retries;
mod split;
mod split_races;
mod stages;
mod statistics;
mod tallies;
mod torn;
mod totals;
mod txn;
mod txn_clusters;
mod txn_scenarios;
mod watch;
mod watch_mirror;
mod watch_switches;
mod watch_txns;

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::key_hash;
use kvstore_core::command::{Change, Command, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, RequestId, ShardId, Value, Version};
use kvstore_db::node::testing::{DEADLINE, Files, TestReplica};
use kvstore_db::router::*;
use kvstore_db::shard::Shard;
use kvstore_storage::engine;
use kvstore_storage::engine::KeyRange;
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::util::time::{Clock, ManualClock, Timestamp};
use kvstore_storage::wal::Level;
use tokio::time::Instant;

const NOON: Timestamp = Timestamp::from_millis(1_000_000_000);

/// A router over standalone shards, each with its own log.
struct Bench {
    router: Router,
    clock: ManualClock,
    /// The disk of each shard.
    disks: Vec<Files>,
    /// The shards' replicas. They are declared after the router, so that they are dropped after it.
    replicas: Vec<TestReplica>,
}

impl Drop for Bench {
    /// Unblocks all syncs, so that a failed test does not hang.
    fn drop(&mut self) {
        self.disks.iter().for_each(Files::release);
    }
}

impl Bench {
    fn new(shards: u32) -> Self {
        let clock = ManualClock::new(NOON);
        let environment = Arc::new(MemoryEnvironment::new());
        let disks: Vec<Files> = (0..shards).map(|_| Files::default()).collect();
        let open = |(id, files): (u32, &Files)| {
            let clock: Arc<dyn Clock> = Arc::new(clock.clone());
            TestReplica::open(id, Arc::clone(&environment) as _, files, clock, Level::Sync)
        };
        let replicas: Vec<TestReplica> = (0..).zip(&disks).map(open).collect();
        Self { router: router(&replicas), clock, disks, replicas }
    }

    /// A router over one leaderless shard, whose linearizable reads wait forever for a quorum.
    fn without_leader() -> Self {
        let clock = ManualClock::new(NOON);
        let environment = Arc::new(MemoryEnvironment::new());
        let replicas = vec![TestReplica::open_without_leader(environment, Arc::new(clock.clone()))];
        Self { router: router(&replicas), clock, disks: Vec::new(), replicas }
    }

    async fn put(&self, name: &str, value: &str) -> Version {
        self.router.put(put(name, value), deadline()).expect("there is room").await.expect("stored")
    }

    async fn try_put(&self, put: Put) -> Result<Version> {
        self.router.put(put, deadline())?.await
    }

    /// Replaces the router with one whose request id cache is empty, as after a restart.
    fn restart_router(&mut self) {
        self.router = router(&self.replicas);
    }

    /// Returns the value under `name`, as text.
    async fn text(&self, name: &str) -> Option<String> {
        let found =
            self.router.read_key(name.as_bytes(), Freshness::Linearizable, deadline()).await;
        found.expect("reads").map(|document| text(&document.value))
    }

    async fn batch_put(&self, entries: Vec<(Key, Value)>) -> Result<u32> {
        self.router.batch_put(entries, None, None, deadline())?.await
    }

    /// The first key of the form `name/number` that falls into `shard`.
    fn key_in(&self, shard: u32, name: &str) -> Key {
        let count = self.router.shard_count();
        let mut keys = (0..).map(|number| key(&format!("{name}/{number}")));
        keys.find(|key| shard_of(key.as_bytes(), count) == ShardId(shard)).expect("there is one")
    }
}

fn router(replicas: &[TestReplica]) -> Router {
    let shard =
        |(id, replica): (u32, &TestReplica)| Shard::new(ShardId(id), Arc::clone(&replica.route));
    Router::new((0..).zip(replicas).map(shard).collect())
}

/// The deadline of an operation, so that a test that hangs fails.
fn deadline() -> Instant {
    Instant::now() + DEADLINE
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a key")
}

fn json(text: &str) -> Value {
    Value::Json(text.to_owned().into())
}

fn text(value: &Value) -> String {
    String::from_utf8(value.bytes().to_vec()).expect("tests store text")
}

fn put(name: &str, value: &str) -> Put {
    Put { key: key(name), value: json(value), ttl: None, if_version: None, request_id: None }
}

/// Waits for the next message of a watch.
async fn next_message(
    watcher: &mut Watcher,
    router: &Router,
    until: Option<Instant>,
) -> Result<WatchMessage> {
    Ok(watcher.next_update(router, until).await?.into_message())
}
