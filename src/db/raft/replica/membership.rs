//! Changes a group's membership using joint consensus, one step at a time.
//!
//! # Contract
//!
//! [`Replica::step_towards`] reads openraft's current membership, performs at most one action, and
//! reports the progress. It keeps no state between calls, so a new leader resumes where the
//! previous one stopped, even in a joint configuration. During a change, the number of voters never
//! drops below the smaller of the old and the new count. The steps are:
//!
//! 1. Leave any joint configuration.
//! 2. Add each new voter as a learner first. It receives a snapshot if the log is large
//!    ([`Replica::compact_for_new_replica`]).
//! 3. Remove unwanted learners.
//! 4. Wait until new voters have nearly caught up. If voters are only being removed, wait until a
//!    majority of the remaining voters responds.
//! 5. If the leader is being removed, transfer leadership to a remaining voter, which continues the
//!    change. If all current voters are being removed, promote the new replicas first.
//! 6. Replace all voters at once, through a joint configuration.
//!
//! Each change is conditional on the membership being unchanged since it was read, so two replicas
//! that both believe they are the leader cannot both change it.
//!
//! Used by `node/controller`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use openraft::raft::Precondition;
use tokio::time::timeout;

use super::{APPEND_ENTRIES_MAX, Replica};
use crate::raft::types::{LogId, Membership, NodeName, ReplicaId, StoredMembership, TypeConfig};

/// How long to wait for a membership change to commit, in election timeouts.
const CHANGE_TIMEOUTS: u32 = 4;

/// The members that a group should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetMembership {
    /// The voters.
    pub voters: BTreeSet<ReplicaId>,
    /// All replicas, voters and learners, with their nodes.
    pub nodes: BTreeMap<ReplicaId, NodeName>,
}

/// The result of one step towards the target membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The group has the target membership.
    Reached,
    /// The membership was changed, but needs further changes to reach the target.
    Changed,
    /// A learner is catching up and lags by this many entries, or `None` if it has not responded
    /// yet.
    Copying(Option<u64>),
    /// Leadership was transferred, and the new leader must continue the change.
    HandedOver,
}

impl Replica {
    /// Returns this replica's id.
    pub const fn id(&self) -> ReplicaId {
        self.id
    }

