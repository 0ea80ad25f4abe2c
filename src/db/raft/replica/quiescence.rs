//! Quiesces idle groups: their election timers stop, and they send no heartbeats of their own.
//!
//! Instead, the leader's node lists all of its idle groups in one **coalesced heartbeat**
//! (`Request::Pulse`) to each other node (`node/coalesced_heartbeats`). A follower stays quiesced
//! as long as those heartbeats list it, and the leader stays quiesced as long as all followers
//! reply that they are quiesced. Reads do not wake a group, because they are confirmed from the
//! votes in the log (`quorum.rs`).
//!
//! | event | result |
//! |---|---|
//! | a write, leadership transfer or membership change | the leader wakes, and its next heartbeat wakes the followers |
//! | the leader dies, restarts or is partitioned | no coalesced heartbeat lists the group, so the followers wake after an election timeout and hold an election, unless `node/failover` starts one sooner |
//! | a follower is down or is missing an entry | it does not report that it is quiesced, so the leader stays awake |
//!
//! Each group is listed explicitly, because a live node may still have lost the leader of one
//! group. Safety does not depend on this module: a coalesced heartbeat neither extends a lease nor
//! commits anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Replica;
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::lock_beside_io;
use crate::raft::types::{GroupId, LogId, NodeName, StoredMembership};

/// A group quiesces after this many election timeouts without a new entry.
const IDLE_TIMEOUTS: u32 = 3;

/// One replica's quiescence state.
#[derive(Default)]
pub(super) struct Quiescence {
    /// True while the replica is quiesced. Written only while the `idle` mutex is held.
    is_asleep: AtomicBool,
    /// On a leader, the last entry and the time since which the group has been idle. The mutex is
    /// held while the log is locked, which may wait for the disk.
    idle: Mutex<Option<(LogId, Instant)>>,
    woken: Notify,
}

impl Replica {
    /// Returns true if the replica is quiesced, so it starts no election.
    pub fn is_asleep(&self) -> bool {
        self.sleep.is_asleep.load(Ordering::Acquire)
    }

    /// Returns true if the replica is a quiesced follower. Periodic background tasks use this cheap
    /// check to skip such replicas.
    pub(crate) fn is_quiesced_follower(&self) -> bool {
        self.is_asleep() && lock_beside_io(&self.sleep.idle).is_none()
    }

    /// Returns the last entry and the membership if this replica leads an idle group. Also wakes a
    /// quiesced replica if the coalesced heartbeats have stopped.
    pub(crate) fn check_idle(&self, now: Instant) -> Option<(LogId, Arc<StoredMembership>)> {
        let timeout = self.settings.election_timeout;
        // Some groups need regular heartbeats and never quiesce. The meta group's heartbeats detect
        // which nodes are up. Other groups need heartbeats if the staleness limit for reads is
        // shorter than the election timeout.
        let needs_heartbeats = self.group == GroupId::META
            || self.settings.stale_max.is_some_and(|most| most < timeout);
        if self.is_alone() || needs_heartbeats {
            return None;
        }

        if now.duration_since(self.last_contact.at()) > timeout {
            if !injected_bugs::is(Bug::DeepSleep) {
                self.wake();
            }
            return None;
        }
        if self.is_quiesced_follower() {
            return None;
        }

        let mut idle = lock_beside_io(&self.sleep.idle);
        let members = self.with_server(|metrics| {
            (metrics.state == ServerState::Leader).then(|| Arc::clone(&metrics.membership_config))
        })?;
        let last = self.last_if_caught_up().filter(|last| last.leader_id.node_id == self.id)?;

        let since = idle.filter(|(known, _)| *known == last).map_or(now, |(_, since)| since);
        *idle = Some((last, since));
        (now.duration_since(since) >= timeout * IDLE_TIMEOUTS).then_some((last, members))
    }

    /// Quiesces the leader. Called after every follower has quiesced in response to the coalesced
    /// heartbeat that was sent at time `sent`.
    pub(crate) fn quiesce_as_leader(&self, sent: Instant) {
        let idle = lock_beside_io(&self.sleep.idle);
        // A request may have woken the leader in the meantime.
        if idle.is_some() {
            self.last_contact.note(sent);
            self.set_quiesced(true);
        }
    }

    /// Handles a coalesced heartbeat from the leader on `node`, whose log ends at `last`. Returns
    /// true if this follower is now quiesced.
    pub(crate) fn quiesce_as_follower(&self, node: &NodeName, last: LogId, now: Instant) -> bool {
        let mut idle = lock_beside_io(&self.sleep.idle);
        let leads = || self.node_of(last.leader_id.node_id).as_ref() == Some(node);
        let agrees = self.last_if_caught_up() == Some(last) && (self.is_asleep() || leads());
        if agrees {
            *idle = None;
            self.last_contact.note(now);
            self.set_quiesced(true);
        }
        agrees
    }

    /// Restarts the election timer. Returns true if the replica was quiesced.
    pub(crate) fn wake(&self) -> bool {
        let mut idle = lock_beside_io(&self.sleep.idle);
        *idle = None;
        self.set_quiesced(false)
    }

    /// Wakes the leader and renews its lease, because openraft accepts no entries without one.
    pub(super) async fn wake_leader(&self) {
        if self.wake() && Box::pin(self.read_index_by_lease()).await.is_none() {
            // The error can be ignored, because without a quorum openraft rejects the caller's next
            // operation.
            let _ = Box::pin(self.confirm()).await;
        }
    }

    /// Returns true if the replica is quiesced and has had a recent coalesced heartbeat, which
    /// shows that its leader is alive. The caller must then reject vote requests, because openraft
    /// does not see coalesced heartbeats and would grant the vote.
    pub(super) fn is_quiesced_with_leader(&self) -> bool {
        self.is_asleep() && self.last_contact.silence() < self.settings.election_timeout
    }

    /// Returns once the replica is awake.
    pub(super) async fn awake(&self) {
        while self.is_asleep() {
            self.sleep.woken.notified().await;
        }
    }

    /// Returns the last entry if it is applied and was proposed by the current leader.
    fn last_if_caught_up(&self) -> Option<LogId> {
        let last = self.log.last_log_id()?;
        let vote = self.log.vote()?;
        let is_present = vote.is_committed() && vote.leader_id == last.leader_id;
        (is_present && self.state.applied() == Some(last)).then_some(last)
    }

    /// Sets the quiesced flag and stops or restarts the election timer. Returns true if the flag
    /// changed. The caller holds the `idle` mutex, which orders concurrent changes.
    fn set_quiesced(&self, is_asleep: bool) -> bool {
        let changes = self.sleep.is_asleep.swap(is_asleep, Ordering::AcqRel) != is_asleep;
        if changes {
            if let Ok(raft) = self.raft() {
                raft.runtime_config().elect(!is_asleep);
            }
            self.sleep.woken.notify_one();
        }
        changes
    }
}
