//! Tells who leads a group, hands leadership over, and names the nodes that are missing if nobody
//! can lead.
//!
//! openraft keeps the last leader that a replica followed, even if that has died. So this module
//! notes when a leader was last heard: a follower hears its leader, and a leader hears a quorum. An
//! election is over within [`Settings::patience`](super::Settings::patience), and calls wait for
//! its end. After that, a replica without a leader looks which nodes can be reached. If they are no
//! majority, nobody can be elected, and calls are refused at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{APPEND_ENTRIES_MAX, RETRY_PAUSE, Replica};
use crate::error::{Error, Reason, Result};
use crate::raft::message::{Rejection, Reply};
use crate::raft::types::{LeaderId, NodeName, ReplicaId};

/// The leadership of a group, as far as one replica can tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leadership {
    /// The group has a leader, or had one a moment ago.
    Led,
    /// The group has no leader, but enough voters can be reached to elect one.
    Electing,
    /// The group has no leader and can elect none, because these nodes cannot be reached.
    Missing(Vec<NodeName>),
}

/// The replica that leads: this one, or one on another node.
pub(crate) enum Leader {
    Here,
    There(ReplicaId, NodeName),
}

/// The time at which a replica last heard of a leader. A leader notes when it last heard of a
/// quorum.
#[derive(Debug)]
pub(super) struct LastLeaderContact {
    /// The start, until the replica has heard something.
    at: Mutex<Instant>,
    /// True once the replica has heard something.
    ever: AtomicBool,
    /// True if the replica had no leader when it last checked.
    leaderless: AtomicBool,
}

impl LastLeaderContact {
    pub(super) fn new() -> Self {
        let (ever, leaderless) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { at: Mutex::new(Instant::now()), ever, leaderless }
    }

    /// Notes that the replica heard something at that moment.
    pub(super) fn note(&self, at: Instant) {
        *self.at.lock() = at;
        self.ever.store(true, Ordering::Release);
    }

    pub(super) fn at(&self) -> Instant {
        *self.at.lock()
    }

    pub(super) fn silence(&self) -> Duration {
        self.at().elapsed()
    }

    /// Checks if the replica still has a leader.
    pub(super) fn look(&self, patience: Duration) {
        self.leaderless.store(self.silence() > patience, Ordering::Release);
    }
}

