//! Log compaction: takes snapshots and purges the entries that they cover.
//!
//! The node triggers compaction when the log has grown. Adding a replica also triggers it, so that
//! the new replica receives a snapshot instead of the entire log.

use std::collections::BTreeSet;

use super::{Replica, ReplicaId, Status, TypeConfig};
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::blocking;

/// The highest index that openraft was requested to purge, and the term of that request.
#[derive(Default)]
pub(super) struct PurgeRequest {
    index: u64,
    term: u64,
}

impl Replica {
    /// Takes a snapshot, so that the entries it covers can be purged.
    pub async fn snapshot(&self) {
        let Ok(raft) = self.raft() else {
            if let Err(error) = blocking(|| self.state.flush()) {
                tracing::error!(group = %self.group, %error, "failed to take a snapshot");
            }
            return;
        };
        if let Err(fatal) = raft.trigger().snapshot().await {
            tracing::error!(group = %self.group, %fatal, "failed to take a snapshot");
        }
    }

    /// Purges the entries that the latest snapshot covers, except for the last `keep` of them and
    /// those that the recipient of a snapshot still needs.
    pub async fn purge(&self, keep: u64) {
        self.purge_at_least(0, keep).await;
    }

    /// Returns the last entry that every reachable follower has, or `u64::MAX` if this replica has
    /// no such followers. A follower with a full disk does not count, because it may never catch up.
    pub(crate) fn replicated_index(&self) -> u64 {
        let status = self.status();
        let full = self.settings.room.full_peers();
        let mut answers = self.answering(self.settings.election_timeout);
        answers.retain(|replica| status.replicas.get(replica).is_none_or(|it| !full.contains(it)));

        let lags = status.lag.iter().filter(|(replica, _)| answers.contains(replica));
        let matched = lags.map(|(_, lag)| lag.map_or(0, |lag| status.last_index - lag));
        matched.min().unwrap_or(u64::MAX)
    }

    /// Returns the last entry that the recipients of snapshots have, or `u64::MAX` if each of them
    /// has reached `index` or is unresponsive. Purging later entries would make them need another
    /// snapshot, and a large shard under constant writes would never catch up.
    fn snapshot_recipients_index(&self, index: u64) -> u64 {
        let lagging = |id: ReplicaId| {
            let status = self.status();
            let matched = status.lag.get(&id)?.map_or(0, |lag| status.last_index - lag);
            let responds = self.answering(self.settings.election_timeout).contains(&id);
            (responds && matched < index).then_some(matched)
        };
        self.copies.slowest_recipient(lagging).unwrap_or(u64::MAX)
    }

    /// Like [`Self::purge`], but does not keep covered entries up to and including `index`.
    pub(crate) async fn purge_at_least(&self, index: u64, keep: u64) {
        if self.is_stopped_standalone() {
            // A stopped standalone replica must not purge the log, because a restarted replica that
            // runs openraft may now own the log.
            return;
        }

        let Ok(raft) = self.raft() else {
            // A standalone replica keeps no extra entries, because it has no followers.
            if let Some(flushed) = self.state.flushed()
                && let Err(error) = self.log.purge_upto(flushed)
            {
                tracing::error!(group = %self.group, %error, "failed to compact the log");
            }
            return;
        };

        let (snapshot, purged) = self.with_metrics(|metrics| {
            let snapshot = metrics.snapshot.map_or(0, |log_id| log_id.index);
            (snapshot, metrics.purged.map_or(0, |log_id| log_id.index))
        });
        let unneeded = snapshot.saturating_sub(keep);
        let unneeded = unneeded.min(self.snapshot_recipients_index(unneeded));
        let upto = unneeded.max(index.min(snapshot));
        if upto <= purged {
            return;
        }

        if self.renews_abandoned_purge(upto) {
            self.snapshot().await;
        } else if let Err(fatal) = raft.trigger().purge_log(upto).await {
            tracing::error!(group = %self.group, %fatal, "failed to compact the log");
        }
    }

    /// Records a request to purge up to `index`, and returns true if it needs a new snapshot.
    ///
    /// A leader postpones a purge while it is sending the entries. If it then steps down, openraft
    /// ignores repeated requests, and resumes the purge only after a newer snapshot. An idle group
    /// would never take one, and would pin all later segments of the shared log.
    fn renews_abandoned_purge(&self, index: u64) -> bool {
        let term = self.with_metrics(|metrics| metrics.current_term);
        let has_new_entries = self.with_metrics(|metrics| metrics.last_applied > metrics.snapshot);

        let mut last = self.last_purge.lock();
        if index > last.index {
            *last = PurgeRequest { index, term };
        }

        let is_abandoned = term > last.term && has_new_entries;
        if is_abandoned {
            last.term = term;
        }
        is_abandoned && !injected_bugs::is(Bug::AbandonedPurge)
    }

    /// Compacts a large log that has never been purged, so that a new replica receives a snapshot
    /// instead of entries.
    ///
    /// Snapshot files are rate-limited, and are written and synced in large chunks, whereas entries
    /// are replicated as fast as they can be read. Entries that a reachable replica still needs are
    /// kept. If compaction fails, the new replica receives entries.
    pub(super) async fn compact_for_new_replica(&self) {
        let long = |bytes| bytes > self.settings.log_sent_bytes;
        if !self.log.bytes_from_the_beginning().is_some_and(long) {
            return;
        }

        let status = self.status();
        self.snapshot().await;
        let covers_all = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            metrics.snapshot.is_some_and(|at| at.index >= status.applied_index)
        };
        let Ok(raft) = self.raft() else { return };
        let wait = raft.wait(Some(self.settings.patience()));
        if let Err(error) =
            wait.metrics(covers_all, "the snapshot covers all applied entries").await
        {
            tracing::debug!(group = %self.group, %error, "failed to compact the log for a new replica");
            return;
        }

        let answers = self.answering(self.settings.election_timeout);
        self.purge(lacked(&self.status(), &answers)).await;
    }
}

/// Returns how many of the entries covered by the snapshot are still needed by a reachable replica.
fn lacked(status: &Status, answers: &BTreeSet<ReplicaId>) -> u64 {
    let lags = status.lag.iter().filter(|(replica, _)| answers.contains(replica));
    let lag = lags.map(|(_, lag)| lag.unwrap_or(status.last_index)).max().unwrap_or(0);
    lag.saturating_sub(status.last_index.saturating_sub(status.snapshot_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_reachable_replicas_lack_are_kept() {
        let lacked = |lag: &[(ReplicaId, Option<u64>)]| {
            let lag = lag.iter().copied().collect();
            let status = Status { lag, last_index: 100, snapshot_index: 90, ..Status::default() };
            super::lacked(&status, &BTreeSet::from([1, 2, 3]))
        };
        assert_eq!(lacked(&[]), 0, "no followers");
        assert_eq!(lacked(&[(2, Some(0)), (3, Some(10))]), 0, "all are past the snapshot");
        assert_eq!(lacked(&[(2, Some(12)), (3, Some(30))]), 20);
        assert_eq!(
            lacked(&[(2, Some(30)), (4, Some(80))]),
            20,
            "an unresponsive replica gets a snapshot"
        );
        assert_eq!(lacked(&[(2, None)]), 90, "an unknown lag keeps all entries");
    }
}
