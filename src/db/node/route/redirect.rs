//! Redirects the commands of retired routes to the current layout, in the order of their arrival.
//!
//! At a switch, a put may still be in flight to its closed source while the next put of the same key
//! already enters the target's queue. The targets therefore hold the commands of local clients during
//! a [`Handover`], until the sources have returned theirs. That usually takes no time or one round
//! trip. A put or delete that returns after the handover's timeout is rejected instead.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{KeyGroups, placement_hash, slice_of};
use kvstore_core::command::{Change, Command};
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::Key;
use tokio::time::{Instant, sleep};

use super::ShardRoute;
use crate::raft::queued::{Origin, QueuedCommands};
use crate::raft::types::spawn;

/// Interval between two checks for batches in flight.
const IN_FLIGHT_POLL: Duration = Duration::from_millis(1);

/// Where a retired route sends its commands. The default rejects all commands.
#[derive(Default)]
pub(super) struct Redirect {
    /// The routes of the current layout, by position.
    pub(super) targets: Arc<[Arc<ShardRoute>]>,
    pub(super) key_groups: Option<KeyGroups>,
    /// True if the retired shard owned all keys, so that none of its batches has other parts.
    pub(super) has_whole_batches: bool,
}

impl Redirect {
    /// Queues a command for the shard that owns its keys, or rejects it.
    pub(super) fn queue(&self, queued: QueuedCommands) {
        let target = match &queued.origin {
            Origin::Caller { command, .. } => self.target_of(command),
            // The forwarding node redirects its commands once it learns of the switch.
            Origin::Node { .. } => None,
        };

        match target.and_then(|route| route.active.get()) {
            Some(active) => active.queue.inherit(queued),
            None => queued.refuse(retired()),
        }
    }

    /// Returns `None` for a command that the router must plan again.
    fn target_of(&self, command: &Command) -> Option<&Arc<ShardRoute>> {
        let is_redirected = match &command.change {
            Change::Put { .. } | Change::Delete { .. } => true,
            // The parts of a batch share its request id. A target that merges their shards would
            // take one part for the whole batch.
            Change::PutMany { .. } => self.has_whole_batches || command.request_id.is_none(),
            // The target may not be the lease's home, and would report a live lease as missing.
            Change::Txn(txn) => txn.leases().next().is_none(),
            Change::DeleteMany { .. }
            | Change::Lease(_)
            | Change::Etcd(_)
            | Change::KeyHistory(_)
            | Change::Quota(_)
            | Change::Index(_)
            | Change::Tick
            | Change::Check { .. }
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::History(_)
            | Change::TxnStep(..) => false,
        };
        if !is_redirected || self.targets.is_empty() {
            return None;
        }

        // Only two-phase commit keeps a write atomic if its keys now span several shards.
        let mut positions = command.change.keys().into_iter().map(|key| self.position(key));
        let first = positions.next().unwrap_or(0);
        positions.all(|position| position == first).then(|| &self.targets[first])
    }

    fn position(&self, key: &Key) -> usize {
        let shards = u32::try_from(self.targets.len()).expect("the shard count fits in a u32");
        slice_of(placement_hash(key.as_bytes(), self.key_groups), shards) as usize
    }
}

/// Holds the local commands of the targets until it is dropped.
pub(super) struct Handover {
    sources: Vec<Arc<ShardRoute>>,
    targets: Arc<[Arc<ShardRoute>]>,
}

impl Handover {
    /// Must be called before the router can see `targets` as the current layout.
    pub(super) fn begin(sources: Vec<Arc<ShardRoute>>, targets: Arc<[Arc<ShardRoute>]>) -> Self {
        for active in targets.iter().filter_map(|route| route.active.get()) {
            active.queue.hold();
        }
        Self { sources, targets }
    }

    /// Ends the handover once the sources, which must be retired, have no commands left, or after
    /// `limit`.
    pub(super) fn finish_within(mut self, limit: Duration) {
        assert!(self.sources.iter().all(|route| route.was_split()), "the sources are retired");
        if self.drain_sources() {
            return;
        }

        let deadline = Instant::now() + limit;
        spawn(async move {
            while !self.drain_sources() && Instant::now() < deadline {
                sleep(IN_FLIGHT_POLL).await;
            }
        });
    }

    /// Redirects the commands that wait for locks. Returns true once nothing is in flight either.
    fn drain_sources(&mut self) -> bool {
        self.sources.retain(|route| {
            let Some(active) = route.active.get() else { return false };

            // Check twice, because the route's task can add or take lock waiters concurrently.
            let was_busy = active.has_batches();
            active.requeue_lock_waiters(retired);
            was_busy || active.has_batches()
        });
        self.sources.is_empty()
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        for active in self.sources.iter().filter_map(|route| route.active.get()) {
            active.queue.reject_overtaken();
        }
        for active in self.targets.iter().filter_map(|route| route.active.get()) {
            active.queue.release();
        }
    }
}

/// The error for a command that is not redirected.
pub(super) fn retired() -> Error {
    Error::new(Reason::NoLeader, "the cluster switched to new shards during the write; retry it")
}
