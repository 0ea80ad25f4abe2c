//! Checks that a replica has caught up after an absence, in rounds as for a new server in Ongaro's
//! dissertation (4.2.1). Here the follower runs the rounds, so any release can be the leader.
//!
//! The local log does not show how much a replica lacks. Each round therefore gets a read index from
//! the leader, and ends when the replica has applied that index. A short round proves that little was
//! written meanwhile, whereas the latest index would be a moving target under sustained writes.
//!
//! The result holds until the replica has no leader for [`Settings::patience`](super::Settings::patience),
//! so a replica in service sends no messages for this check. The exception is a follower that reaches its
//! leader but no quorum. A leader that has lost its quorum still sends heartbeats, so such a follower
//! keeps requesting read indexes, and the result holds only while it gets them.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Replica;
use super::leadership::Leader;

/// Whether a replica has caught up since its last absence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatchUp {
    /// The leader has not reported or not committed a read index yet.
    Unknown,
    /// The replica has not applied the entry `target`. `is_prolonged` is true if it still has not
    /// received that entry after the time for which requests wait.
    Behind { target: u64, is_prolonged: bool },
    /// A quorum can rely on the replica.
    Done,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    NeverChecked,
    Requested,
    Round {
        target: u64,
        started: Instant,
    },
    Passed,
}

/// The state of one replica's check.
#[derive(Default)]
pub(super) struct CatchUpCheck {
    phase: Mutex<Phase>,
    requested: Notify,
}

impl CatchUpCheck {
    /// Starts a check, unless one is running.
    fn request(&self, phase: &mut Phase) {
        if matches!(phase, Phase::NeverChecked | Phase::Passed) {
            *phase = Phase::Requested;
            self.requested.notify_one();
        }
    }
}

impl Replica {
    pub(super) async fn serve_catch_up_checks(self: Arc<Self>) {
        loop {
            self.catch_up.requested.notified().await;

            let is_quorum_probe = *self.catch_up.phase.lock() == Phase::Passed;
            if is_quorum_probe && self.catch_up_target().await.is_some() {
                continue;
            }

            *self.catch_up.phase.lock() = Phase::Requested;
            self.run_catch_up_rounds().await;

            // The last round covers every absence before it.
            self.last_contact.take_longest_gap();
            *self.catch_up.phase.lock() = Phase::Passed;
        }
    }

    /// Runs rounds until one is short. The limit grows, so that a replica with a steady delay, such
    /// as that of a slow disk, passes too.
    async fn run_catch_up_rounds(&self) {
        let pause = self.settings.heartbeat_interval;
        let mut limit = self.settings.election_timeout;

        loop {
            let started = Instant::now();
            let Some(target) = self.catch_up_target().await else {
                sleep(pause).await;
                continue;
            };

            *self.catch_up.phase.lock() = Phase::Round { target, started: Instant::now() };
            while self.applied_index() < target {
                self.applied_beyond(self.state.applied(), pause).await;
            }

            if started.elapsed() <= limit {
                return;
            }
            limit = (limit + self.settings.election_timeout).min(self.settings.patience());
        }
    }

    async fn catch_up_target(&self) -> Option<u64> {
        if !self.is_led() {
            return None;
        }
        let index = self.reads.confirm().await.ok()?;
        Some(index.map_or(0, |entry| entry.index))
    }

    fn reaches_leader_but_no_quorum(&self) -> bool {
        let Some(Leader::There(_, leader)) = self.leader() else { return false };
        let (voters, missing) = self.missing_voters();
        2 * missing.len() >= voters && !missing.contains(&leader)
    }

    /// Returns true if the leader joined the group in an entry that this replica lacks. The replica
    /// then has no address from which to get a read index.
    fn follows_unknown_member(&self) -> bool {
        let vote = self.with_server(|metrics| metrics.vote);
        vote.is_committed() && !self.has_member(vote.leader_id.node_id)
    }

    /// Returns whether this replica has caught up, and starts a check if one is due.
    pub fn check_catch_up(&self) -> CatchUp {
        let is_sole_voter = || self.is_leader() && self.voters() == [self.id];
        if self.is_alone() {
            return CatchUp::Done;
        }

        let patience = self.settings.patience();
        let phase = {
            let mut phase = self.catch_up.phase.lock();
            if self.last_contact.take_longest_gap() > patience || *phase == Phase::NeverChecked {
                self.catch_up.request(&mut phase);
            }
            *phase
        };

        if phase == Phase::Passed && self.reaches_leader_but_no_quorum() {
            self.catch_up.requested.notify_one();
        }

        match phase {
            Phase::Passed => CatchUp::Done,
            Phase::Round { target, started } if self.last_index() < target => {
                CatchUp::Behind { target, is_prolonged: started.elapsed() > patience }
            }
            Phase::Round { target, .. } if self.has_entries_to_apply() => {
                CatchUp::Behind { target, is_prolonged: false }
            }
            _ if is_sole_voter() => CatchUp::Done,
            _ if self.follows_unknown_member() => {
                CatchUp::Behind { target: self.applied_index() + 1, is_prolonged: false }
            }
            _ => CatchUp::Unknown,
        }
    }

    /// Skips the first check of a new voter, which its leader has checked before the promotion.
    pub fn skip_first_catch_up(&self) {
        let mut phase = self.catch_up.phase.lock();
        if *phase == Phase::NeverChecked {
            self.last_contact.take_longest_gap();
            *phase = Phase::Passed;
        }
    }

    /// Starts another check, because the replica may have fallen behind while it had a leader.
    pub fn repeat_catch_up(&self) {
        self.catch_up.request(&mut self.catch_up.phase.lock());
    }
}
