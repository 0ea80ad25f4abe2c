//! Commands that are waiting to be appended to a log, together with the clients that wait for their
//! outcomes.
//!
//! A queue item is either one command from a local client, or a batch of commands forwarded by
//! another node. All queued commands on a node count against one memory [`Budget`], which bounds
//! their total size and number.
//!
//! Each shard's queue (`node/route/queue.rs`) creates the items, and the leader responds to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::{Change, Command, Commit, LeaseCommand, Outcome, Prepare, TxnStep};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::traces::{TraceContext, current};
use kvstore_core::telemetry::{EntryTimings, StageTimings};
use kvstore_core::ticket::Caller;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::copy_space::carries_rows;
use super::disk_space::DiskSpace;
use super::entry_memory::EntryMemory;
use super::message::{Rejection, Reply, rejection_for};
use super::types::GroupId;
use super::write_order::Turn;
use crate::raft::blocking::blocking;
use crate::state_machine::{
    EntryLimit, ShardHeader, disk_cost, indexes, key_history, quotas, write_too_large,
};

/// Bytes added to the size of each command's keys and values when size limits are checked. This
/// overhead limits a log entry to 4096 commands.
pub(crate) const COMMAND_OVERHEAD_BYTES: usize = 256;

/// Retry delay suggested to clients when the node's memory limit for in-flight commands is reached.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The error text for writes that a shard temporarily rejects during a split or restore.
const CLOSED: &str = "the shard is being split or restored";

/// The error message for a write that must not be retried (`write_order.rs`).
const OVERTAKEN: &str = "the node did not retry the write, because the session's next write of the same key may have been applied; send it again only if it should replace that write";

/// The size from which a command is [`SizeClass::Large`].
const LARGE_BYTES_MIN: usize = 8 << 10;

/// The largest Commit of a cross-shard transaction that is urgent.
const URGENT_COMMIT_BYTES_MAX: usize = 2 << 20;

/// 1/`BUDGET_RESERVE_DIVISOR` of the [`Budget`] is kept for small commands.
const BUDGET_RESERVE_DIVISOR: usize = 8;

/// Numbers the commands of all shards, so that they keep their order when they change queues.
static ARRIVALS: AtomicU64 = AtomicU64::new(0);

/// The classes of commands that are admitted separately (`node/route/window.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SizeClass {
    Small,
    Large,
}

impl SizeClass {
    pub(crate) const ALL: [Self; 2] = [Self::Small, Self::Large];

    const fn of(bytes: usize) -> Self {
        if bytes < LARGE_BYTES_MIN { Self::Small } else { Self::Large }
    }
}

/// Limits the total size of in-flight commands across all groups of a node.
#[derive(Debug, Clone)]
pub struct Budget {
    bytes_max: usize,
    kibibytes: Arc<Semaphore>,
    /// The memory for applying the commands.
    pub(crate) entries: Arc<EntryMemory>,
}

impl Budget {
    /// Sizes the memory for applying commands for a node that has `bytes` in total.
    pub fn on_node_with(&self, bytes: u64) -> Budget {
        let entries = Arc::new(EntryMemory::new(usize::try_from(bytes).unwrap_or(usize::MAX)));
        Budget { entries, ..self.clone() }
    }

    /// A budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        let kibibytes = Arc::new(Semaphore::new(bytes_max / 1024));
        Self { bytes_max, kibibytes, entries: Arc::default() }
    }

    /// Reserves `bytes`, rounded up to KiB. Large commands leave a reserve for small ones. A command
    /// that is larger than the rest of the budget reserves all of that rest.
    pub(crate) fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        let total = self.bytes_max / 1024;
        let reserve = match SizeClass::of(bytes) {
            SizeClass::Small => 0,
            SizeClass::Large => total / BUDGET_RESERVE_DIVISOR,
        };
        let wanted = bytes.div_ceil(1024).min(total - reserve);

        let fits = reserve == 0 || wanted + reserve <= self.kibibytes.available_permits();
        let wanted = u32::try_from(wanted).ok().filter(|_| fits);
        let permit =
            wanted.and_then(|it| Arc::clone(&self.kibibytes).try_acquire_many_owned(it).ok());
        permit.ok_or_else(|| {
            let got = self.bytes_max - self.kibibytes.available_permits() * 1024;
            let message = format!(
                "{got} bytes of writes are already in flight; the limit is {}",
                self.bytes_max
            );
            Error::overloaded(message, RETRY_AFTER)
                .with("limit", "writes in flight")
                .with("max", self.bytes_max)
                .with("got", got)
                .with("unit", "bytes")
        })
    }
}

