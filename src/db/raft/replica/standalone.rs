//! Standalone mode: the only replica of a group leads without an election, and commits by syncing
//! its own log.
//!
//! The log, state and commands have the same format as in a replicated group, so the replica can
//! switch modes at any time. To add peers, it is stopped and restarted with openraft on the same
//! log and state (`node/standalone`). It can also switch back.
//!
//! # Startup
//!
//! 1. The replica applies the entries that its engine is missing. Every entry in the log is
//!    committed, because no other replica can have a conflicting one.
//! 2. It starts a new term, so that no new entry reuses the log id of an entry lost in a power
//!    failure.
//! 3. If it is bootstrapping the group, it writes the membership as the first entry, as openraft
//!    does.
//!
//! With [`Settings::safety`] below `Sync`, a power failure may lose the end of the log even though
//! the engine has flushed those entries. The log then continues after the engine's last entry.
//!
//! # Shutdown
//!
//! The committer stops the replica between two rounds, so no entry is in flight at that moment. It
//! rejects the commands that wait for a lock, and all later commands, as not applied. The next
//! replica can therefore take over the log as soon as [`Replica::stop`] returns.
//!
//! Called by `committer.rs`, which commits one batch of commands at a time for each Raft group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::{Outcome, encode_proposal_with};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::EntryTimings;
use kvstore_storage::engine::StorageEngine;
use kvstore_storage::util::fs::is_disk_full;
use kvstore_storage::util::time::Timestamp;
use kvstore_storage::wal::{Level, Position};
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, ServerState};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::{Consensus, Metrics, Replica, ServerMetrics, Settings};
use crate::injected_bugs::{self, Bug};
use crate::raft::committer::{Committers, Item};
use crate::raft::disk_reservation::Reservation;
use crate::raft::encoding::entry_bytes;
use crate::raft::lock_queue::LockWaitQueue;
use crate::raft::log::GroupLog;
use crate::raft::queued::{QueuedCommands, count_stages, disk_charge, reject_if_disk_full};
use crate::raft::state::{ReplicaState, StagedBatch};
use crate::raft::types::{
    Entry, GroupId, LeaderId, LogId, Membership, Outcomes, ReplicaId, StoredMembership, Vote,
};
use crate::raft::wakeups::WakeupBatch;
use crate::test_mode::is_unit_test;

/// Maximum number of retries when an entry cannot be applied because the disk is full. Retries
/// happen twice a second, and the group fails after the last retry.
const DISK_FULL_RETRIES_MAX: u32 = 1_200;

/// Applying fewer commands takes less time than waking the thread that syncs in the background.
/// Tests have few clients, and overlap all entries.
fn overlap_commands_min() -> usize {
    if is_unit_test() { 1 } else { 32 }
}

/// The state of a replica in standalone mode, which takes the place of an openraft instance.
pub(crate) struct StandaloneState {
    leader: LeaderId,
    /// The metrics that openraft would report for a sole leader, without the log positions.
    pub(super) metrics: Metrics,
    pub(super) server_metrics: ServerMetrics,
    /// The replica's storage engine. It is never replaced, because a standalone replica receives no
    /// snapshots.
    engine: Arc<dyn StorageEngine>,
    committers: Arc<Committers>,
    /// Commands that are waiting for the locks of a cross-shard transaction.
    lock_queue: LockWaitQueue,
    /// Notified after entries are applied.
    pub(super) applied: Notify,
    /// The error that stopped the replica from committing, if any.
    failure: OnceLock<String>,
    /// True once the committer has stopped this replica, which happens between two group commits.
    /// From then on, a restarted replica may own the log.
    stopped: AtomicBool,
}

/// An entry that has been appended to the log but not yet applied.
pub(crate) struct PendingEntry {
    commands: Vec<QueuedCommands>,
    outcomes: Outcomes,
    staged: StagedBatch,
    log_id: LogId,
    bytes: usize,
    position: Position,
    /// When the committer dequeued the commands.
    taken: Instant,
    /// Number of apply attempts that failed because the disk was full.
    refused: u32,
    _reservation: Reservation,
}

