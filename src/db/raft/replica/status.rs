//! A replica's status, for operators and higher layers.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use kvstore_net::peers::TransferStatus;
use openraft::ServerState;
use openraft::errors::Fatal;

use super::{Consensus, Metrics, Replica};
use crate::raft::types::{GroupId, LogId, NodeName, ReplicaId};

/// The status of a group, as seen by one of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The group.
    pub group: GroupId,
    /// The leader's node, if known.
    pub leader: Option<NodeName>,
    /// True if this node leads the group.
    pub leads: bool,
    /// The term.
    pub term: u64,
    /// The node of each replica.
    pub replicas: BTreeMap<ReplicaId, NodeName>,
    /// How many entries each other replica lags behind. Only set on the leader.
    pub lag: BTreeMap<ReplicaId, Option<u64>>,
    /// In-flight snapshot transfers to other replicas. Only set on the leader.
    pub copies: BTreeMap<ReplicaId, TransferStatus>,
    /// Index of the last entry in the local log.
    pub last_index: u64,
    /// Index of the last entry applied locally.
    pub applied_index: u64,
    /// Index of the last entry that the local snapshot covers.
    pub snapshot_index: u64,
    /// The error that stopped the group on this node, if any.
    pub failed: Option<String>,
}

impl Replica {
    /// The state of the group, for operators.
    pub fn status(&self) -> Status {
        let status = self.with_metrics(|metrics| self.status_by(metrics));
        let Consensus::Standalone(standalone) = &self.consensus else { return status };
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
        Status {
            last_index: index(self.log.last_log_id()),
            applied_index: index(self.state.applied()),
            snapshot_index: index(self.state.flushed()),
            failed: standalone.failure().cloned(),
            ..status
        }
    }

    fn status_by(&self, metrics: &Metrics) -> Status {
        let membership = metrics.membership_config.membership();
        let index = |log_id: &Option<LogId>| log_id.as_ref().map_or(0, |log_id| log_id.index);
        let last_index = metrics.last_log_index.unwrap_or(0);
        let lag = metrics.replication.iter().flatten().filter(|(id, _)| **id != self.id);
        let lag = lag.map(|(id, matched)| {
            (*id, matched.as_ref().map(|log_id| last_index.saturating_sub(log_id.index)))
        });

        let leads = metrics.state == ServerState::Leader && !self.is_deposed();
        // Do not report a stale leader from openraft's metrics. A former leader still names itself
        // after a restart, until it learns of a new leader, and a follower keeps naming a leader
        // that has died.
        let leader = metrics.current_leader;
        let leader = leader.filter(|id| (leads || *id != self.id) && self.is_led());

        Status {
            group: self.group,
            leader: leader.and_then(|id| membership.get_node(&id)).cloned(),
            leads,
            term: metrics.current_term,
            replicas: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            lag: lag.collect(),
            copies: self.copies.copied(),
            last_index,
            applied_index: index(&metrics.last_applied),
            snapshot_index: index(&metrics.snapshot),
            failed: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// True if this replica is sending a snapshot, which a change of leader would abort.
    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.copies.is_sending()
    }

    /// Returns the error that made the group fail on this node. A normal stop does not count.
    pub fn failure(&self) -> Option<String> {
        let why = match &self.consensus {
            Consensus::Standalone(standalone) => standalone.failure().cloned(),
            Consensus::Raft(_) => self.with_metrics(|metrics| match &metrics.running_state {
                Ok(()) | Err(Fatal::Stopped) => None,
                Err(fatal) => Some(fatal.to_string()),
            }),
        };
        why.map(|why| format!("{} has failed: {why}", self.group))
    }

    /// True if too many voters are unreachable from this node for the others to form a quorum.
    pub fn is_in_minority(&self) -> bool {
        let (voters, missing) = self.missing_voters();
        !missing.is_empty() && 2 * missing.len() >= voters
    }

    /// Returns the number of terms in which this replica has seen a leader since it was opened.
    pub fn leaders_seen(&self) -> u64 {
        self.leaders_seen.load(Ordering::Relaxed)
    }

    /// Returns true if this voter or learner is running, and has committed entries to apply.
    pub fn has_entries_to_apply(&self) -> bool {
        let committed =
            self.with_metrics(|it| it.local_committed.filter(|_| it.running_state.is_ok()));
        committed.is_some_and(|committed| committed.index > self.applied_index())
    }

    /// Returns the index of the last entry that has been removed from the log.
    pub fn purged_index(&self) -> Option<u64> {
        self.with_metrics(|metrics| metrics.purged.map(|log_id| log_id.index))
    }
}
