//! Commands on their way into a log, with the callers that wait for them.
//!
//! They come from callers of this node, one command each, or from another node, which forwards the
//! commands of its callers. A node's commands take their bytes from one [`Budget`], which bounds
//! their number.
//!
//! Callers: the queue of each shard (`node/route/queue.rs`) makes them; the replica that leads
//! answers them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::disk_space::DiskSpace;
use super::message::{Rejection, Reply, refusal};
use crate::command::{Change, Command, Commit, Outcome, Prepare, TxnStep};
use crate::error::{Error, Reason, Result};
use crate::state_machine::write_too_large;
use crate::telemetry::traces::{TraceContext, current};
use crate::telemetry::{EntryTimings, StageTimings};
use crate::ticket::Caller;

/// Bytes that a command costs beside its keys and values. So at most 4096 gather in one entry.
pub(crate) const COMMAND_OVERHEAD_BYTES: usize = 256;

/// Pause before a caller comes back after the budget was spent.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Tells why a shard takes no writes for a moment.
const CLOSED: &str = "the shard is being split or restored";

/// Explains [`Outcome::RetryTooLarge`].
const RETRY_TOO_LARGE: &str = "an earlier attempt with this request id applied the transaction, but its result cannot be returned because the documents of its gets have grown too large; do not send it with another id";

/// The budget for the bytes of commands that all groups of a node hold.
#[derive(Debug, Clone)]
pub struct Budget {
    bytes_max: usize,
    kibibytes: Arc<Semaphore>,
}

