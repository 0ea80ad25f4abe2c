//! A replica that is alone in its group: it leads without an election, and its log decides.
//!
//! Log, state and commands are those of every other group. So the replica can go on with others at
//! any time. It stops, and starts again with openraft on the same log and state (`node/standalone`). It
//! can also go back.
//!
//! # How it begins
//!
//! 1. Every entry of the log is committed, because no other replica could have a different one. The
//!    replica applies the entries that its engine lacks.
//! 2. It takes a new term. So no new entry has the log id of one that a power cut took.
//! 3. A replica that founds its group writes the membership as the first entry, as openraft does.
//!
//! With [`Settings::safety`] below `Sync`, a power cut may take the end of the log, but not entries
//! that an engine has flushed. The log then goes on behind the engine's last entry.
//!
//! # How it stops
//!
//! The committer stops the replica between two rounds, so no entry is in flight at that moment. It
//! rejects the commands that wait for a lock, and all later commands, as not applied. The next
//! replica can therefore take over the log as soon as [`Replica::stop`] returns.
//!
//! Callers: `committer.rs`, one round after the other for each group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, ServerState};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::{Consensus, Metrics, Replica, ServerMetrics, Settings};
use crate::command::Proposal;
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::raft::committer::{Committers, Item};
use crate::raft::encoding::entry_bytes;
use crate::raft::lock_queue::LockWaitQueue;
use crate::raft::log::GroupLog;
use crate::raft::queued::{QueuedCommands, count_stages, with_room};
use crate::raft::state::{ReplicaState, StagedBatch};
use crate::raft::types::{
    Entry, GroupId, LeaderId, LogId, Membership, Outcomes, ReplicaId, StoredMembership, Vote,
};
use crate::storage::StorageEngine;
use crate::telemetry::EntryTimings;
use crate::util::fs::is_disk_full;
use crate::wal::Position;

/// How often an engine without room is tried, twice a second, before the group gives up.
const REFUSED_MAX: u32 = 1_200;

/// See the [module](self).
pub(crate) struct StandaloneState {
    leader: LeaderId,
    /// The metrics that openraft would show for such a leader, without figures of the log.
    pub(super) metrics: Metrics,
    pub(super) server_metrics: ServerMetrics,
    /// The engine of the state. No other replica sends a snapshot, so it stays the same.
    engine: Arc<dyn StorageEngine>,
    committers: Arc<Committers>,
    /// Commands that wait for a transaction over several shards.
    holds: LockWaitQueue,
    /// Wakes after entries were applied.
    pub(super) applied: Notify,
    /// The reason why the replica commits nothing more.
    failure: OnceLock<String>,
    /// Set by the committer between two rounds. The log may belong to another replica afterwards.
    stopped: AtomicBool,
}

/// Commands in the log, on their way to the engine.
pub(crate) struct PendingEntry {
    commands: Vec<QueuedCommands>,
    outcomes: Outcomes,
    trial: StagedBatch,
    log_id: LogId,
    bytes: usize,
    position: Position,
    /// The moment at which a committer took its commands.
    taken: Instant,
    /// How often the engine had no room for it.
    refused: u32,
}

impl StandaloneState {
    /// Begins if the replica is alone in its group, and returns `None` otherwise. `founds`: the
    /// group is new and has no other replica. Blocks while it applies the log.
    pub(super) fn begin(
        (id, replica): (GroupId, ReplicaId),
        log: &GroupLog,
        state: &ReplicaState,
        settings: &Settings,
        founds: bool,
    ) -> Result<Option<Self>> {
        let is_new = log.is_pristine() && state.applied().is_none();
        if is_new && !founds || !is_new && !replay(replica, log, state)? {
            return Ok(None);
        }
        let last = log.last_log_id().max(state.applied());
        let vote = log.vote().map_or(0, |vote| vote.leader_id.term);
        let term = vote.max(last.map_or(0, |last| last.leader_id.term)) + 1;
        let broken = |error: std::io::Error| Error::new(Reason::ReadOnly, format!("{id}: {error}"));
        log.note_vote(Vote::new_committed(term, replica)).map_err(broken)?;
        if let Some(last) = last.filter(|last| log.last_log_id() < Some(*last)) {
            log.purge_upto(last).map_err(broken)?;
        }
        let leader = LeaderId::new(term, replica);
        if is_new {
            let voters = vec![BTreeSet::from([replica])];
            let nodes = BTreeMap::from([(replica, settings.node.clone())]);
            let members = Membership::new(voters, nodes).map_err(|error| {
                Error::new(Reason::Internal, format!("{id}: its membership: {error}"))
            })?;
            let entry = Entry::new(log_id(leader, 0), EntryPayload::Membership(members));
            let position = log.append_entry(entry.clone()).map_err(broken)?;
            log.commit(position, settings.safety).map_err(broken)?;
            state.write(&entry)?;
        }
        let membership = Arc::new(state.membership());
        Ok(Some(Self::new(leader, membership, state.engine(), Arc::clone(&settings.committers))))
    }

