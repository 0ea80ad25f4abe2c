//! Snapshots, and cutting the log behind them. The node asks for both when the log has grown. A new
//! replica is another reason: it should not get the whole log.

use std::collections::BTreeSet;

use super::{Replica, ReplicaId, Status, TypeConfig};
use crate::raft::blocking::blocking;

impl Replica {
    /// Makes a snapshot, so that the log can be cut behind it.
    pub async fn snapshot(&self) {
        let Ok(raft) = self.raft() else {
            if let Err(error) = blocking(|| self.state.flush()) {
                tracing::error!(group = %self.group, %error, "no snapshot");
            }
            return;
        };
        if let Err(fatal) = raft.trigger().snapshot().await {
            tracing::error!(group = %self.group, %fatal, "no snapshot");
        }
    }

    /// Cuts the log behind the last snapshot, but keeps the last `keep` entries before it.
    pub async fn purge(&self, keep: u64) {
        if self.is_stopped_standalone() {
            // openraft may own the log by now.
            return;
        }
        let Ok(raft) = self.raft() else {
            // No other replica needs the earlier entries.
            if let Some(flushed) = self.state.flushed()
                && let Err(error) = self.log.purge_upto(flushed)
            {
                tracing::error!(group = %self.group, %error, "the log is not cut");
            }
            return;
        };
        let upto = self.with_metrics(|metrics| {
            let snapshot = metrics.snapshot.map_or(0, |log_id| log_id.index);
            let purged = metrics.purged.map_or(0, |log_id| log_id.index);
            snapshot.checked_sub(keep).filter(|upto| *upto > purged)
        });
        if let Some(upto) = upto
            && let Err(fatal) = raft.trigger().purge_log(upto).await
        {
            tracing::error!(group = %self.group, %fatal, "the log is not cut");
        }
    }

    /// Cuts a long log that goes back to the beginning, so that a new replica gets files instead.
    ///
    /// Files are sent at a bounded rate, and are written and synced in large pieces. Entries are
    /// replicated as fast as they can be read. Entries that a reachable replica lacks are kept. If
    /// this fails, the new replica gets entries.
    pub(super) async fn cut_for_newcomers(&self) {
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
        if let Err(error) = wait.metrics(covers_all, "a snapshot for a replica that comes").await {
            tracing::debug!(group = %self.group, %error, "the log is not cut for a replica that comes");
            return;
        }
        let answers = self.answering(self.settings.election_timeout);
        self.purge(lacked(&self.status(), &answers)).await;
    }
}

/// The number of entries before the snapshot's end that reachable replicas lack.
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
        assert_eq!(lacked(&[]), 0, "nobody else");
        assert_eq!(lacked(&[(2, Some(0)), (3, Some(10))]), 0, "the snapshot covers nothing of it");
        assert_eq!(lacked(&[(2, Some(12)), (3, Some(30))]), 20);
        assert_eq!(
            lacked(&[(2, Some(30)), (4, Some(80))]),
            20,
            "one that does not answer gets files"
        );
        assert_eq!(lacked(&[(2, None)]), 90, "nobody knows yet what it lacks");
    }
}