impl Replica {
    /// True if this replica leads the group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        !self.follows_asleep()
            && self.with_server(|it| {
                it.state == ServerState::Leader && it.current_leader == Some(self.id)
            })
    }

    /// The term in which this replica leads, if it does. While that stays the same, no entry of a
    /// later leader comes here: the log of a voter has its vote first.
    pub(crate) fn reign(&self) -> Option<LeaderId> {
        let vote = self.log.vote().filter(|_| self.is_leader())?;
        (vote.leader_id.node_id == self.id).then_some(vote.leader_id)
    }

    /// The leader, as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<Leader> {
        self.with_server(|metrics| {
            let leader = metrics.current_leader?;
            if leader == self.id {
                // openraft shows a restarted leader as leader until it hears otherwise.
                return (metrics.state == ServerState::Leader).then_some(Leader::Here);
            }
            let node = metrics.membership_config.membership().get_node(&leader)?.clone();
            Some(Leader::There(leader, node))
        })
    }

    /// Hands leadership to the replica on `node`, and waits until another replica leads.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this node does not lead the group, or if `node` has no voter of it or
    /// lags behind; NO_LEADER if `node` did not take over in time.
    pub async fn hand_over_to(&self, node: &NodeName) -> Result<()> {
        let status = self.status();
        let precondition = |why: String| Err(Error::new(Reason::FailedPrecondition, why));
        if !status.leads {
            return precondition(format!("{}: this node does not lead it", self.group));
        }
        // A replica that does not vote is never elected. openraft's leader would still give up, and
        // the group would have no leader.
        let voters = self.voters();
        let target = status.replicas.iter().find(|(id, name)| *name == node && voters.contains(id));
        let Some((&target, _)) = target else {
            return precondition(format!("{}: {node} has no replica of it that votes", self.group));
        };
        if target == self.id {
            return Ok(());
        }
        match status.lag.get(&target) {
            Some(Some(lag)) if *lag <= APPEND_ENTRIES_MAX => {}
            _ => {
                return precondition(format!(
                    "{}: the replica on {node} lags behind or is away",
                    self.group
                ));
            }
        }
        self.wake_leader().await;
        self.raft()?
            .trigger()
            .transfer_leader(target)
            .await
            .map_err(|fatal| self.failed(&fatal))?;
        // Wait until another replica leads. The next leader may need the vote of this one, which
        // must not stop before.
        let moved = async {
            while !matches!(self.leader(), Some(Leader::There(..))) {
                sleep(RETRY_PAUSE).await;
            }
        };
        timeout(self.settings.election_timeout * 2, moved).await.map_err(|_| {
            let message = format!("{}: {node} did not take over in time", self.group);
            Error::new(Reason::NoLeader, message)
        })
    }

    /// Hands leadership to the replica with the fewest missing entries, if this one leads.
    pub async fn step_down(&self) {
        let status = self.status();
        // Without a majority nobody can take over. Without its task this replica has nothing to
        // hand over.
        if !status.leads || status.failed.is_some() || self.check_majority().is_err() {
            return;
        }
        let voters = self.voters();
        let others = status.lag.iter().filter(|(id, _)| voters.contains(id));
        let nearest = others.filter_map(|(id, lag)| lag.map(|lag| (lag, *id))).min();
        if let Some((_, nearest)) = nearest
            && let Some(node) = status.replicas.get(&nearest)
            && let Err(error) = self.hand_over_to(node).await
        {
            tracing::warn!(group = %self.group, %error, "leadership was not handed over");
        }
        if !self.is_leader() {
            // Callers wait for its last entries, and a node that stops hears of no more commits.
            let _ = self.wait_applied(self.log.last_log_id()).await;
        }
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
        Error::new(
            Reason::NoQuorum,
            format!("{}: its leader has no quorum behind it now", self.group),
        )
    }

    /// True if this replica has heard of a leader lately. A leader must have heard of the quorum
    /// that elected it.
    pub(super) fn is_led(&self) -> bool {
        self.is_alone()
            || self.is_asleep()
            || self.heard.silence() <= self.settings.patience()
                && (self.heard.ever.load(Ordering::Acquire) || self.is_leader())
    }

    /// Tells if the group has a leader, as far as this replica knows.
    pub fn lead(&self) -> Leadership {
        if self.is_led() {
            return Leadership::Led;
        }
        // From now on calls are refused.
        self.heard.leaderless.store(true, Ordering::Release);
        let (voters, missing) = self.missing_voters();
        if !missing.is_empty() && 2 * missing.len() >= voters {
            Leadership::Missing(missing)
        } else {
            Leadership::Electing
        }
    }

    /// True if a voter cannot be reached, and the loss of another one would leave no majority.
    pub fn is_at_risk(&self) -> bool {
        let (voters, missing) = self.missing_voters();
        !missing.is_empty() && 2 * (missing.len() + 1) >= voters
    }

    /// The number of nodes that vote, and those of them that cannot be reached.
    fn missing_voters(&self) -> (usize, Vec<NodeName>) {
        let voters = self.voter_nodes();
        let is_away = |node: &&NodeName| {
            **node != self.settings.node && !self.settings.transport.reaches(node)
        };
        (voters.len(), voters.iter().filter(is_away).cloned().collect())
    }

    /// Fails if this replica knows that there is no majority. Costs next to nothing otherwise.
    ///
    /// # Errors
    ///
    /// `NO_QUORUM`: certainly not applied.
    pub fn check_majority(&self) -> Result<()> {
        if !self.heard.leaderless.load(Ordering::Acquire) {
            return Ok(());
        }
        match self.lead() {
            Leadership::Led | Leadership::Electing => Ok(()),
            Leadership::Missing(nodes) => {
                let missing = nodes.iter().map(|node| node.0.as_str()).collect::<Vec<_>>();
                let message = format!(
                    "{} has no majority: {} cannot be reached from {}; it was not applied",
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
    async fn replica_is_leaderless_only_after_its_patience() {
        let heard = LastLeaderContact::new();
        let patience = Duration::from_secs(4);
        let leaderless = || {
            heard.look(patience);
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
