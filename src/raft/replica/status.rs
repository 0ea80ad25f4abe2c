//! The state of a replica, as operators and the layers above see it.

use std::collections::BTreeMap;

use openraft::ServerState;
use openraft::errors::Fatal;

use super::{Consensus, Metrics, Replica};
use crate::peers::TransferStatus;
use crate::raft::types::{GroupId, LogId, NodeName, ReplicaId};

/// The state of a group, as one of its replicas knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The group.
    pub group: GroupId,
    /// The node that leads the group, as far as this one knows.
    pub leader: Option<NodeName>,
    /// True if this node leads the group.
    pub leads: bool,
    /// The term.
    pub term: u64,
    /// The nodes that hold a copy, by replica.
    pub replicas: BTreeMap<ReplicaId, NodeName>,
    /// The number of entries that each other replica lacks. Only the leader knows it.
    pub lag: BTreeMap<ReplicaId, Option<u64>>,
    /// Snapshots on their way to other replicas. Only the leader knows them.
    pub copies: BTreeMap<ReplicaId, TransferStatus>,
    /// Index of the last entry of the log here.
    pub last_index: u64,
    /// Index of the last entry applied here.
    pub applied_index: u64,
    /// Index of the last entry that a snapshot covers here.
    pub snapshot_index: u64,
    /// The reason why the group does no more work on this node.
    pub failed: Option<String>,
}

impl Replica {
    /// The state of the group, for operators.
    pub fn status(&self) -> Status {
        let status = self.with_metrics(|metrics| self.status_by(metrics));
        let Consensus::Alone(alone) = &self.consensus else { return status };
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
        Status {
            last_index: index(self.log.last_log_id()),
            applied_index: index(self.state.applied()),
            snapshot_index: index(self.state.flushed()),
            failed: alone.failure().cloned(),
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
        let leads = metrics.state == ServerState::Leader;
        // openraft shows a restarted leader as leader until it hears otherwise. A follower shows a
        // leader that has died.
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

    /// The reason why the group does no more work on this node, unless it was stopped.
    pub fn failure(&self) -> Option<String> {
        let why = match &self.consensus {
            Consensus::Alone(alone) => alone.failure().cloned(),
            Consensus::Raft(_) => self.with_metrics(|metrics| match &metrics.running_state {
                Ok(()) | Err(Fatal::Stopped) => None,
                Err(fatal) => Some(fatal.to_string()),
            }),
        };
        why.map(|why| format!("{} has failed: {why}", self.group))
    }
}
