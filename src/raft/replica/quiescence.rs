//! Lets a group without writes sleep: openraft gets no ticks, and sends no heartbeats.
//!
//! The leader's node names its idle groups in one **pulse** to each other node (`node/coalesced_heartbeats`). A
//! follower sleeps for as long as pulses name it. The leader sleeps for as long as all followers
//! agree. Reads wake nobody: logs confirm them (`quorum.rs`).
//!
//! | event | result |
//! |---|---|
//! | a write, a hand-over, a change of members | the leader wakes, and its heartbeat wakes the others |
//! | the leader dies, restarts, or is cut off | no pulse names the group; followers wake after an election timeout, and elect |
//! | a follower is away, lacks an entry, or has an older program | it does not agree, and the leader stays awake |
//!
//! A pulse names each group, because a node that lives may have lost the leader of one. Safety does
//! not depend on this module: a pulse extends no lease and commits nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Replica;
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{GroupId, LogId, NodeName, StoredMembership};

/// Election timeouts without an entry after which a group sleeps.
const IDLE_TIMEOUTS: u32 = 3;

/// The sleep of one replica.
#[derive(Default)]
pub(super) struct Quiescence {
    /// Changes only under the lock of `idle`.
    is_asleep: AtomicBool,
    /// The last entry of a leader, and the time since which nobody has needed openraft.
    idle: Mutex<Option<(LogId, Instant)>>,
    woken: Notify,
}

impl Replica {
    /// True if openraft rests for this replica.
    pub fn is_asleep(&self) -> bool {
        self.sleep.is_asleep.load(Ordering::Acquire)
    }

    /// True if the replica sleeps and does not lead. Regular work passes over it at little cost.
    pub(crate) fn follows_asleep(&self) -> bool {
        self.is_asleep() && self.sleep.idle.lock().is_none()
    }

    /// Returns the last entry and the members if this replica leads an idle group. Wakes the
    /// replica if its pulses have stopped.
    pub(crate) fn check_idle(&self, now: Instant) -> Option<(LogId, Arc<StoredMembership>)> {
        let timeout = self.settings.election_timeout;
        // The heartbeats of the meta group tell which nodes are up. Stale reads may need them, too.
        let needs_heartbeats = self.group == GroupId::META
            || self.settings.stale_max.is_some_and(|most| most < timeout);
        if self.is_alone() || needs_heartbeats {
            return None;
        }
        if now.duration_since(self.heard.at()) > timeout {
            if !injected_bugs::is(Bug::DeepSleep) {
                self.wake();
            }
            return None;
        }
        if self.follows_asleep() {
            return None;
        }
        let mut idle = self.sleep.idle.lock();
        let members = self.with_server(|metrics| {
            (metrics.state == ServerState::Leader).then(|| Arc::clone(&metrics.membership_config))
        })?;
        let last = self.settled().filter(|last| last.leader_id.node_id == self.id)?;
        let since = idle.filter(|(known, _)| *known == last).map_or(now, |(_, since)| since);
        *idle = Some((last, since));
        (now.duration_since(since) >= timeout * IDLE_TIMEOUTS).then_some((last, members))
    }

    /// Lets the leader sleep: all followers have agreed to the pulse that it `sent`.
    pub(crate) fn sleep_as_leader(&self, sent: Instant) {
        let idle = self.sleep.idle.lock();
        // A call may have woken it meanwhile.
        if idle.is_some() {
            self.heard.note(sent);
            self.set_asleep(true);
        }
    }

    /// Takes the pulse of a leader on `node` whose log ends with `last`. Returns true if it sleeps.
    pub(crate) fn sleep_as_follower(&self, node: &NodeName, last: LogId, now: Instant) -> bool {
        let mut idle = self.sleep.idle.lock();
        let leads = || self.node_of(last.leader_id.node_id).as_ref() == Some(node);
        let agrees = self.settled() == Some(last) && (self.is_asleep() || leads());
        if agrees {
            *idle = None;
            self.heard.note(now);
            self.set_asleep(true);
        }
        agrees
    }

    /// Gives openraft its ticks back. Returns true if the replica was asleep.
    pub(crate) fn wake(&self) -> bool {
        let mut idle = self.sleep.idle.lock();
        *idle = None;
        self.set_asleep(false)
    }

    /// Wakes the leader, and renews its lease: without one openraft takes no entries.
    pub(super) async fn wake_leader(&self) {
        if self.wake() {
            // Without a quorum openraft refuses the caller's next step.
            let _ = Box::pin(self.confirm_by_lease()).await;
        }
    }

    /// True if pulses keep the leader in office. openraft does not see them, and would vote.
    pub(super) fn sleeps_with_a_leader(&self) -> bool {
        self.is_asleep() && self.heard.silence() < self.settings.election_timeout
    }

    /// Returns once the replica is awake.
    pub(super) async fn awake(&self) {
        while self.is_asleep() {
            self.sleep.woken.notified().await;
        }
    }

    /// The last entry, if it is applied and comes from the present leader.
    fn settled(&self) -> Option<LogId> {
        let (last, vote) = (self.log.last_log_id()?, self.log.vote()?);
        let is_present = vote.is_committed() && vote.leader_id == last.leader_id;
        (is_present && self.state.applied() == Some(last)).then_some(last)
    }

    /// Returns true if this was a change.
    fn set_asleep(&self, is_asleep: bool) -> bool {
        let changes = self.sleep.is_asleep.swap(is_asleep, Ordering::AcqRel) != is_asleep;
        if changes && let Ok(raft) = self.raft() {
            raft.runtime_config().tick(!is_asleep);
            self.sleep.woken.notify_one();
        }
        changes
    }
}