/// One or more queued commands, with the client or node that is waiting for their outcomes.
#[derive(Debug)]
pub(crate) struct QueuedCommands {
    pub(crate) origin: Origin,
    pub(crate) since: Instant,
    /// Increases in the order of arrival. Unlike `since`, it is unique.
    arrival: u64,
    /// When the local client stops waiting, if that is known.
    pub(crate) deadline: Option<Instant>,
    /// Orders the command among its session's writes of the same key.
    pub(crate) turn: Option<Turn>,
    /// The class of the largest command.
    pub(crate) size_class: SizeClass,
    /// The size of the commands, once they have had to wait for admission.
    pub(crate) held_back_bytes: Option<usize>,
    /// The trace context of the local client's request, if it is traced.
    pub(crate) traced: Option<Arc<TraceContext>>,
    /// True if the leader has already deferred the command, or found one of its keys locked. Such a
    /// command is forwarded separately, so that it does not delay other commands.
    pub(crate) was_delayed: bool,
    /// The positions that [`Self::defer`] has removed, in the order of the calls.
    deferred: Vec<usize>,
    _bytes: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) enum Origin {
    /// A client of this node.
    Caller {
        command: Command,
        caller: Caller,
        /// True if the command was sent before and may have been applied.
        maybe_applied: bool,
    },
    /// Another node, which forwarded its clients' commands.
    Node { commands: Vec<Command>, reply: oneshot::Sender<Reply> },
}

impl QueuedCommands {
    /// Creates a queue item that holds the memory reservation `bytes`, and starts measuring the
    /// item's time in the queue.
    pub(crate) fn new(origin: Origin, bytes: OwnedSemaphorePermit) -> Self {
        let largest = match &origin {
            Origin::Caller { command, .. } => size_bytes(command),
            Origin::Node { commands, .. } => commands.iter().map(size_bytes).max().unwrap_or(0),
        };

        Self {
            origin,
            deadline: None,
            turn: None,
            size_class: SizeClass::of(largest),
            held_back_bytes: None,
            since: Instant::now(),
            arrival: ARRIVALS.fetch_add(1, Ordering::Relaxed),
            traced: current::traced(),
            was_delayed: false,
            deferred: Vec::new(),
            _bytes: bytes,
        }
    }

    /// Returns the commands of this queue item. There is always at least one.
    pub(crate) fn commands(&self) -> &[Command] {
        match &self.origin {
            Origin::Caller { command, .. } => std::slice::from_ref(command),
            Origin::Node { commands, .. } => commands,
        }
    }

    /// Returns true if all commands are deletes, which only free space.
    pub(crate) fn is_delete(&self) -> bool {
        self.commands().iter().all(Command::is_delete)
    }

    /// Returns true if the commands do not wait for admission, because the delay would expire a
    /// lease, keep an expired key, or prolong the locks of a transaction that was already admitted.
    pub(crate) fn is_urgent(&self) -> bool {
        self.commands().iter().all(|command| match &command.change {
            Change::Tick | Change::Lease(LeaseCommand::Renew { .. }) => true,
            Change::TxnStep(step, _) => match **step {
                TxnStep::Prepare(_) => false,
                TxnStep::Commit(_) => size_bytes(command) <= URGENT_COMMIT_BYTES_MAX,
                TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => true,
            },
            _ => false,
        })
    }

    /// Returns the number of bytes that the commands count against the node's memory budget.
    pub(crate) fn size_bytes(&self) -> usize {
        self.commands().iter().map(size_bytes).sum()
    }

    /// Returns the disk space that the commands need, excluding rewrites of stored documents.
    fn disk_bytes(&self, head: &ShardHeader) -> u64 {
        self.commands().iter().map(|command| disk_bytes(command, head)).sum()
    }

    /// Bounds the index and history rows that the commands write.
    pub(crate) fn index_bytes_max(&self, catalog: &IndexCatalog) -> usize {
        self.commands().iter().map(|command| indexes::cost::worst_case(command, catalog)).sum()
    }

    /// Removes one of several forwarded commands, which gets the outcome [`Outcome::Deferred`]. The
    /// forwarding node resends it separately, so it can then be rejected without affecting other
    /// clients. Returns false, and does nothing, if it is the only command.
    pub(crate) fn defer(&mut self, position: usize) -> bool {
        match &mut self.origin {
            Origin::Node { commands, .. } if commands.len() > 1 => {
                commands.remove(position);
                self.deferred.push(position);
                true
            }
            _ => false,
        }
    }

    /// True if another node has forwarded the commands.
    pub(crate) const fn is_forwarded(&self) -> bool {
        matches!(self.origin, Origin::Node { .. })
    }

    /// Returns true if the command is a two-phase commit step of a cross-shard transaction.
    pub(crate) fn is_step(&self) -> bool {
        matches!(self.commands(), [Command { change: Change::TxnStep(..), .. }])
    }

