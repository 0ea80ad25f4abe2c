//! Online resharding: copies the current layout (the **sources**) into the next layout (the
//! **targets**) while the sources keep serving, in the manner of a pre-copy live migration, and then
//! **switches**. The split of the initial shard is the case with one source.
//!
//! Rows go through the targets' logs like ordinary writes, so they are equally durable.
//! `docs/internals/sharding.md` lists the steps.
//!
//! | Job | Module |
//! |---|---|
//! | starting, repeating and giving up attempts | `coordinator` |
//! | the steps of one attempt | `attempt`, `switch` |
//! | finding the sources' leaders, and checking the targets | `survey` |
//! | running the copiers of one node | `job` |
//! | copying one source | `copier`, `chunk` |
//! | continuing the copy of an earlier attempt | `resumption`, `checkpoint` |
//! | comparing the copied rows with a majority | `verification`, `source_checks` |
//! | reopening a source after a failed switch | `watchdog` |
//! | the positions for the switch record | `log_positions` |
//! | preserving expiry times | `clocks` |
//! | the peer protocol | `messages`, `rpc` |
//! | reporting progress | `progress`, `stall` |
//! | disk space before and during the copy | `space`, `estimate`, `disk_guard` |
//!
//! # Invariants
//!
//! * The targets accept only the steps of their latest **attempt**. The sources accept only those of
//!   their latest **switch number**. Both numbers come from one counter in the cluster state.
//! * The layout switches only while the counter equals the number that closed all sources. A source
//!   reopens only after the counter has passed that number. By the time a target acknowledges a
//!   write, every linearizable read of a source therefore finds the source closed (`raft/state`).
//! * A source has at most one copier per attempt. A second copier would reuse the part numbers, and
//!   the targets would ignore its rows as duplicates.
//! * Only the end of its attempt interrupts a copier, so a failed switch loses no changed key.

mod attempt;
mod checkpoint;
mod chunk;
mod clocks;
mod coordinator;
mod copier;
mod disk_guard;
mod estimate;
mod job;
mod log_positions;
pub(crate) mod messages;
pub(crate) mod progress;
mod quota_marks;
mod resumption;
mod rpc;
mod source_checks;
pub(crate) mod space;
pub(crate) mod stall;
mod survey;
mod switch;
pub(in crate::node) mod verification;
mod watchdog;

use std::num::NonZeroU64;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use futures::StreamExt as _;
use futures::future::{join, join4};
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{ClusterState, ShardGroups, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;

use self::job::JobSlot;
use self::progress::CoordinatorStatus;
use self::stall::ReshardingStall;
use self::verification::witness::WitnessPermits;
use crate::node::Node;

/// Maximum number of groups that one operation addresses concurrently.
const FAN_OUT_MAX: usize = 128;

/// A node's state in memory. A restart loses it, which ends the attempt.
#[derive(Default)]
pub(in crate::node) struct Resharder {
    /// Set while this node is the coordinator.
    status: Mutex<Option<CoordinatorStatus>>,
    stall: Mutex<Option<ReshardingStall>>,
    jobs: JobSlot,
    witness_permits: WitnessPermits,
    /// The bytes per second that this node scans. Unlimited unless set.
    rate: OnceLock<NonZeroU64>,
    /// The bytes of all rows that this node's copiers have sent.
    sent_bytes: AtomicU64,
}

/// Performs this node's part in every resharding, until the task is cancelled.
pub(crate) async fn split(node: Arc<Node>) {
    let coordinator = Box::pin(coordinator::run(&node));
    let monitors = Box::pin(join(disk_guard::run(&node), stall::run(&node)));
    join4(monitors, coordinator, Box::pin(job::run(&node)), Box::pin(watchdog::run(&node))).await;
}

impl Node {
    /// Cancels the resharding at an operator's request. Returns false if none is in progress.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the layout has already switched.
    pub async fn cancel_split(&self) -> Result<bool> {
        self.meta().change(|state| state.cancel_split("an operator requested it")).await
    }
}

/// Identifies one resharding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Plan {
    sources: ShardGroups,
    targets: ShardGroups,
    /// Distinguishes a cancelled split of the initial shard from the next, which has the same ids.
    split_fence: u64,
}

impl Plan {
    fn of(state: &ClusterState) -> Option<Self> {
        let targets = state.next_groups()?;
        Some(Self { sources: state.current_groups(), targets, split_fence: state.split_fence() })
    }

    fn runs_in(self, state: &ClusterState) -> bool {
        Self::of(state) == Some(self)
    }

    /// True if this resharding runs, and the state records no other attempt than `attempt`.
    fn runs_attempt(self, attempt: u64, state: &ClusterState) -> bool {
        self.runs_in(state) && state.copy_attempt().is_none_or(|(latest, _)| latest <= attempt)
    }

    const fn has_one_source(self) -> bool {
        self.sources.layout.shards == 1
    }

    /// Changes the cluster state, unless this resharding has ended.
    async fn change<T>(
        self,
        node: &Node,
        transition: impl Fn(&mut ClusterState) -> Result<T, TransitionError>,
    ) -> Result<T> {
        let checked = |state: &mut ClusterState| {
            if !self.runs_in(state) {
                return Err(TransitionError("the resharding has ended".to_owned()));
            }
            transition(state)
        };
        node.meta().change(checked).await
    }
}

/// Waits until this node's cluster state meets `condition`.
async fn until_state(node: &Node, condition: impl Fn(&ClusterState) -> bool) {
    loop {
        let version = node.meta().version();
        if node.meta().state().is_some_and(|state| condition(&state)) {
            return;
        }
        node.meta().changed(version).await;
    }
}

/// Runs up to `limit` of the `operations` at a time, and returns their results in the order of
/// completion. Unlike `try_join_all`, returns the first error without waiting for earlier operations.
async fn run_all<T>(
    operations: Vec<impl Future<Output = Result<T>>>,
    limit: usize,
) -> Result<Vec<T>> {
    let mut waiting = operations.into_iter();
    let mut running: FuturesUnordered<_> = waiting.by_ref().take(limit).collect();

    let mut results = Vec::new();
    while let Some(result) = running.next().await {
        results.push(result?);
        running.extend(waiting.next());
    }
    Ok(results)
}

fn superseded() -> Error {
    Error::new(Reason::FailedPrecondition, "the attempt was cancelled or superseded")
}
