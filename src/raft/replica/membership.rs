//! Changes the members of a group, one step at a time.
//!
//! # Contract
//!
//! [`Replica::step_towards`] looks at openraft's membership, does at most one thing, and tells how
//! far the group is. It remembers nothing between two calls. So the next leader goes on where the
//! last one stopped, even in the middle of a joint membership. On the way a group never has fewer
//! voters than before or after:
//!
//! 1. A joint membership is ended first.
//! 2. A new voter first comes as a learner, with files if the log is long
//!    ([`Replica::cut_for_newcomers`]).
//! 3. Learners that are not wanted leave.
//! 4. A new voter waits until it has nearly all entries. A removal without a new voter waits until
//!    a majority of the remaining voters responds.
//! 5. A leader does not remove itself. It hands over to a voter that stays, which goes on. If none
//!    stays, a new replica votes first.
//! 6. All voters are exchanged at once, by a joint membership.
//!
//! Each change is proposed on the condition that the membership has not changed since. So two
//! replicas that both think that they lead cannot both change it.
//!
//! Callers: `node/controller`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::raft::Precondition;
use tokio::time::timeout;

use super::{APPEND_ENTRIES_MAX, Replica};
use crate::error::{Error, Reason, Result};
use crate::raft::types::{LogId, Membership, NodeName, ReplicaId, StoredMembership, TypeConfig};

/// Time for a change to be committed before it is looked at again, in election timeouts.
const CHANGE_TIMEOUTS: u32 = 4;

/// The members that a group should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetMembership {
    /// The voters.
    pub voters: BTreeSet<ReplicaId>,
    /// All replicas, voters and learners, with their nodes.
    pub nodes: BTreeMap<ReplicaId, NodeName>,
}

/// The distance of a group from its goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The group has the members that it should have.
    Reached,
    /// A step was done, and more are needed.
    Changed,
    /// A learner still lacks this many entries; `None`: it has not answered yet.
    Copying(Option<u64>),
    /// Another replica has to lead first, and does or will soon.
    HandedOver,
}

impl Replica {
    /// The number of this replica.
    pub const fn id(&self) -> ReplicaId {
        self.id
    }

    /// The node that a replica is on, by the last membership in the log here.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeName> {
        self.with_server(|it| it.membership_config.membership().get_node(&replica).cloned())
    }

    /// The nodes whose replicas vote, by the last membership in the log here.
    pub fn voter_nodes(&self) -> BTreeSet<NodeName> {
        self.with_server(|metrics| {
            let membership = &metrics.membership_config;
            let node = |replica| membership.membership().get_node(&replica).cloned();
            membership.voter_ids().filter_map(node).collect()
        })
    }

    /// The voters, by the last membership in the log here.
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.with_server(|metrics| metrics.membership_config.voter_ids().collect())
    }

    /// The membership that the group has committed and this replica has applied. `None` while a
    /// later one is in the log.
    pub fn committed_membership(&self) -> Option<StoredMembership> {
        let applied = self.state().membership();
        let effective = self.with_metrics(|metrics| *metrics.membership_config.log_id());
        let uniform = applied.membership().get_joint_config().len() == 1;
        (uniform && *applied.log_id() == effective).then_some(applied)
    }

    /// Ends a joint membership, if the group has one.
    ///
    /// # Errors
    ///
    /// As [`Self::step_towards`].
    pub async fn end_joint(&self) -> Result<()> {
        let (now, at) = self.members()?;
        if now.get_joint_config().len() > 1 {
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), at).await?;
        }
        Ok(())
    }

    /// The last membership, which may not be committed yet, and its entry.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this replica is not a member. It may still lead, but is about to end,
    /// and openraft does not expect it to change anything.
    fn members(&self) -> Result<(Membership, Option<LogId>)> {
        self.with_metrics(|metrics| {
            let now = metrics.membership_config.membership();
            if now.get_node(&self.id).is_none() {
                let message = format!("{}: this replica belongs to it no more", self.group);
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            Ok((now.clone(), *metrics.membership_config.log_id()))
        })
    }

    /// Does one step, as the leader. See the [module](self).
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this replica does not lead. NO_QUORUM if a change was not committed
    /// in time; it may still be. In both cases look again.
    pub async fn step_towards(&self, goal: &TargetMembership) -> Result<Step> {
        let (now, at) = self.members()?;
        if now.get_joint_config().len() > 1 {
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), at).await?;
            return Ok(Step::Changed);
        }
        let voters: BTreeSet<ReplicaId> = now.voter_ids().collect();
        let missing = goal.nodes.iter().find(|(replica, _)| now.get_node(replica).is_none());
        if let Some((&replica, node)) = missing {
            self.cut_for_newcomers().await;
            let learner = BTreeMap::from([(replica, node.clone())]);
            self.change(ChangeMembers::AddNodes(learner), at).await?;
            return Ok(Step::Changed);
        }
        let unwanted = now.learner_ids().filter(|replica| !goal.nodes.contains_key(replica));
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
                Some(lag) if lag <= APPEND_ENTRIES_MAX => {}
                lag => return Ok(Step::Copying(lag)),
            }
        }
        // The planner may not have noticed yet that a node is down. If the remaining voters had no
        // majority, the joint membership could never commit, and the shard would stay unavailable.
        if goal.voters.is_subset(&voters) && !self.has_responding_majority(&goal.voters).await {
            let message = format!("{}: too few of the remaining voters respond", self.group);
            return Err(Error::new(Reason::NoQuorum, message));
        }
        if goal.voters.contains(&self.id) {
            self.change(ChangeMembers::ReplaceAllVoters(goal.voters.clone()), at).await?;
            return Ok(Step::Changed);
        }
        let stays = |replica: &&ReplicaId| goal.voters.contains(*replica);
        let next = voters.iter().filter(stays).min_by_key(|replica| {
            (status.lag.get(*replica).copied().flatten().unwrap_or(u64::MAX), **replica)
        });
        if let Some(node) = next.and_then(|next| now.get_node(next)) {
            self.hand_over_to(node).await?;
            return Ok(Step::HandedOver);
        }
        self.change(ChangeMembers::AddVoterIds(goal.voters.clone()), at).await?;
        Ok(Step::Changed)
    }

    /// Changes the membership if it is still the one of the entry `at`.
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
                Err(Error::new(Reason::FailedPrecondition, format!("{}: {error}", self.group)))
            }
            Err(_) => {
                let message =
                    format!("{}: a change of its members is not committed yet", self.group);
                Err(Error::new(Reason::NoQuorum, message))
            }
        }
    }
}