    /// Returns true if all commands are steps of a resharding or restore.
    pub(crate) fn is_copy_step(&self) -> bool {
        self.commands().iter().all(|it| matches!(it.change, Change::Split(_) | Change::Reshard(_)))
    }

    /// Returns the key by which queues are sorted. The steps of a copy come first, because the commands
    /// that a closed shard rejects must neither delay its reopening nor be divided by it.
    pub(crate) fn rank(&self) -> (bool, u64) {
        (!self.is_copy_step(), self.arrival)
    }

    /// Returns true if this node must propose the command again. That is the case if the command
    /// had no effect because its log entry reached the limit on bytes written, or because a key was
    /// locked. The exception is a two-phase commit step that hits a lock, whose outcome is returned
    /// to the transaction's coordinator.
    pub(crate) fn must_be_proposed_again(&self, outcome: Option<&Outcome>) -> bool {
        !self.is_forwarded()
            && match outcome {
                Some(Outcome::Deferred) => true,
                Some(Outcome::Locked) => !self.is_step(),
                _ => false,
            }
    }

    /// Returns the transaction's start timestamp, which is its wait-die priority, if the command is
    /// a transaction step that needs locks. Returns `None` otherwise.
    pub(crate) fn age(&self) -> Option<u64> {
        let [Command { change: Change::TxnStep(step, _), .. }] = self.commands() else {
            return None;
        };
        match &**step {
            TxnStep::Prepare(Prepare { age, .. }) | TxnStep::Commit(Commit { age, .. }) => {
                Some(*age)
            }
            _ => None,
        }
    }

    /// Returns true if the client or forwarding node has stopped waiting for the response.
    pub(crate) fn is_cancelled(&self) -> bool {
        match &self.origin {
            Origin::Caller { caller, .. } => caller.has_left(),
            Origin::Node { reply, .. } => reply.is_closed(),
        }
    }

    /// Undoes `take`, so that the client can cancel again. Only valid if the commands were
    /// definitely not applied.
    pub(crate) fn put_back(&self) {
        if let Origin::Caller { caller, maybe_applied: false, .. } = &self.origin {
            caller.put_back();
        }
    }

    /// Claims the commands in order to propose them. Returns false if the client has cancelled, in
    /// which case they must not be applied.
    pub(crate) fn take(&self) -> bool {
        match &self.origin {
            Origin::Caller { caller, maybe_applied: false, .. } => caller.take(),
            // After a timeout, the client may already have sent its next write of the key.
            Origin::Caller { command, caller, .. } => {
                command.request_id.is_none() || !caller.has_left()
            }
            Origin::Node { reply, .. } => !reply.is_closed(),
        }
    }

    /// Records that the command may have been applied, which ends the retries of its predecessors.
    pub(crate) fn mark_applied(&self) {
        if let Some(turn) = &self.turn {
            turn.mark_applied();
        }
    }

    /// Rejects the command if a retry would apply it after a later write of its session and key.
    /// Otherwise returns it.
    pub(crate) fn unless_overtaken(self) -> Option<Self> {
        if !self.turn.as_ref().is_some_and(Turn::is_overtaken) {
            return Some(self);
        }

        self.refuse(Error::overloaded(OVERTAKEN, RETRY_AFTER));
        None
    }

    /// Responds to the client or forwarding node, consuming one of `outcomes` per command.
    /// `entry_timings` holds the stage timings of the commands' log entry, and `limit` the cause of
    /// its [`Outcome::TooLarge`], if they are known.
    pub(crate) fn answer(
        self,
        outcomes: &mut impl Iterator<Item = Outcome>,
        limit: Option<EntryLimit>,
        entry_timings: Option<&EntryTimings>,
    ) {
        self.mark_applied();

        let stages = entry_timings.map(|entry_timings| entry_timings.stages_since(self.since));
        match self.origin {
            Origin::Caller { caller, maybe_applied, .. } => {
                let answer = match outcomes.next() {
                    None => Err(unknown("the shard returned fewer results than commands")),
                    Some(Outcome::Closed) if maybe_applied => Err(unknown(CLOSED)),
                    Some(Outcome::Closed) => Err(Error::new(Reason::NoLeader, CLOSED)),
                    Some(Outcome::TooLarge) if maybe_applied => {
                        Err(unknown(write_too_large(limit).message()))
                    }
                    Some(Outcome::TooLarge) => Err(write_too_large(limit)),
                    // The rejection is not recorded, so a delayed earlier attempt may still succeed.
                    Some(Outcome::OverQuota(violation)) if maybe_applied => {
                        Err(unknown(quotas::quota_error(&violation).message()))
                    }
                    Some(Outcome::OverQuota(violation)) => Err(quotas::quota_error(&violation)),
                    Some(outcome) => Ok(outcome),
                };
                caller.answer_with(answer, stages);
            }
            Origin::Node { commands, reply } => {
                let mut outcomes: Vec<_> = outcomes.take(commands.len()).collect();
                for position in self.deferred.into_iter().rev() {
                    outcomes.insert(position, Outcome::Deferred);
                }
                // The forwarding node may have stopped waiting.
                let _ = reply.send(Reply::Applied(outcomes, stages, limit));
            }
        }
    }

