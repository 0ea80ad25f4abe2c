//! The progress of a resharding, which the coordinator keeps in memory and any node can query.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::messages::{Request, Response};
use super::stall::ReshardingStall;
use super::{Resharder, rpc};
use crate::node::Node;

/// The phases of an attempt, in order. A failed switch returns to [`Self::CatchingUp`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReshardingPhase {
    /// The targets are being created or emptied.
    #[default]
    Preparing,
    /// The sources are being scanned.
    Copying,
    /// Changed rows are being copied again.
    CatchingUp,
    /// The sources reject new cross-shard transactions.
    Draining,
    /// The sources reject all writes, and the last rows are being copied.
    Closing,
    /// The targets open, and the cluster state changes.
    Switching,
}

/// The progress of the running resharding.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReshardingProgress {
    /// The phase of the current attempt.
    pub phase: ReshardingPhase,
    /// The keys that the copy has scanned.
    pub copied_keys: u64,
    /// An estimate that is at least `copied_keys`, or 0 before the copy has started.
    pub total_keys: u64,
    /// The bytes that the copy has sent, including rows that it copied again.
    pub copied_bytes: u64,
    /// The attempts that discarded the copy, as far as the coordinator knows.
    pub restarts: u32,
    /// The attempts that continued the copy, as far as the coordinator knows.
    #[serde(default)]
    pub resumptions: u32,
    /// The switches that failed without restarting the copy.
    pub failed_switches: u32,
    /// Why the last attempt or switch failed, or why no attempt can start.
    pub last_error: Option<String>,
}

#[derive(Default)]
pub(super) struct CoordinatorStatus {
    pub(super) progress: ReshardingProgress,
    /// The number and deadline of the running switch.
    pub(super) switch: Option<(u64, Instant)>,
}

impl Resharder {
    /// Returns how long `bytes` take at `kvstore.cluster.move-rate`.
    pub(in crate::node) fn time_to_move(&self, bytes: u64) -> Duration {
        let micros = self.rate.get().map_or(0, |rate| bytes.saturating_mul(1_000_000) / rate.get());
        Duration::from_micros(micros)
    }

    pub(super) fn update_status(&self, update: impl FnOnce(&mut CoordinatorStatus)) {
        if let Some(status) = &mut *self.status.lock() {
            update(status);
        }
    }

    pub(super) fn enter(&self, phase: ReshardingPhase) {
        self.update_status(|status| status.progress.phase = phase);
    }

    pub(super) fn respond_with_status(&self) -> Response {
        let status = self.status.lock();
        let Some(CoordinatorStatus { progress, switch }) = &*status else { return Response::Done };

        let switch = switch.filter(|(_, deadline)| Instant::now() < *deadline);
        Response::Status { progress: progress.clone(), switch: switch.map(|(number, _)| number) }
    }
}

impl Node {
    /// Limits the bytes per second that this node scans for a resharding. Only the first call counts.
    pub fn set_resharding_rate(&self, rate: NonZeroU64) {
        self.resharder.rate.get_or_init(|| rate);
    }

    /// Returns the progress if this node is the coordinator.
    pub fn coordinated_resharding(&self) -> Option<ReshardingProgress> {
        self.resharder.status.lock().as_ref().map(|status| status.progress.clone())
    }

    /// Returns the stall of the running resharding, as this node last sampled it.
    pub fn resharding_stall(&self) -> Option<ReshardingStall> {
        self.resharder.stall.lock().clone()
    }

    /// Returns the bytes that this node's copiers have sent since it started.
    pub fn resharding_sent_bytes(&self) -> u64 {
        self.resharder.sent_bytes.load(Ordering::Relaxed)
    }

    /// Queries the coordinator for the progress. Returns `None` if no resharding runs or no
    /// coordinator responds.
    pub async fn resharding_progress(&self) -> Option<ReshardingProgress> {
        let state = self.meta.state().filter(|state| state.is_splitting())?;
        if let Some(progress) = self.coordinated_resharding() {
            return Some(progress);
        }

        // A coordinator that has not claimed an attempt yet leads the first source.
        let first = state.shard(state.current_groups().id(0))?;
        let mut peers: BTreeSet<_> = first.voters.values().collect();
        peers.extend(state.copy_attempt().map(|(_, coordinator)| coordinator));

        let mut responses: FuturesUnordered<_> =
            peers.into_iter().map(|peer| rpc::call(self, peer, Request::Status)).collect();
        while let Some(response) = responses.next().await {
            if let Some(Response::Status { progress, .. }) = response {
                return Some(progress);
            }
        }
        None
    }
}
