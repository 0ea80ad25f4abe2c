//! Background tasks of a node's shards: key and lease expiry, change log retention, index builds,
//! key history, orphaned transactions, feeds and queues. The server and the simulation run the same tasks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use kvstore_core::cluster::VersionGate as _;
use kvstore_core::telemetry::Metrics;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::Router;
pub use super::catalogs::maintain_catalogs;
use super::feeds::maintain_feeds;
pub use super::leases::timers::maintain_leases;
use super::queues::maintain_queues;
use crate::node::Node;
use crate::shard::{ChangeLogLimits, Shard};

/// Interval between checks for expired keys. A key is removed well within a second of expiring.
const TICK: Duration = Duration::from_millis(200);

/// Interval between checks of the change log retention limits.
const HISTORY_TICK: Duration = Duration::from_secs(1);

/// Interval between checks for transactions whose coordinator has died.
const TRANSACTIONS_TICK: Duration = Duration::from_millis(250);

/// The same interval during a failover, when clients are already retrying the orphaned transactions.
const ELECTION_TICK: Duration = Duration::from_millis(40);

/// Returns all background tasks. `node` is set once the node has joined its cluster.
///
/// This function is not generic, so that the tasks are compiled in this optimized crate.
pub fn all_tasks(
    router: &Router,
    node: &Arc<OnceLock<Arc<Node>>>,
    limits: Box<dyn Fn() -> ChangeLogLimits + Send + Sync>,
    metrics: Arc<Metrics>,
    stopping: &CancellationToken,
) -> [BoxFuture<'static, ()>; 7] {
    let cell = Arc::clone(node);
    let has_version = move || cell.get().is_some_and(|node| node.active_version().is_some());
    let cell = Arc::clone(node);
    let node = move || cell.get().cloned();

    [
        Box::pin(maintain_change_logs(router.clone(), has_version, limits, stopping.clone())),
        Box::pin(maintain_catalogs(router.clone(), node, metrics, stopping.clone())),
        Box::pin(maintain_leases(router.clone(), stopping.clone())),
        Box::pin(advance_clocks(router.clone(), stopping.clone())),
        Box::pin(resolve_orphaned_transactions(router.clone(), stopping.clone())),
        Box::pin(maintain_feeds(router.clone(), stopping.clone())),
        Box::pin(maintain_queues(router.clone(), stopping.clone())),
    ]
}

/// Maintains the change log of each shard that this node leads, once the cluster has a version.
/// Also releases idle snapshots, and the cache entries of retired shards.
pub async fn maintain_change_logs(
    router: Router,
    has_version: impl Fn() -> bool,
    limits: impl Fn() -> ChangeLogLimits,
    stopping: CancellationToken,
) {
    // Poll at `TICK`, which is shorter than `HISTORY_TICK`, because a new node's first clients may
    // want to start a watch immediately.
    while !has_version() {
        if stopping.run_until_cancelled(sleep(TICK)).await.is_none() {
            return;
        }
    }

    let mut ticks = interval(HISTORY_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut slices = router.slices();
    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            _ = ticks.tick() => {}
            () = router.until_outdated(slices) => {}
        }

        slices = router.slices();
        router.snapshots().end_old_views();
        router.prune_caches();
        if let Some(node) = router.base_route().owner() {
            node.retired_logs.set_history_time(limits().time);
        }

        // The targets of a resharding start their change logs during the copy. Otherwise watches would
        // wait after the switch until each target has scanned its keys for TTLs.
        let led = router.live_shards().filter(|shard| {
            shard.route().local_replica().is_some_and(|replica| replica.is_leader())
        });
        let kept = join_all(led.map(|shard| {
            shard.keep_history(limits(), Box::pin(router.feeds().first_needed(shard.id())))
        }));
        // Only log these errors, because clients' writes already report a full queue or a failed
        // disk. The next tick retries.
        for error in stopping.run_until_cancelled(kept).await.into_iter().flatten() {
            if let Err(error) = error {
                tracing::debug!(%error, "change log maintenance failed; will retry");
            }
        }
    }
}

/// Periodically resolves orphaned cross-shard transactions.
pub async fn resolve_orphaned_transactions(router: Router, stopping: CancellationToken) {
    let mut ticks = interval(TRANSACTIONS_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let resolve = async {
        loop {
            if router.shards().iter().any(Shard::is_failing_over) {
                sleep(ELECTION_TICK).await;
            } else {
                ticks.tick().await;
            }
            router.transactions().end_left_transactions().await;
        }
    };
    stopping.run_until_cancelled(resolve).await;
}

/// Periodically advances the replicated clock of each shard in which a key is due to expire. Keys
/// expire according to that clock.
pub async fn advance_clocks(router: Router, stopping: CancellationToken) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        // Ignore errors, because clients' writes already report a full queue or a failed disk. The
        // next tick retries.
        let proposed = router.shards().iter().filter_map(|shard| {
            let tick = shard.propose_tick().ok().flatten()?;
            let lag = move || shard.route().local_replica().map(|replica| replica.expiry_lag());
            Some(async move { tick.await.is_ok() && lag() > Some(TICK) })
        });

        // A tick waits for a quorum, which may never return if all nodes are stopping.
        let lagging = stopping.run_until_cancelled(join_all(proposed)).await;
        if lagging.is_some_and(|lagging| lagging.contains(&true)) {
            // More keys are due than one entry can expire.
            ticks.reset_immediately();
        }
    }
}
