//! The catalogs of indexes, history policies and quotas, which all reach the shards in the same way.
//!
//! 1. The meta group commits a change, and the node that took the request publishes it to the shards.
//! 2. Each leader also compares its shard with the cluster's catalogs (`task`), so nothing depends on
//!    that node. The leader then brings the existing keys in line, in paced steps.
//!
//! After a recovery or a node copy, only the shards have the catalogs. The cluster then adopts the
//! highest generation, because the shards would ignore a lower one.

mod task;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_core::command::Command;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::Metrics;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::task::Jobs;
pub use self::task::maintain_catalogs;
use super::typed_read::Read;
use super::{Freshness, Router, wait};
use crate::node::Node;
use crate::raft::Replica;
use crate::shard::Shard;

/// How long a request waits for a shard that it can do without.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(2);

/// Timeout of one step, so that a shard without a quorum does not block the others.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// After a step that only searched, a job pauses this many times as long as the step took.
const SEARCH_PAUSE_FACTOR: u32 = 19;

/// Definitions that are part of the cluster state, and of which each shard has a copy.
pub trait Catalog: Clone + Default + PartialEq + Send + Sync {
    /// Returns the cluster's catalog.
    fn of(state: &ClusterState) -> &Self;

    /// Returns a shard's catalog, or `None` if the shard never had one.
    fn of_replica(replica: &Replica) -> Option<Arc<Self>>;

    /// Reads the catalogs of the shards that respond.
    fn of_shards(
        router: &Router,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Self>>> + Send;

    /// Returns the number of changes so far.
    fn generation(&self) -> u64;

    /// Makes this the cluster's catalog if it is newer.
    fn adopt_into(&self, state: &mut ClusterState);

    /// Returns the command that gives a shard this catalog.
    fn command(&self) -> Command;
}

/// Returns when to stop waiting for shards, early enough to respond before `deadline`.
pub fn shard_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + SHARD_WAIT_MAX.min(deadline.saturating_duration_since(now) / 2)
}

/// Publishes the catalogs of indexes, history policies and quotas to the shards.
#[derive(Clone, Copy)]
pub struct Catalogs<'a> {
    pub(super) router: &'a Router,
}

impl<'a> Catalogs<'a> {
    /// Commits a `transition` of the catalog `C`. Returns its result with the resulting catalog.
    ///
    /// # Errors
    ///
    /// As [`Meta::change`](crate::node::Meta::change).
    pub async fn change_catalog<C: Catalog, T>(
        self,
        node: &Node,
        transition: &(dyn Fn(&mut ClusterState) -> Result<T, TransitionError> + Sync),
        deadline: Instant,
    ) -> Result<(T, C)> {
        let mut inherited = Vec::new();
        if node.meta().state().is_none_or(|state| C::of(&state).generation() == 0) {
            inherited = C::of_shards(self.router, shard_deadline(deadline)).await?;
        }

        let change = |state: &mut ClusterState| {
            for catalog in &inherited {
                catalog.adopt_into(state);
            }
            Ok((transition(state)?, C::of(state).clone()))
        };
        node.meta().change(change).await
    }

    /// Sends a changed catalog to the shards of both layouts, so that it applies to the next request.
    /// Errors are ignored, because each shard's leader also follows the cluster's catalog.
    pub async fn publish_catalog<C: Catalog>(self, catalog: &C, deadline: Instant) {
        if catalog.generation() == 0 {
            return;
        }

        let deadline = shard_deadline(deadline);
        let publish =
            async |shard: &Shard| wait(shard.propose_command(catalog.command())?, deadline).await;
        join_all(self.router.live_shards().map(publish)).await;
    }

    /// Runs `read` on one replica of each shard that responds. Also returns the number of shards.
    pub(super) async fn read_available<T>(
        self,
        read: &Read<T>,
        deadline: Instant,
    ) -> Result<(u32, Vec<T>)> {
        self.router
            .across_switches(async |slices| {
                let shards = (slices, slices.shards().collect());
                Ok((
                    slices.count,
                    self.router.gather(read, shards, Freshness::Stale, deadline).await?.result,
                ))
            })
            .await
    }

    /// Returns the shards that this node leads, and whose catalog differs from the cluster's.
    pub(super) fn misaligned_shards<C: Catalog>(
        self,
        catalog: &C,
    ) -> impl Iterator<Item = &'a Shard> {
        self.router.live_shards().filter(move |shard| {
            let leader = shard.route().local_replica().filter(|replica| replica.is_leader());
            leader.is_some_and(|replica| {
                C::of_replica(&replica).map_or(catalog.generation() > 0, |own| *own != *catalog)
            })
        })
    }
}

/// Returns the cluster state, if `shard` should follow its catalog. If the shard's catalog is newer,
/// the cluster adopts that instead.
pub(super) async fn state_to_follow<C: Catalog>(
    shard: &Shard,
    node: &Node,
) -> Result<Option<Arc<ClusterState>>> {
    let Some(state) = node.meta().state() else { return Ok(None) };

    let own = shard.route().local_replica().and_then(|replica| C::of_replica(&replica));
    let Some(newer) = own.filter(|own| own.generation() > C::of(&state).generation()) else {
        return Ok(Some(state));
    };

    // Usually this node's copy of the cluster state only lags, and the transition changes nothing.
    let adopt = |state: &mut ClusterState| {
        newer.adopt_into(state);
        Ok(None)
    };
    node.meta().change(adopt).await
}

/// Makes the catalogs of `shard` and of the cluster agree.
pub(super) async fn align<C: Catalog>(shard: &Shard, node: &Node) -> Result<()> {
    let Some(state) = bounded(state_to_follow::<C>(shard, node)).await? else { return Ok(()) };
    bounded(shard.propose_command(C::of(&state).command())?).await.map(drop)
}

/// Fails `step` after [`STEP_TIMEOUT`].
async fn bounded<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Error::new(Reason::DeadlineExceeded, "the step timed out");
    timeout(STEP_TIMEOUT, step).await.map_err(late)?
}

/// What one step of a backfill, a sweep or a recount did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepResult {
    /// There was nothing to do.
    Idle,
    Advanced,
    /// The step looked for work in a part of the keys, and found none.
    Searched,
}

/// Limits the concurrency and the rate of one kind of step on a node.
pub(super) struct Pacer<'a> {
    permits: Semaphore,
    metrics: &'a Metrics,
}

impl<'a> Pacer<'a> {
    /// Allows `steps_max` steps at a time, which yield to the requests that `metrics` counts.
    pub(super) const fn new(steps_max: usize, metrics: &'a Metrics) -> Self {
        Self { permits: Semaphore::const_new(steps_max), metrics }
    }

    /// Runs `step`, and pauses afterwards. Returns false if there was nothing to do.
    pub(super) async fn run(
        &self,
        node: &Node,
        step: impl Future<Output = Result<StepResult>>,
    ) -> Result<bool> {
        let permit = self.permits.acquire().await;
        let started = Instant::now();
        let result = bounded(step).await?;

        match result {
            StepResult::Idle => {}
            // The permit includes this pause, so the rate does not grow with the number of shards.
            StepResult::Searched => {
                sleep(STEP_TIMEOUT.min(started.elapsed() * SEARCH_PAUSE_FACTOR)).await;
            }
            StepResult::Advanced => {
                drop(permit);
                // This leaves half of the shard's time to clients.
                if self.has_clients(node) {
                    sleep(started.elapsed()).await;
                }
            }
        }
        Ok(result != StepResult::Idle)
    }

    pub(super) fn has_clients(&self, node: &Node) -> bool {
        node.activity.has_active_clients(self.metrics)
    }
}