    fn new(
        leader: LeaderId,
        membership: Arc<StoredMembership>,
        engine: Arc<dyn StorageEngine>,
        committers: Arc<Committers>,
    ) -> Self {
        let LeaderId { term, node_id: replica } = leader;
        let vote = Vote::new_committed(term, replica);
        let metrics = Metrics {
            current_term: term,
            vote,
            state: ServerState::Leader,
            current_leader: Some(replica),
            membership_config: Arc::clone(&membership),
            committed_membership_config: Arc::clone(&membership),
            ..Metrics::new_initial(replica)
        };
        let server_metrics = ServerMetrics {
            id: replica,
            vote,
            state: ServerState::Leader,
            current_leader: Some(replica),
            membership_config: Arc::clone(&membership),
            committed_membership_config: membership,
        };
        Self {
            leader,
            metrics,
            server_metrics,
            engine,
            committers,
            // Every lock ends with an entry here, which rouses them.
            holds: LockWaitQueue::new(Duration::MAX),
            applied: Notify::new(),
            failure: OnceLock::new(),
            stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Stops the replica, and rejects the commands that wait for a lock. Only the committer calls
    /// this, between two rounds.
    pub(crate) fn stop(&self) {
        if injected_bugs::is(Bug::AppendAfterStop) {
            return;
        }
        self.stopped.store(true, Ordering::Release);
        self.holds.give_up().into_iter().for_each(Self::reject_stopped);
    }

    /// Returns once the committer of `group` has processed all earlier commands and has called
    /// [`Self::stop`].
    pub(super) async fn stop_committing(self: &Arc<Self>, group: GroupId) {
        let (done, stopped) = oneshot::channel();
        self.committers.queue(group.0).push(Item::Stop(Arc::clone(self), done));
        // An error means that the committer has ended, so it appends nothing either.
        let _ = stopped.await;
    }

    /// Rejects a command of a stopped replica as not applied.
    pub(crate) fn reject_stopped(queued: QueuedCommands) {
        if queued.take() {
            let message = "the shard's replica is stopping or restarting on this node; the write \
                           was not applied and can be retried";
            queued.refuse(Error::new(Reason::NoLeader, message));
        }
    }
}

fn log_id(leader: LeaderId, index: u64) -> LogId {
    LogId { leader_id: leader, index }
}

/// True if `replica` is the only member.
pub(super) fn is_only(membership: &Membership, replica: ReplicaId) -> bool {
    let [voters] = membership.get_joint_config().as_slice() else { return false };
    voters.len() == 1 && voters.contains(&replica) && membership.nodes().count() == 1
}

/// Applies the entries that the engine lacks, up to the first that names other replicas. Returns
/// false if there is such an entry, or if the engine knows other replicas.
fn replay(replica: ReplicaId, log: &GroupLog, state: &ReplicaState) -> Result<bool> {
    let membership = state.membership();
    let knows_none = membership.log_id().is_none();
    if !knows_none && !is_only(membership.membership(), replica) {
        return Ok(false);
    }
    let unreadable = |error: std::io::Error| Error::new(Reason::Corruption, error.to_string());
    let first = state.applied().map_or(0, |applied| applied.index + 1);
    let mut is_alone = !knows_none;
    for entry in log.entries(first) {
        let entry = entry.map_err(unreadable)?;
        if let EntryPayload::Membership(members) = &entry.payload {
            is_alone = is_only(members, replica);
        }
        if !is_alone {
            break;
        }
        state.write(&entry)?;
    }
    Ok(is_alone)
}

impl Replica {
    /// The engine, if the replica is alone in its group. A read needs no hold on it.
    pub(crate) fn engine_alone(&self) -> Option<&dyn StorageEngine> {
        match &self.consensus {
            Consensus::Alone(alone) => Some(&*alone.engine),
            Consensus::Raft(_) => None,
        }
    }

    /// True if this is a standalone replica that was stopped, and so rejects all commands.
    pub(crate) fn is_stopped_standalone(&self) -> bool {
        matches!(&self.consensus, Consensus::Alone(alone) if alone.stopped.load(Ordering::Acquire))
    }
}

/// The standalone commit path of one replica. It is the only interface through which the command
/// queue and the committers reach that path, and exists only for a standalone replica.
pub(crate) struct StandaloneWriter {
    replica: Arc<Replica>,
    mode: Arc<StandaloneState>,
}

impl StandaloneWriter {
    /// Returns the commit path of `replica`, or `None` if the replica runs openraft.
    pub(crate) fn of(replica: &Arc<Replica>) -> Option<Arc<Self>> {
        let Consensus::Alone(mode) = &replica.consensus else { return None };
        Some(Arc::new(Self { replica: Arc::clone(replica), mode: Arc::clone(mode) }))
    }

    pub(crate) fn group(&self) -> GroupId {
        self.replica.group
    }

    /// True once the replica was stopped. It then rejects all commands.
    pub(crate) fn is_stopped(&self) -> bool {
        self.mode.stopped.load(Ordering::Acquire)
    }

    /// Hands the commands to a committer, in the order of the calls.
    pub(crate) fn commit(self: &Arc<Self>, queued: QueuedCommands) {
        self.mode.committers.queue(self.group().0).push(Item::Commands(Arc::clone(self), queued));
    }

    /// Appends one entry with the commands that fit on the disk and can be applied. Refuses the
    /// others.
    pub(crate) fn append(&self, commands: Vec<QueuedCommands>) -> Option<PendingEntry> {
        if let Some(why) = self.mode.failure.get() {
            refuse(commands, &read_only(why));
            return None;
        }
        let commands = self.mode.holds.pass(&self.replica.state, commands);
        let taken = Instant::now();
        let mut commands = with_room(&self.replica.settings.room, commands);
        if commands.is_empty() {
            return None;
        }
        let stamp = self.replica.now();
        // Try first, then log: an entry that cannot be applied would block the log for ever.
        let (trial, outcomes) = self.replica.state.try_out(
            stamp,
            &mut commands,
            QueuedCommands::commands,
            QueuedCommands::refuse,
        );
        if commands.is_empty() {
            return None;
        }
        let proposal = Proposal::encode(stamp, commands.iter().flat_map(QueuedCommands::commands));
        let log_id = log_id(self.mode.leader, self.replica.log.end());
        let entry = Entry::new(log_id, EntryPayload::Normal(proposal));
        let bytes = entry_bytes(&entry);
        match self.replica.log.append_entry(entry) {
            Ok(position) => Some(PendingEntry {
                commands,
                outcomes,
                trial,
                log_id,
                bytes,
                position,
                taken,
                refused: 0,
            }),
            Err(error) if is_disk_full(&error) => {
                refuse(commands, &Error::new(Reason::DiskFull, error.to_string()));
                None
            }
            Err(error) => {
                refuse(commands, &read_only(&error.to_string()));
                None
            }
        }
    }

    /// Makes the entry as safe as configured, and all that were appended before it to any group.
    pub(crate) fn sync(&self, entry: &PendingEntry) -> std::io::Result<()> {
        self.replica.log.commit(entry.position, self.replica.settings.safety)
    }

    /// Answers that the outcome is unknown, because the log failed.
    pub(crate) fn lose(&self, entry: PendingEntry, why: &std::io::Error) {
        self.fail(&format!("the log cannot be written: {why}"));
        entry.commands.into_iter().for_each(|queued| queued.lose(&why.to_string()));
    }

    /// Applies the entry. Returns false if the engine has no room for it yet.
    pub(crate) fn apply(&self, entry: &mut PendingEntry) -> bool {
        match self.replica.state.publish(&mut entry.trial, entry.bytes, entry.log_id) {
            Err(error) if error.reason() == Reason::DiskFull && entry.refused < REFUSED_MAX => {
                if entry.refused == 0 {
                    let why = "no room for committed entries; trying again";
                    tracing::warn!(group = %self.group(), %error, "{why}");
                }
                entry.refused += 1;
                false
            }
            Err(error) => {
                self.fail(&error.to_string());
                true
            }
            Ok(()) => true,
        }
    }

    /// Answers the callers of an entry that was applied, or cannot be. The log had it at `durable`,
    /// and so had the whole group.
    pub(crate) fn answer(self: &Arc<Self>, entry: PendingEntry, durable: Instant) {
        let PendingEntry { commands, outcomes: Outcomes(outcomes), taken, .. } = entry;
        if let Some(why) = self.mode.failure.get() {
            return commands.into_iter().for_each(|queued| queued.lose(why));
        }
        let passage = EntryTimings::new(taken, durable, durable, Instant::now());
        count_stages(&self.replica.settings.metrics.stages, &commands, &passage);
        let mut outcomes = outcomes.into_iter().peekable();
        for queued in commands {
            if queued.must_be_proposed_again(outcomes.peek()) {
                outcomes.next();
                queued.put_back();
                self.commit(queued);
            } else {
                queued.answer(&mut outcomes, Some(&passage));
            }
        }
        if !self.mode.holds.is_empty() {
            self.mode.committers.queue(self.group().0).push(Item::Held(Arc::clone(self)));
        }
        self.mode.applied.notify_waiters();
    }

    /// Commits nothing more. The durable state and the applied state may differ from here on.
    fn fail(&self, why: &str) {
        if self.mode.failure.set(why.to_owned()).is_ok() {
            tracing::error!(group = %self.group(), "no more writes until a restart: {why}");
        }
    }
}

fn refuse(commands: Vec<QueuedCommands>, error: &Error) {
    for queued in commands {
        queued.refuse(error.clone());
    }
}

fn read_only(why: &str) -> Error {
    let message = format!("this node takes no more writes until it is restarted: {why}");
    Error::new(Reason::ReadOnly, message)
}