impl Budget {
    /// A budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, kibibytes: Arc::new(Semaphore::new(bytes_max / 1024)) }
    }

    /// Takes `bytes`, rounded up to KiB. A command larger than the budget takes all of it.
    pub(crate) fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        let wanted = bytes.div_ceil(1024).min(self.bytes_max / 1024);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
        Arc::clone(&self.kibibytes).try_acquire_many_owned(wanted).map_err(|_| {
            let got = self.bytes_max - self.kibibytes.available_permits() * 1024;
            let message = format!(
                "{got} bytes of writes are on their way already; at most {} may be",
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

/// Commands with their caller.
#[derive(Debug)]
pub(crate) struct QueuedCommands {
    pub(crate) origin: Origin,
    pub(crate) since: Instant,
    /// The call of this node's caller, if it is traced.
    pub(crate) traced: Option<Arc<TraceContext>>,
    /// True if the command met a lock at the leader before. Nodes forward it apart from the others,
    /// which it would hold up.
    pub(crate) has_met_lock: bool,
    _bytes: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) enum Origin {
    /// A caller of this node.
    Caller {
        command: Command,
        caller: Caller,
        /// True if the command was sent before and may have been applied.
        maybe_applied: bool,
    },
    /// Another node.
    Node { commands: Vec<Command>, reply: oneshot::Sender<Reply> },
}

impl QueuedCommands {
    /// Queues commands at this moment, with their part of the budget.
    pub(crate) fn new(origin: Origin, bytes: OwnedSemaphorePermit) -> Self {
        Self {
            origin,
            since: Instant::now(),
            traced: current::traced(),
            has_met_lock: false,
            _bytes: bytes,
        }
    }

    /// The commands, at least one.
    pub(crate) fn commands(&self) -> &[Command] {
        match &self.origin {
            Origin::Caller { command, .. } => std::slice::from_ref(command),
            Origin::Node { commands, .. } => commands,
        }
    }

    /// True if they only free space.
    pub(crate) fn is_delete(&self) -> bool {
        self.commands().iter().all(Command::is_delete)
    }

    /// Bytes that they take in a queue.
    pub(crate) fn size_bytes(&self) -> usize {
        self.commands().iter().map(size_bytes).sum()
    }

    /// True if another node has forwarded the commands.
    pub(crate) const fn is_forwarded(&self) -> bool {
        matches!(self.origin, Origin::Node { .. })
    }

    /// True if the command is a step of a transaction over several shards. Nodes forward it alone:
    /// no other command waits for its answer.
    pub(crate) fn is_step(&self) -> bool {
        matches!(self.commands(), [Command { change: Change::TxnStep(_), .. }])
    }

    /// True if `outcome` had no effect and this node proposes the command again: its entry was
    /// full, or a key was locked. A transaction step that hits a lock goes back to its coordinator.
    pub(crate) fn must_be_proposed_again(&self, outcome: Option<&Outcome>) -> bool {
        !self.is_forwarded()
            && match outcome {
                Some(Outcome::Deferred) => true,
                Some(Outcome::Locked) => !self.is_step(),
                _ => false,
            }
    }

    /// The age of the transaction that wants to lock keys; `None` for all other commands.
    pub(crate) fn age(&self) -> Option<u64> {
        let [Command { change: Change::TxnStep(step), .. }] = self.commands() else { return None };
        match &**step {
            TxnStep::Prepare(Prepare { age, .. }) | TxnStep::Commit(Commit { age, .. }) => {
                Some(*age)
            }
            _ => None,
        }
    }

    /// True if nobody waits for an answer.
    pub(crate) fn has_left(&self) -> bool {
        match &self.origin {
            Origin::Caller { caller, .. } => caller.has_left(),
            Origin::Node { reply, .. } => reply.is_closed(),
        }
    }

    /// Lets the caller leave again, after the commands were taken and certainly not applied.
    pub(crate) fn put_back(&self) {
        if let Origin::Caller { caller, maybe_applied: false, .. } = &self.origin {
            caller.put_back();
        }
    }

    /// Claims the commands, to propose them. Returns false if their caller has left: then they must
    /// not be applied.
    pub(crate) fn take(&self) -> bool {
        match &self.origin {
            Origin::Caller { caller, maybe_applied, .. } => *maybe_applied || caller.take(),
            Origin::Node { reply, .. } => !reply.is_closed(),
        }
    }

    /// Answers with the outcome of each command, the next of `outcomes`. `passage` is that of the
    /// commands' entry, if it is known.
    pub(crate) fn answer(
        self,
        outcomes: &mut impl Iterator<Item = Outcome>,
        passage: Option<&EntryTimings>,
    ) {
        let stages = passage.map(|passage| passage.stages_since(self.since));
        match self.origin {
            Origin::Caller { caller, maybe_applied, .. } => {
                let answer = match outcomes.next() {
                    None => Err(unknown("the outcomes do not fit")),
                    Some(Outcome::Closed) if maybe_applied => Err(unknown(CLOSED)),
                    Some(Outcome::Closed) => Err(Error::new(Reason::NoLeader, CLOSED)),
                    Some(Outcome::TooLarge) if maybe_applied => {
                        Err(unknown(write_too_large().message()))
                    }
                    Some(Outcome::TooLarge) => Err(write_too_large()),
                    Some(Outcome::RetryTooLarge) => {
                        Err(Error::new(Reason::OutcomeUnknown, RETRY_TOO_LARGE))
                    }
                    Some(outcome) => Ok(outcome),
                };
                caller.answer_with(answer, stages);
            }
            Origin::Node { commands, reply } => {
                let outcomes = outcomes.take(commands.len()).collect();
                // The other node may have gone.
                let _ = reply.send(Reply::Applied(outcomes, stages));
            }
        }
    }

    /// Answers with an error that means "not applied", unless an earlier attempt may have applied
    /// the command.
    pub(crate) fn refuse(self, error: Error) {
        match self.origin {
            Origin::Caller { caller, maybe_applied, .. } => {
                caller.answer(Err(if maybe_applied { unknown(error.message()) } else { error }));
            }
            Origin::Node { reply, .. } => {
                let _ = reply.send(Reply::Refused(refusal(&error)));
            }
        }
    }

    /// Answers that the outcome is unknown.
    pub(crate) fn lose(self, why: &str) {
        match self.origin {
            Origin::Caller { caller, .. } => caller.answer(Err(unknown(why))),
            Origin::Node { reply, .. } => {
                let _ = reply.send(Reply::Refused(Rejection::Unknown(why.to_owned())));
            }
        }
    }
}

/// Counts the time that the commands of an entry have spent in each stage.
pub(crate) fn count_stages(
    timings: &StageTimings,
    commands: &[QueuedCommands],
    passage: &EntryTimings,
) {
    let queued = commands.iter().map(|queued| (queued.since, queued.commands().len() as u64));
    timings.count(passage, queued);
}

/// Returns the commands that the disk has room for, and refuses the others. Deletes always go on,
/// because they free space.
pub(crate) fn with_room(room: &DiskSpace, commands: Vec<QueuedCommands>) -> Vec<QueuedCommands> {
    let Err(full) = room.check() else { return commands };
    let (deletes, rest): (Vec<_>, Vec<_>) =
        commands.into_iter().partition(QueuedCommands::is_delete);
    for queued in rest {
        queued.refuse(full.clone());
    }
    deletes
}

pub(crate) fn size_bytes(command: &Command) -> usize {
    command.change.size_bytes() + COMMAND_OVERHEAD_BYTES
}

pub(crate) fn unknown(why: &str) -> Error {
    Error::new(Reason::OutcomeUnknown, format!("the write may or may not be applied: {why}"))
}
