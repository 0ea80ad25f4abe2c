//! Background tasks of a node's shards: key expiry, change log retention, and the resolution of
//! orphaned transactions. The server and the simulation run the same tasks.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::Router;
use crate::cluster::Feature;
use crate::shard::ChangeLogLimits;

/// How often shards look for expired keys. A key is gone well within a second of its time.
const TICK: Duration = Duration::from_millis(200);

/// How often shards look whether they keep too many changes.
const HISTORY_TICK: Duration = Duration::from_secs(1);

/// How often shards look for transactions whose coordinator has died.
const TRANSACTIONS_TICK: Duration = Duration::from_millis(250);

/// Keeps the changes of all shards that are led here, once all nodes understand them. Also ends
/// snapshots that nobody reads.
pub(crate) async fn keep_histories(
    router: Router,
    allows: impl Fn(Feature) -> bool,
    limits: ChangeLogLimits,
    stopping: CancellationToken,
) {
    // A young node begins as soon as it may: its first callers want to watch.
    while !allows(Feature::Watch) {
        if stopping.run_until_cancelled(sleep(TICK)).await.is_none() {
            return;
        }
    }
    let mut ticks = interval(HISTORY_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        router.end_old_views();
        let led = router.shards().iter().filter(|shard| {
            shard.route().local_replica().is_some_and(|replica| replica.is_leader())
        });
        let kept = join_all(led.map(|shard| shard.keep_history(limits)));
        // Writers are told of a full queue or a failed disk. The next tick tries again.
        for error in stopping.run_until_cancelled(kept).await.into_iter().flatten() {
            if let Err(error) = error {
                tracing::debug!(%error, "the history of a shard is not changed yet");
            }
        }
    }
}

/// Ends transactions over several shards that are left over.
pub(crate) async fn end_transactions(router: Router, stopping: CancellationToken) {
    let mut ticks = interval(TRANSACTIONS_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        let _ = stopping.run_until_cancelled(router.end_left_transactions()).await;
    }
}

/// Advances the clock of each shard in which a key is due to expire.
pub(crate) async fn move_clocks(router: Router, stopping: CancellationToken) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        // Writers are told of a full queue or a failed disk. The next tick tries again.
        let moved = router.shards().iter().filter_map(|shard| shard.tick().ok().flatten());
        join_all(moved).await;
    }
}