impl StandaloneState {
    /// Starts standalone mode if the replica is the only member of its group, and returns `None`
    /// otherwise. If `bootstrap` is true, a new group is created with this replica as its only
    /// member. Blocks while it replays the log.
    pub(super) fn begin(
        (id, replica): (GroupId, ReplicaId),
        log: &GroupLog,
        state: &ReplicaState,
        settings: &Settings,
        bootstrap: bool,
    ) -> Result<Option<Self>> {
        let is_new = log.is_pristine() && state.applied().is_none();
        if is_new && !bootstrap || !is_new && !replay(replica, log, state)? {
            return Ok(None);
        }

        let last = log.last_log_id().max(state.applied());
        let vote = log.vote().map_or(0, |vote| vote.leader_id.term);
        let term = vote.max(last.map_or(0, |last| last.leader_id.term)) + 1;
        let broken = |error: std::io::Error| Error::new(Reason::ReadOnly, format!("{id}: {error}"));
        log.set_vote_unsynced(Vote::new_committed(term, replica)).map_err(broken)?;

        // The engine is ahead of the log if a power failure has lost unsynced entries.
        if let Some(last) = last.filter(|last| log.last_log_id() < Some(*last)) {
            log.purge_upto(last).map_err(broken)?;
        }

        let leader = LeaderId::new(term, replica);
        if is_new {
            let voters = vec![BTreeSet::from([replica])];
            let nodes = BTreeMap::from([(replica, settings.node.clone())]);
            let members = Membership::new(voters, nodes).map_err(|error| {
                Error::new(Reason::Internal, format!("{id}: invalid membership: {error}"))
            })?;
            let entry = Entry::new(LogId::new(leader, 0), EntryPayload::Membership(members));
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
            last_leader_contact: None,
        };

        Self {
            leader,
            metrics,
            server_metrics,
            engine,
            committers,
            // Lock waits need no timeout here, because this replica itself applies every entry that
            // releases a lock, and then retries the waiting commands.
            lock_queue: LockWaitQueue::new(Duration::MAX),
            applied: Notify::new(),
            failure: OnceLock::new(),
            stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Stops the replica, and rejects the commands that wait for a lock. Only the committer calls
    /// this function, between two group commits.
    pub(crate) fn stop(&self) {
        if injected_bugs::is(Bug::AppendAfterStop) {
            return;
        }
        self.stopped.store(true, Ordering::Release);
        self.lock_queue.take_all().into_iter().for_each(Self::reject_stopped);
    }

    /// Returns once the committer of `group` has processed all earlier commands and has called
    /// [`Self::stop`].
    pub(super) async fn stop_committing(self: &Arc<Self>, group: GroupId) {
        let (done, stopped) = oneshot::channel();
        self.committers.queue(group.0).push(Item::Stop(Arc::clone(self), done));
        // Ignore the error, which means that the group commit thread has exited and therefore
        // cannot append any more entries.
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

/// True if `replica` is the only member.
pub(super) fn is_only_member(membership: &Membership, replica: ReplicaId) -> bool {
    let [voters] = membership.get_joint_config().as_slice() else { return false };
    voters.len() == 1 && voters.contains(&replica) && membership.nodes().count() == 1
}

/// Applies the log entries that the engine is missing, stopping at the first membership entry that
/// includes other replicas. Returns true if `replica` is the only member, both in the engine's
/// stored membership and in all of these entries.
fn replay(replica: ReplicaId, log: &GroupLog, state: &ReplicaState) -> Result<bool> {
    let membership = state.membership();
    let knows_none = membership.log_id().is_none();
    if !knows_none && !is_only_member(membership.membership(), replica) {
        return Ok(false);
    }

    let unreadable = |error: std::io::Error| Error::new(Reason::Corruption, error.to_string());
    let first = state.applied().map_or(0, |applied| applied.index + 1);
    let mut is_standalone = !knows_none;
    for entry in log.entries(first) {
        let entry = entry.map_err(unreadable)?;
        if let EntryPayload::Membership(members) = &entry.payload {
            is_standalone = is_only_member(members, replica);
        }
        if !is_standalone {
            break;
        }
        state.write(&entry)?;
    }
    Ok(is_standalone)
}

impl Replica {
    /// Returns the storage engine if this replica is standalone. Such a replica never replaces its
    /// engine, so readers can borrow the engine without cloning an `Arc`.
    pub(crate) fn standalone_engine(&self) -> Option<&dyn StorageEngine> {
        match &self.consensus {
            Consensus::Standalone(standalone) => Some(&*standalone.engine),
            Consensus::Raft(_) => None,
        }
    }

    /// True if this is a standalone replica that was stopped, and so rejects all commands.
    pub(crate) fn is_stopped_standalone(&self) -> bool {
        matches!(&self.consensus, Consensus::Standalone(standalone) if standalone.stopped.load(Ordering::Acquire))
    }
}

/// A handle for writing to a standalone replica. The shard's command queue and the group commit
/// threads can reach the standalone write path only through this handle, which cannot be created
/// for a replica that runs openraft.
pub(crate) struct StandaloneWriter {
    replica: Arc<Replica>,
    mode: Arc<StandaloneState>,
}

impl StandaloneWriter {
    /// Returns a writer for `replica`, or `None` if the replica runs openraft.
    pub(crate) fn of(replica: &Arc<Replica>) -> Option<Arc<Self>> {
        let Consensus::Standalone(mode) = &replica.consensus else { return None };
        Some(Arc::new(Self { replica: Arc::clone(replica), mode: Arc::clone(mode) }))
    }

    pub(crate) fn group(&self) -> GroupId {
        self.replica.group
    }

    /// Returns the shard's secondary indexes.
    pub(crate) fn index_catalog(&self) -> IndexCatalog {
        self.replica.state.indexes().map_or_default(|catalog| catalog.definitions())
    }

    /// True if the shard has ever had a secondary index, a history policy or a quota.
    pub(crate) fn may_have_derived_rows(&self) -> bool {
        let head = self.replica.state.head();
        head.indexes.is_some() || head.key_history.is_some() || head.quotas.is_some()
    }

    /// True once the replica was stopped. It then rejects all commands.
    pub(crate) fn is_stopped(&self) -> bool {
        self.mode.stopped.load(Ordering::Acquire)
    }

    /// Queues the commands for a group commit. Commands are committed in call order.
    pub(crate) fn commit(self: &Arc<Self>, queued: QueuedCommands) {
        self.mode.committers.queue(self.group().0).push(Item::Commands(Arc::clone(self), queued));
    }

    /// Appends one entry with the commands that fit on the disk and can be applied. The other
    /// commands are rejected, or queued if they hit a lock.
    pub(crate) fn append(&self, commands: Vec<QueuedCommands>) -> Option<PendingEntry> {
        if let Some(why) = self.mode.failure.get() {
            refuse(commands, &read_only(why));
            return None;
        }

        let commands = self.mode.lock_queue.pass(&self.replica.state, commands);
        let taken = Instant::now();
        let disk = &self.replica.settings.room;
        // The meta group may use the reserve, so that operators can still change users and settings.
        let uses_reserve = self.group() == GroupId::META && disk.has_log_space();
        let head = self.replica.state.head();
        let mut commands = if uses_reserve {
            commands
        } else {
            reject_if_disk_full(disk, self.group(), &head, commands)
        };
        if commands.is_empty() {
            return None;
        }

        let stamp = self.replica.now();
        if self.replica.may_exceed_memory(&commands) {
            self.replica.reject_beyond_memory(stamp, &mut commands);
        }

        // Compute the commands' effects before appending them to the log, because a logged entry
        // that cannot be applied would block all later entries forever.
        let (staged, reservation) = self.replica.stage_what_fits(&mut commands, |commands| {
            let (mut batch, outcomes) = self.replica.state.stage_commands(
                stamp,
                commands,
                QueuedCommands::commands,
                QueuedCommands::refuse,
            );
            let costs = std::mem::take(&mut batch.rewrites);
            ((batch, outcomes), costs)
        });

        self.append_staged(commands, stamp, staged, reservation, taken)
    }

    /// True if applying `entry` takes long enough to overlap it with the next entry's sync. The next
    /// entry must wait if it would overtake a command that has to be retried.
    pub(crate) fn should_overlap(&self, entry: &PendingEntry) -> bool {
        entry.commands.len() >= overlap_commands_min()
            && !entry.outcomes.0.iter().any(|it| matches!(it, Outcome::Deferred | Outcome::Locked))
            && self.replica.settings.safety == Level::Sync
            && self.mode.lock_queue.is_empty()
            && self.mode.failure.get().is_none()
    }

    /// Like [`Self::append`], while `previous` is durable but not applied yet. Also starts the sync.
    ///
    /// # Errors
    ///
    /// Returns the commands if they may depend on `previous`.
    pub(crate) fn append_after(
        &self,
        previous: &PendingEntry,
        commands: Vec<QueuedCommands>,
    ) -> Result<Option<PendingEntry>, Vec<QueuedCommands>> {
        let taken = Instant::now();
        let stamp = self.replica.now();
        let all = commands.iter().flat_map(QueuedCommands::commands);
        let Some(staged) = self.replica.state.stage_after(&previous.staged, stamp, all) else {
            return Err(commands);
        };

        let head = self.replica.state.head();
        let bytes = disk_charge(&self.replica.settings.room, &head, &commands);
        if self.replica.settings.room.check(bytes).is_err() {
            return Err(commands);
        }
        let Ok(reservation) = self.replica.reserve(&commands, &staged.0.rewrites) else {
            return Err(commands);
        };

        let entry = self.append_staged(commands, stamp, staged, reservation, taken);
        Ok(entry.inspect(|entry| self.replica.log.start_commit(entry.position, Level::Sync)))
    }

    fn append_staged(
        &self,
        commands: Vec<QueuedCommands>,
        stamp: Timestamp,
        (staged, outcomes): (StagedBatch, Outcomes),
        reservation: Reservation,
        taken: Instant,
    ) -> Option<PendingEntry> {
        debug_assert!(!self.is_stopped(), "a stopped replica no longer owns the log");
        if commands.is_empty() {
            return None;
        }

        let all = commands.iter().flat_map(QueuedCommands::commands);
        let proposal = encode_proposal_with(stamp, staged.rules, all);
        let log_id = LogId::new(self.mode.leader, self.replica.log.end());
        let entry = Entry::new(log_id, EntryPayload::Normal(proposal));
        let bytes = entry_bytes(&entry);

        match self.replica.log.append_entry(entry) {
            Ok(position) => Some(PendingEntry {
                commands,
                outcomes,
                staged,
                log_id,
                bytes,
                position,
                taken,
                refused: 0,
                _reservation: reservation,
            }),
            Err(error) if is_disk_full(&error) => {
                self.replica.settings.room.note_shortage(0);
                refuse(commands, &Error::new(Reason::DiskFull, error.to_string()));
                None
            }
            Err(error) => {
                refuse(commands, &read_only(&error.to_string()));
                None
            }
        }
    }

    /// Persists the entry, and all earlier entries of any group, at the configured durability
    /// level.
    pub(crate) fn sync(&self, entry: &PendingEntry) -> std::io::Result<()> {
        self.replica.log.commit(entry.position, self.replica.settings.safety)
    }

    /// Fails the replica after a log error, and responds that the outcome of the entry's commands
    /// is unknown.
    pub(crate) fn fail_entry(&self, entry: PendingEntry, why: &std::io::Error) {
        self.fail(&format!("the log cannot be written: {why}"));
        entry.commands.into_iter().for_each(|queued| queued.respond_unknown(&why.to_string()));
    }

    /// Applies the entry. Returns false if the disk is full and the call should be retried.
    pub(crate) fn apply(&self, entry: &mut PendingEntry) -> bool {
        // The previous entry may have failed after this entry was appended, and must not be skipped.
        if self.mode.failure.get().is_some() {
            return true;
        }

        match self.replica.state.publish(&mut entry.staged, entry.bytes, entry.log_id) {
            Err(error)
                if error.reason() == Reason::DiskFull && entry.refused < DISK_FULL_RETRIES_MAX =>
            {
                if entry.refused == 0 {
                    let why = "no disk space for committed entries; retrying";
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

    /// Responds to the clients of an entry that was applied or has failed. `durable` is when the
    /// entry was synced, which in standalone mode is also its commit time.
    pub(crate) fn answer(self: &Arc<Self>, entry: PendingEntry, durable: Instant) {
        let PendingEntry { commands, outcomes: Outcomes(outcomes, limit), taken, .. } = entry;
        if let Some(why) = self.mode.failure.get() {
            return commands.into_iter().for_each(|queued| queued.respond_unknown(why));
        }

        let timings = EntryTimings::new(taken, durable, durable, Instant::now());
        count_stages(&self.replica.settings.metrics.stages, &commands, &timings);

        let _wakeups = (commands.len() > 1).then(WakeupBatch::begin);
        let mut outcomes = outcomes.into_iter().peekable();
        let mut retries = Vec::new();
        for queued in commands {
            if queued.must_be_proposed_again(outcomes.peek()) {
                outcomes.next();
                retries.push(queued);
            } else {
                queued.answer(&mut outcomes, limit, Some(&timings));
            }
        }
        debug_assert!(outcomes.peek().is_none(), "each outcome belongs to a command");

        let queue = self.mode.committers.queue(self.group().0);
        queue.requeue(self, retries);
        if !self.mode.lock_queue.is_empty() {
            queue.push(Item::RetryBlocked(Arc::clone(self)));
        }
        self.mode.applied.notify_waiters();
    }

    /// Stops committing until a restart, because the log and the applied state may have diverged.
    fn fail(&self, why: &str) {
        if self.mode.failure.set(why.to_owned()).is_ok() {
            tracing::error!(group = %self.group(), "rejecting writes until restart: {why}");
        }
    }
}

fn refuse(commands: Vec<QueuedCommands>, error: &Error) {
    for queued in commands {
        queued.refuse(error.clone());
    }
}

fn read_only(why: &str) -> Error {
    let message = format!("this node accepts no more writes until it is restarted: {why}");
    Error::new(Reason::ReadOnly, message)
}
