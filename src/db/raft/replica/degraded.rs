//! How a replica behaves on, or beside, a node that is degraded (`node/health`).
//!
//! Every rule here only rejects a message or a role. Raft tolerates that like a lost message, so
//! no rule can affect safety.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;

use super::Replica;
use crate::raft::health::{Degradation, HealthTable};
use crate::raft::message::Request;
use crate::raft::types::{NodeName, ReplicaId};

impl Replica {
    /// Connects the replica to its node's health reports.
    pub(crate) fn set_health_table(&self, table: &Arc<HealthTable>) {
        self.health.get_or_init(|| Arc::clone(table));
    }

    fn degradation(&self) -> Option<Degradation> {
        self.health.get()?.degradation()
    }

    pub(super) fn is_peer_degraded(&self, node: &NodeName) -> bool {
        self.health.get().is_some_and(|table| table.is_peer_degraded(node))
    }

    /// Returns the index of the last entry. Does not lock the log, which may be waiting for the disk.
    pub(crate) fn last_index(&self) -> u64 {
        self.with_metrics(|metrics| metrics.last_log_index.unwrap_or(0))
    }

    /// Returns true while this leader transfers a snapshot. Does not lock the log either.
    pub(crate) fn sends_snapshot(&self) -> bool {
        !self.copies.copied().is_empty()
    }

    /// Returns the index of the first committed entry that this voter has yet to apply.
    pub(crate) fn next_to_apply(&self) -> Option<u64> {
        let committed = self.with_metrics(|metrics| {
            let votes = metrics.state != ServerState::Learner && metrics.running_state.is_ok();
            metrics.local_committed.filter(|_| votes)
        })?;
        let next = self.state.applied().map_or(0, |applied| applied.index + 1);
        (next <= committed.index).then_some(next)
    }

    /// Returns true if this node is degraded, or has recently delayed writes by more than `limit`.
    pub(crate) fn delays_writes(&self, limit: Duration) -> bool {
        self.health.get().and_then(|table| table.own()).is_some_and(|own| {
            own.degradation.is_some() || own.sample.sync_latency.max(own.sample.apply_delay) > limit
        })
    }

    /// Returns true if this replica must not count as the leader, whatever openraft reports.
    /// openraft publishes a new role only after it has synced the new leader's vote, so on a hung
    /// disk it would report the old role forever.
    pub(super) fn is_deposed(&self) -> bool {
        self.degradation().is_some() && self.last_contact.silence() > self.settings.election_timeout
    }

    /// Returns why the health of this node or of `sender` rules out `request`, if it does.
    pub(super) fn health_objection(&self, sender: ReplicaId, request: &Request) -> Option<&str> {
        match request {
            Request::Append(_) if self.is_disk_hung() => Some("this replica's disk hangs"),
            Request::Append(request) if !self.admit_entries(request) => {
                Some("this replica has no disk space for the entries")
            }
            Request::PreVote(_) if self.opposes(sender) => Some("the candidate's node is degraded"),
            _ => None,
        }
    }

    /// Returns true if this node's disk hangs. The replica then rejects AppendEntries, because the
    /// entries would pile up in memory.
    fn is_disk_hung(&self) -> bool {
        self.degradation().is_some() && !self.is_disk_responsive()
    }

    /// Returns true if this node's syncs are known to complete before a request gives up.
    fn is_disk_responsive(&self) -> bool {
        let own = self.health.get().and_then(|table| table.own());
        own.is_some_and(|own| own.sample.sync_latency <= self.settings.patience())
    }

    /// Returns true if `candidate` is degraded and the healthy voters can elect a leader themselves.
    fn opposes(&self, candidate: ReplicaId) -> bool {
        let Some(table) = self.health.get() else { return false };
        self.node_of(candidate).is_some_and(|node| table.is_peer_degraded(&node))
            && table.has_healthy_quorum(&self.settings.node, &self.voter_nodes())
    }

    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.state.applied().map_or(0, |applied| applied.index)
    }
}