    /// Returns the node of `replica`, according to the latest membership in the local log.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeName> {
        self.with_server(|it| it.membership_config.membership().get_node(&replica).cloned())
    }

    /// Returns the voters' nodes, according to the latest membership in the local log.
    pub fn voter_nodes(&self) -> BTreeSet<NodeName> {
        self.with_server(|metrics| {
            let membership = &metrics.membership_config;
            let node = |replica| membership.membership().get_node(&replica).cloned();
            membership.voter_ids().filter_map(node).collect()
        })
    }

    /// Returns the voters, according to the latest membership in the local log.
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.with_server(|metrics| metrics.membership_config.voter_ids().collect())
    }

    /// Returns the committed membership that this replica has applied. Returns `None` during a
    /// membership change: if that membership is a joint configuration, or if the log contains a
    /// newer membership.
    pub fn committed_membership(&self) -> Option<StoredMembership> {
        let applied = self.state().membership();
        let effective = self.with_metrics(|metrics| *metrics.membership_config.log_id());
        let uniform = applied.membership().get_joint_config().len() == 1;
        (uniform && *applied.log_id() == effective).then_some(applied)
    }

    /// Leaves the joint configuration, if the group is in one.
    ///
    /// # Errors
    ///
    /// See [`Self::step_towards`].
    pub async fn end_joint(&self) -> Result<()> {
        let (now, at) = self.members()?;
        if now.get_joint_config().len() > 1 {
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), at).await?;
        }
        Ok(())
    }

    /// Returns the latest membership, which may not be committed yet, and its log id.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this replica is not a member. It may still be the leader, but it is
    /// about to stop, and openraft does not expect it to propose changes.
    fn members(&self) -> Result<(Membership, Option<LogId>)> {
        self.with_metrics(|metrics| {
            let now = metrics.membership_config.membership();
            if now.get_node(&self.id).is_none() {
                let message = format!("{}: this replica is no longer a member", self.group);
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            Ok((now.clone(), *metrics.membership_config.log_id()))
        })
    }

    /// Performs the next step from the current membership towards `goal`. Must be called on the
    /// leader, repeatedly, until it returns `Step::Reached`.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this replica is not the leader. NO_QUORUM if a change was not
    /// committed in time, although it may still be. In both cases the caller should retry.
    pub async fn step_towards(&self, goal: &TargetMembership) -> Result<Step> {
        let (now, at) = self.members()?;
        if now.get_joint_config().len() > 1 {
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), at).await?;
            return Ok(Step::Changed);
        }

        let voters: BTreeSet<ReplicaId> = now.voter_ids().collect();
        let missing = goal.nodes.iter().find(|(replica, _)| now.get_node(replica).is_none());
        if let Some((&replica, node)) = missing {
            self.compact_for_new_replica().await;
            let learner = BTreeMap::from([(replica, node.clone())]);
            self.change(ChangeMembers::AddNodes(learner), at).await?;
            return Ok(Step::Changed);
        }

        let unwanted =
            now.non_write_voter_ids().filter(|replica| !goal.nodes.contains_key(replica));
        let unwanted: BTreeSet<ReplicaId> = unwanted.collect();
        if !unwanted.is_empty() {
            self.change(ChangeMembers::RemoveNodes(unwanted), at).await?;
            return Ok(Step::Changed);
        }

        if voters == goal.voters {
            return Ok(Step::Reached);
        }

        let status = self.status();
        for replica in goal.voters.difference(&voters) {
            match status.lag.get(replica).copied().flatten() {
                Some(lag) if lag <= APPEND_ENTRIES_MAX && !self.needs_snapshot(*replica) => {}
                lag => return Ok(Step::Copying(lag)),
            }
        }

        // Check that a majority of the remaining voters responds, because the target membership may
        // have been chosen before a node failure was detected. Without that majority, the joint
        // configuration could never commit, and the shard would stay unavailable.
        if goal.voters.is_subset(&voters) && !self.has_responding_majority(&goal.voters).await {
            let message = format!(
                "{}: cannot remove voters, because too few of the remaining voters respond to form a quorum",
                self.group
            );
            return Err(Error::new(Reason::NoQuorum, message));
        }

        if goal.voters.contains(&self.id) {
            self.change(ChangeMembers::ReplaceAllVoters(goal.voters.clone()), at).await?;
            return Ok(Step::Changed);
        }

        // This leader is being removed, so a remaining voter must continue the change.
        let mut remaining: Vec<_> = voters.intersection(&goal.voters).collect();
        remaining
            .sort_by_key(|replica| status.lag.get(*replica).copied().flatten().unwrap_or(u64::MAX));
        let nodes = remaining.into_iter().filter_map(|id| now.get_node(id)).cloned().collect();
        if let Some(node) = self.choose_healthy_successor(nodes).await {
            self.hand_over_to(&node).await?;
            return Ok(Step::HandedOver);
        }

        // No current voter remains, so promote the new replicas first.
        self.change(ChangeMembers::AddVoterIds(goal.voters.clone()), at).await?;
        Ok(Step::Changed)
    }

    /// Applies a membership change, provided that the membership has not changed since the caller
    /// read it. `at` is the log id of the membership that the caller read.
    async fn change(
        &self,
        change: ChangeMembers<ReplicaId, NodeName>,
        at: Option<LogId>,
    ) -> Result<()> {
        let unchanged =
            Precondition::<TypeConfig>::LastMembershipLogId { last_membership_log_id: at };
        let limit: Duration = self.settings.election_timeout * CHANGE_TIMEOUTS;

        self.wake_leader().await;
        let changing = self.raft()?.change_membership_if(change, false, [unchanged]);
        match timeout(limit, changing).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => {
                if error.api_error().is_some_and(is_invalid_change) {
                    tracing::error!(group = %self.group, %error, "invalid membership change");
                }
                Err(Error::new(Reason::FailedPrecondition, format!("{}: {error}", self.group)))
            }
            Err(_) => {
                let message = format!("{}: the membership change is not committed yet", self.group);
                Err(Error::new(Reason::NoQuorum, message))
            }
        }
    }
}

/// True if the change itself is wrong. Other rejections mean that the change raced with an election
/// or with another change, and the next step continues from the new state.
fn is_invalid_change(error: &ClientWriteError<TypeConfig>) -> bool {
    matches!(error, ClientWriteError::ChangeMembershipError(cause)
        if !matches!(cause, ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)))
}

#[cfg(test)]
mod tests {
    use openraft::errors::{EmptyMembership, ForwardToLeader};

    use super::*;

    #[test]
    fn invalid_change_is_an_error_but_an_interrupted_change_is_not() {
        let empty = ClientWriteError::ChangeMembershipError(EmptyMembership {}.into());
        assert!(is_invalid_change(&empty));
        assert!(!is_invalid_change(&ClientWriteError::ForwardToLeader(ForwardToLeader::empty())));
    }
}
