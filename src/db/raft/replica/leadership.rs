//! Tracks a group's leader, and reports the unreachable nodes when there is no quorum.
//!
//! openraft keeps reporting the last leader that a replica followed, even if that leader has died.
//! This module therefore records when a follower last had contact with its leader, or a leader with
//! a quorum. An election should finish within [`Settings::patience`](super::Settings::patience),
//! and requests wait that long for it. After that, a replica without a leader checks which nodes
//! are reachable. If they are not a quorum, no leader can be elected, and requests fail
//! immediately.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Replica;
use crate::raft::message::{Rejection, Reply};
use crate::raft::types::{LeaderId, NodeName, ReplicaId};

/// The leadership state of a group, as seen by one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leadership {
    /// The group has a leader, or had one a moment ago.
    Led,
    /// The group has no leader, but enough voters can be reached to elect one.
    Electing,
    /// The group has no leader and can elect none, because these nodes cannot be reached.
    Missing(Vec<NodeName>),
}

/// The current leader: this replica, or one on another node.
pub(crate) enum Leader {
    Here,
    There(ReplicaId, NodeName),
}

/// The time of a follower's last contact with its leader, or of a leader's last contact with a
/// quorum.
#[derive(Debug)]
pub(super) struct LastLeaderContact {
    /// The time of the last contact, or the replica's start time if there has been none.
    at: Mutex<Instant>,
    /// The longest recent interval between two contacts, in milliseconds.
    longest_gap_ms: AtomicU64,
    /// True once there has been any contact.
    ever: AtomicBool,
    /// True if the replica had no leader when it last checked.
    leaderless: AtomicBool,
}

impl LastLeaderContact {
    pub(super) fn new() -> Self {
        let ever = AtomicBool::new(false);
        let leaderless = AtomicBool::new(false);
        Self { at: Mutex::new(Instant::now()), longest_gap_ms: AtomicU64::new(0), ever, leaderless }
    }

    /// Records the time of a contact with the leader or, if this replica is the leader, with a
    /// quorum.
    pub(super) fn note(&self, at: Instant) {
        let mut last = self.at.lock();
        let gap = at.saturating_duration_since(*last).as_millis();
        self.longest_gap_ms.fetch_max(gap.try_into().unwrap_or(u64::MAX), Ordering::AcqRel);
        *last = at;
        self.ever.store(true, Ordering::Release);
    }

    /// Returns the longest interval between two contacts that has ended since the previous call.
    pub(super) fn take_longest_gap(&self) -> Duration {
        Duration::from_millis(self.longest_gap_ms.swap(0, Ordering::AcqRel))
    }

    pub(super) fn at(&self) -> Instant {
        *self.at.lock()
    }

    pub(super) fn silence(&self) -> Duration {
        self.at().elapsed()
    }

    /// Marks the replica as leaderless if the last contact was more than `max_silence` ago, and
    /// clears the mark otherwise.
    pub(super) fn update_leaderless(&self, max_silence: Duration) {
        self.leaderless.store(self.silence() > max_silence, Ordering::Release);
    }
}

