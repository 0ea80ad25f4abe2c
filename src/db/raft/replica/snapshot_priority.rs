//! Lifts the rate limit of a snapshot transfer while the group's quorum depends on its recipient.
//!
//! The limit protects the latency of client requests. It has no purpose while no write can commit,
//! for example when one of three voters is down and another needs a snapshot.

use std::collections::BTreeSet;

use super::quorum::is_majority;
use super::{Metrics, Replica};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{NodeName, ReplicaId};

impl Replica {
    /// Returns true if this leader has purged entries that `follower` has not acknowledged.
    pub(super) fn needs_snapshot(&self, follower: ReplicaId) -> bool {
        follower != self.id && self.with_metrics(|metrics| lacks_purged_entries(metrics, follower))
    }

    fn voters_needing_snapshot(&self) -> BTreeSet<ReplicaId> {
        self.with_metrics(|metrics| {
            let followers = metrics.membership_config.voter_ids().filter(|id| *id != self.id);
            followers.filter(|id| lacks_purged_entries(metrics, *id)).collect()
        })
    }

    /// Decides which transfers are urgent. Called once per heartbeat interval.
    pub(super) fn prioritize_snapshots(&self) {
        let mut urgent = self.voters_needing_snapshot();
        if !urgent.is_empty()
            && (self.has_quorum_without(&urgent) || injected_bugs::is(Bug::ThrottledQuorum))
        {
            urgent.clear();
        }

        if self.copies.set_urgent(urgent) {
            tracing::info!(group = %self.group, "sending a snapshot without a rate limit, because the quorum depends on it");
        }
    }

    /// Returns true if the voters other than `excluded` can commit entries. A voter with a full or
    /// slow disk does not count, although it acknowledges heartbeats.
    fn has_quorum_without(&self, excluded: &BTreeSet<ReplicaId>) -> bool {
        let full = self.settings.room.full_peers();
        let is_healthy = |node: NodeName| {
            self.settings.transport.reaches(&node)
                && !full.contains(&node)
                && !self.is_peer_degraded(&node)
        };

        let mut available = &self.answering(self.settings.election_timeout) - excluded;
        available.retain(|id| *id == self.id || self.node_of(*id).is_some_and(is_healthy));
        self.with_server(|metrics| is_majority(metrics.membership_config.membership(), &available))
    }

    /// Returns the nodes whose voters need a snapshot. Empty unless this replica is the leader.
    pub fn nodes_needing_snapshot(&self) -> BTreeSet<NodeName> {
        self.voters_needing_snapshot().into_iter().filter_map(|id| self.node_of(id)).collect()
    }
}

fn lacks_purged_entries(metrics: &Metrics, follower: ReplicaId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&follower));
    matched.is_some_and(|matched| *matched < metrics.purged)
}