    /// Rejects the commands with an error that means "not applied". If an earlier attempt may have
    /// applied the command, the outcome is reported as unknown instead.
    pub(crate) fn refuse(self, error: Error) {
        match self.origin {
            Origin::Caller { caller, maybe_applied, .. } => {
                caller.answer(Err(if maybe_applied { unknown(error.message()) } else { error }));
            }
            Origin::Node { reply, .. } => {
                let _ = reply.send(Reply::Refused(rejection_for(&error)));
            }
        }
    }

    /// Responds that the outcome is unknown.
    pub(crate) fn respond_unknown(self, why: &str) {
        match self.origin {
            Origin::Caller { caller, .. } => caller.answer(Err(unknown(why))),
            Origin::Node { reply, .. } => {
                let _ = reply.send(Reply::Refused(Rejection::Unknown(why.to_owned())));
            }
        }
    }
}

/// Records the time that an entry's commands spent in each stage of the write path.
pub(crate) fn count_stages(
    timings: &StageTimings,
    commands: &[QueuedCommands],
    entry_timings: &EntryTimings,
) {
    let queued = commands.iter().map(|queued| (queued.since, queued.commands().len() as u64));
    timings.count(entry_timings, queued);
}

/// Returns the commands that may be proposed, and rejects the others if the disk is full. Deletes
/// are always accepted, because they free space.
pub(crate) fn reject_if_disk_full(
    room: &DiskSpace,
    group: GroupId,
    head: &ShardHeader,
    commands: Vec<QueuedCommands>,
) -> Vec<QueuedCommands> {
    let bytes = disk_charge(room, head, &commands);
    let is_copy = commands.iter().flat_map(QueuedCommands::commands).any(carries_rows)
        && room.is_copy_target(group);

    let admitted = if is_copy { room.check_copy(bytes) } else { room.check(bytes) };
    match admitted {
        Ok(()) => commands,
        Err(full) => keep_deletes(commands, &full),
    }
}

/// Returns the disk space to charge for `commands`. The bound on index rows is far above their usual
/// size, so they are measured before the bound could cause a rejection.
pub(crate) fn disk_charge(
    disk: &DiskSpace,
    head: &ShardHeader,
    commands: &[QueuedCommands],
) -> u64 {
    let bound = commands.iter().map(|queued| queued.disk_bytes(head)).sum();
    let Some(catalog) = head.indexes.as_ref().filter(|_| !disk.easily_fits(bound)) else {
        return bound;
    };

    let measure = |command| {
        unindexed_disk_bytes(command, head) + indexes::cost::measure(command, catalog) as u64
    };
    blocking(|| commands.iter().flat_map(QueuedCommands::commands).map(measure).sum())
}

/// Returns the deletes among `commands`, and rejects the other commands with the error `full`.
pub(crate) fn keep_deletes(commands: Vec<QueuedCommands>, full: &Error) -> Vec<QueuedCommands> {
    let (deletes, rest): (Vec<_>, Vec<_>) =
        commands.into_iter().partition(QueuedCommands::is_delete);
    for queued in rest {
        queued.refuse(full.clone());
    }
    deletes
}

pub(crate) fn size_bytes(command: &Command) -> usize {
    command.change.size_bytes() + command.attribution_bytes() + COMMAND_OVERHEAD_BYTES
}

/// Returns the estimated size of `command` in the Raft log and in the engine.
pub(crate) fn disk_bytes(command: &Command, head: &ShardHeader) -> u64 {
    let index_bytes =
        head.indexes.as_ref().map_or(0, |catalog| indexes::cost::estimate(command, catalog));
    unindexed_disk_bytes(command, head) + index_bytes as u64
}

fn unindexed_disk_bytes(command: &Command, head: &ShardHeader) -> u64 {
    let history_bytes =
        head.key_history.as_ref().map_or(0, |it| key_history::cost::estimate(command, it));
    let quota_bytes =
        head.quotas.as_ref().map_or(0, |it| quotas::cost::estimate(command, &it.catalog));
    (size_bytes(command) + disk_cost::estimate(command) + history_bytes + quota_bytes) as u64
}

pub(crate) fn unknown(why: &str) -> Error {
    Error::new(Reason::OutcomeUnknown, format!("the write may or may not be applied: {why}"))
}