impl Replica {
    /// Returns true if this replica believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        !self.is_quiesced_follower()
            && self.with_server(|it| {
                it.state == ServerState::Leader && it.current_leader == Some(self.id)
            })
            && !self.is_deposed()
    }

    /// Returns this replica's leader id (term and replica id) if it is the leader. If two calls
    /// return the same id, no entry from a newer leader arrived between them, because a replica
    /// stores a new leader's vote before it stores that leader's entries.
    pub(crate) fn leader_term(&self) -> Option<LeaderId> {
        let vote = self.log.vote().filter(|_| self.is_leader())?;
        (vote.leader_id.node_id == self.id).then_some(vote.leader_id)
    }

    /// As [`Self::leader_term`], but only while the leader can accept writes: the shard is open, its
    /// clock is synchronized, and a quorum has responded within the election timeout.
    pub(crate) fn serving_term(&self) -> Option<LeaderId> {
        let leader = self.leader_term()?;
        let has_quorum = || self.last_contact.silence() <= self.settings.election_timeout;
        let is_ready = self.is_alone() || self.clock_is_ready(leader.term) && has_quorum();
        (is_ready && !self.state.is_closed()).then_some(leader)
    }

    /// Returns the leader known to this replica.
    pub(crate) fn leader(&self) -> Option<Leader> {
        self.with_server(|metrics| {
            let leader = metrics.current_leader?;
            if leader == self.id {
                // After a restart, openraft still names this replica as the leader if it led
                // before, so check the server state too.
                let leads = metrics.state == ServerState::Leader && !self.is_deposed();
                return leads.then_some(Leader::Here);
            }
            let node = metrics.membership_config.membership().get_node(&leader)?.clone();
            Some(Leader::There(leader, node))
        })
    }

    pub(crate) fn refuse_not_leader(&self) -> Reply {
        let leader = match self.leader() {
            Some(Leader::There(_, node)) => Some(node),
            _ => None,
        };
        Reply::Refused(Rejection::NotLeader(leader))
    }

    pub(super) fn no_leader(&self) -> Error {
        Error::new(Reason::NoLeader, format!("{} has no leader now", self.group))
    }

    pub(crate) fn no_quorum(&self) -> Error {
        Error::new(Reason::NoQuorum, format!("{}: the leader currently has no quorum", self.group))
    }

    /// Returns true if this replica has had recent contact with a leader. For a leader, being
    /// elected counts as contact with a quorum.
    pub(super) fn is_led(&self) -> bool {
        self.is_alone()
            || self.is_asleep()
            || self.last_contact.silence() <= self.settings.patience()
                && (self.last_contact.ever.load(Ordering::Acquire) || self.is_leader())
    }

    /// Returns the group's leadership state as seen by this replica.
    pub fn lead(&self) -> Leadership {
        if self.is_led() {
            return Leadership::Led;
        }

        // Setting this flag makes `check_majority` test whether a quorum is reachable, and reject
        // requests if it is not.
        self.last_contact.leaderless.store(true, Ordering::Release);
        let (voters, missing) = self.missing_voters();
        if !missing.is_empty() && 2 * missing.len() >= voters {
            Leadership::Missing(missing)
        } else {
            Leadership::Electing
        }
    }

    /// Returns true if at least one voter is unreachable or needs a snapshot from this leader, and
    /// the group would have no quorum if one more voter failed.
    pub fn is_at_risk(&self) -> bool {
        let (voters, missing) = self.missing_voters();
        let mut absent = self.nodes_needing_snapshot();
        absent.extend(missing);
        !absent.is_empty() && 2 * (absent.len() + 1) >= voters
    }

    /// Returns the number of voter nodes, and the voter nodes that are unreachable.
    pub(super) fn missing_voters(&self) -> (usize, Vec<NodeName>) {
        let voters = self.voter_nodes();
        let is_unreachable = |node: &&NodeName| {
            **node != self.settings.node && !self.settings.transport.reaches(node)
        };
        (voters.len(), voters.iter().filter(is_unreachable).cloned().collect())
    }

    /// Fails if this replica knows that the group has no quorum. Costs one atomic load while the
    /// group has a leader.
    ///
    /// # Errors
    ///
    /// `NO_QUORUM`, which means that the request was not applied.
    pub fn check_majority(&self) -> Result<()> {
        if !self.last_contact.leaderless.load(Ordering::Acquire) {
            return Ok(());
        }

        match self.lead() {
            Leadership::Led | Leadership::Electing => Ok(()),
            Leadership::Missing(nodes) => {
                let missing = nodes.iter().map(|node| node.0.as_str()).collect::<Vec<_>>();
                let message = format!(
                    "{} has no majority: {} cannot be reached from {}; the request was not applied",
                    self.group,
                    missing.join(", "),
                    self.settings.node
                );
                Err(Error::new(Reason::NoQuorum, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replica_is_leaderless_only_after_the_timeout() {
        let heard = LastLeaderContact::new();
        let patience = Duration::from_secs(4);
        let leaderless = || {
            heard.update_leaderless(patience);
            heard.leaderless.load(Ordering::Acquire)
        };
        tokio::time::advance(patience).await;
        assert!(!leaderless(), "an election takes time");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(leaderless());
        heard.note(Instant::now());
        assert!(!leaderless());
    }
}
