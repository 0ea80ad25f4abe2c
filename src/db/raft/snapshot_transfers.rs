//! Tracks the snapshots that a leader is sending: their progress, recipients and priority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvstore_net::peers::{Progress, TransferStatus};
use parking_lot::Mutex;
use prometheus::IntCounter;

use super::types::ReplicaId;

/// The in-flight snapshot transfers to followers.
#[derive(Debug, Default)]
pub(super) struct SnapshotTransfers {
    running: Mutex<BTreeMap<ReplicaId, Arc<Progress>>>,
    /// The followers that were sent a snapshot, and may still need the entries after it.
    recipients: Mutex<BTreeSet<ReplicaId>>,
    /// The followers that a quorum depends on. Locked before `running`.
    urgent: Mutex<BTreeSet<ReplicaId>>,
    /// Counts completed transfers.
    pub(super) arrived: Option<IntCounter>,
}

impl SnapshotTransfers {
    /// Creates an empty set of snapshot transfers. Each completed transfer increments the `arrived`
    /// metric.
    pub(super) fn counted(arrived: IntCounter) -> Self {
        Self { arrived: Some(arrived), ..Self::default() }
    }

    /// Returns the lowest log index that a recipient of a snapshot has reached. `lagging` returns a
    /// follower's index while it is catching up. Other followers are forgotten after their transfer.
    pub(super) fn slowest_recipient(
        &self,
        lagging: impl Fn(ReplicaId) -> Option<u64>,
    ) -> Option<u64> {
        let running: BTreeSet<ReplicaId> = self.running.lock().keys().copied().collect();
        let mut recipients = self.recipients.lock();
        recipients.retain(|id| running.contains(id) || lagging(*id).is_some());
        recipients.iter().map(|id| lagging(*id).unwrap_or(0)).min()
    }

    /// Makes the running and future transfers to `followers` urgent, and all others ordinary.
    /// Returns true if a running transfer has become urgent.
    pub(super) fn set_urgent(&self, followers: BTreeSet<ReplicaId>) -> bool {
        let mut urgent = self.urgent.lock();
        *urgent = followers;

        let mut has_raised = false;
        for (follower, progress) in &*self.running.lock() {
            has_raised |= urgent.contains(follower) && !progress.is_urgent();
            progress.set_urgent(urgent.contains(follower));
        }
        has_raised
    }

    /// True if a snapshot is being sent to any follower.
    pub(super) fn is_sending(&self) -> bool {
        !self.running.lock().is_empty()
    }

    /// Returns the progress of each transfer.
    pub(super) fn copied(&self) -> BTreeMap<ReplicaId, TransferStatus> {
        let copies = self.running.lock();
        copies.iter().filter_map(|(id, copy)| Some((*id, copy.copied()?))).collect()
    }
}

/// A guard for one in-flight snapshot transfer, which unregisters the transfer when dropped.
pub(super) struct SnapshotTransfer<'a> {
    copies: &'a SnapshotTransfers,
    to: ReplicaId,
    pub(super) progress: Arc<Progress>,
}

impl<'a> SnapshotTransfer<'a> {
    pub(super) fn begin(copies: &'a SnapshotTransfers, to: ReplicaId) -> Self {
        let progress = Arc::<Progress>::default();
        let urgent = copies.urgent.lock();
        progress.set_urgent(urgent.contains(&to));
        copies.running.lock().insert(to, Arc::clone(&progress));
        drop(urgent);

        copies.recipients.lock().insert(to);
        Self { copies, to, progress }
    }
}

impl Drop for SnapshotTransfer<'_> {
    fn drop(&mut self) {
        let mut copies = self.copies.running.lock();
        // A later transfer to the same follower may have replaced this one in the map.
        if copies.get(&self.to).is_some_and(|copy| Arc::ptr_eq(copy, &self.progress)) {
            copies.remove(&self.to);
        }
    }
}
