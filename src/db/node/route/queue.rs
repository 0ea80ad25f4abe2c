//! A shard's proposal queue, which batches commands into log entries. It exists with or without a
//! local replica.
//!
//! Local clients add single commands, and other nodes forward batches, which are never split. The
//! queued commands become one entry, either here or on the leader. They enter the log in queue
//! order, except for retries and for commands that wait for admission (`window.rs`). A waiting put or
//! delete is never overtaken by a write of the same key. A session's write also waits while an earlier
//! write of its key is in flight (`raft/write_order.rs`). The queue is sorted by [`QueuedCommands::rank`].
//!
//! # After a failure
//!
//! | Command | Handling |
//! |---|---|
//! | local, definitely not applied | returns to its place in the queue; fails after the [`CommandQueue`]'s retry timeout |
//! | local, possibly applied, idempotent | is retried, because it has a request id or is a step that applies only once |
//! | local, possibly applied, not idempotent | fails with an unknown outcome |
//! | local, overtaken by a later write of its session and key | fails |
//! | forwarded | gets one attempt; the originating node retries, so nothing is forwarded twice |
//!
//! # Limits
//!
//! * At most [`IN_FLIGHT_MAX`] entries per group are in flight. Further commands accumulate
//!   meanwhile. A forwarded batch counts until the first reply to one of its messages.
//! * An entry holds at most [`ENTRY_BYTES_MAX`], and about 4,000 keys ([`BATCHED_BYTES_MAX`]). A
//!   larger command or forwarded batch gets its own entry.
//! * All commands on a node share one memory [`Budget`].
//!
//! While the local replica is standalone, commands bypass the queue and go directly to its
//! committer ([`CommandQueue::divert`]). After a resharding, they go to the current layout
//! ([`CommandQueue::redirect`]).

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::{Change, Command, encode_proposal};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::ticket::{Ticket, ticket};
use kvstore_net::peers::transport::IN_FLIGHT_BYTES_MAX;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::redirect::{Redirect, retired};
use super::window::Allowance;
use crate::injected_bugs::{self, Bug};
use crate::raft::message::Reply;
use crate::raft::queued::{Budget, Origin, QueuedCommands, size_bytes, unknown};
use crate::raft::replica::{Replica, StandaloneWriter};
use crate::raft::write_order::{SequencesInBatch, Turn};
use crate::state_machine::indexes::cost::BATCHED_BYTES_MAX;

/// Maximum number of in-flight entries that this node may have per group.
pub(super) const IN_FLIGHT_MAX: u32 = 4;

/// Maximum bytes of commands that are batched into one entry.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Maximum size of an encoded command. The rest of a peer message is reserved for the log entries
/// that precede the command's entry.
const PROPOSAL_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX - 2 * ENTRY_BYTES_MAX;

/// The queued commands of one group.
pub(super) struct CommandQueue {
    waiting: Mutex<QueueState>,
    arrived: Notify,
    budget: Budget,
    /// How long a command is retried before it fails for lack of a leader.
    retry_timeout: Duration,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct QueueState {
    queue: VecDeque<QueuedCommands>,
    /// True if `queue` must be sorted before commands are taken from it.
    is_unsorted: bool,
    closed: bool,
    /// The local replica's writer, while the replica is standalone.
    standalone: Option<Arc<StandaloneWriter>>,
    /// Receives all commands once the route is retired.
    redirect: Option<Redirect>,
    /// True if later writes may have overtaken the commands that are still in flight.
    is_overtaken: bool,
    /// True while local commands wait for the earlier commands of retired routes.
    awaits_handover: bool,
    /// True if commands that wait for a lock should be rechecked.
    is_woken: bool,
    /// True if all queued commands wait for admission or for earlier writes.
    is_held_back: bool,
}

/// Hashes of the keys of the puts and deletes that wait for admission.
#[derive(Default)]
struct HeldBackKeys(HashSet<u64>);

impl HeldBackKeys {
    fn add(&mut self, queued: &QueuedCommands) {
        for command in queued.commands() {
            if let Change::Put { key, .. } | Change::Delete { key, .. } = &command.change {
                self.0.insert(xxh3_64(key.as_bytes()));
            }
        }
    }

    fn conflict_with(&self, queued: &QueuedCommands) -> bool {
        let mut keys = queued.commands().iter().flat_map(|command| command.change.keys());
        !self.0.is_empty() && keys.any(|key| self.0.contains(&xxh3_64(key.as_bytes())))
    }
}

impl QueueState {
    fn has_candidates(&self) -> bool {
        !self.queue.is_empty() && !self.is_held_back
    }

    fn sort(&mut self) {
        if std::mem::take(&mut self.is_unsorted) {
            self.queue.make_contiguous().sort_by_key(QueuedCommands::rank);
        }
    }

    /// Moves all queued commands to the current layout if the route is retired, or to the local
    /// replica's writer if the replica is standalone.
    fn pass_on(&mut self) {
        self.sort();
        if let Some(redirect) = &self.redirect {
            for queued in std::mem::take(&mut self.queue) {
                redirect.queue(queued);
            }
        } else if let Some(writer) = self.standalone.as_ref().filter(|_| !self.awaits_handover) {
            self.queue.drain(..).for_each(|queued| writer.commit(queued));
        }
    }
}

impl CommandQueue {
    pub(super) fn new(budget: Budget, patience: Duration) -> Self {
        Self { waiting: Mutex::default(), arrived: Notify::new(), budget, retry_timeout: patience }
    }

    /// Queues a command whose client waits until `deadline`.
    ///
    /// # Errors
    ///
    /// OVERLOADED or NOT_SERVING. The command was definitely not applied.
    pub(super) fn push_until(
        &self,
        command: Command,
        deadline: Option<Instant>,
        turn: Option<Turn>,
    ) -> Result<Ticket> {
        let bytes = self.budget.take(size_bytes(&command))?;
        let (caller, ticket) = ticket();
        let origin = Origin::Caller { command, caller, maybe_applied: false };

        let mut queued = QueuedCommands::new(origin, bytes);
        queued.deadline = deadline;
        queued.turn = turn.filter(|_| !injected_bugs::is(Bug::UnorderedRetry));
        self.enqueue(queued)?;
        Ok(ticket)
    }

    /// Queues commands that another node forwarded. Their outcomes arrive in one reply.
    ///
    /// # Errors
    ///
    /// OVERLOADED or NOT_SERVING. The commands were definitely not applied.
    pub(super) fn push_forwarded(
        &self,
        commands: Vec<Command>,
    ) -> Result<oneshot::Receiver<Reply>> {
        let bytes = self.budget.take(commands.iter().map(size_bytes).sum())?;
        let (reply, answer) = oneshot::channel();
        self.enqueue(QueuedCommands::new(Origin::Node { commands, reply }, bytes))?;
        Ok(answer)
    }

    fn enqueue(&self, queued: QueuedCommands) -> Result<()> {
        self.add(queued).map_or(Ok(()), |_refused| Err(stopping()))
    }

    /// Queues commands that were redirected from another queue.
    pub(super) fn inherit(&self, queued: QueuedCommands) {
        if let Some(queued) = self.add(queued) {
            queued.refuse(stopping());
        }
    }

    /// Appends commands to the queue. Returns them if the queue is closed.
    fn add(&self, queued: QueuedCommands) -> Option<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Some(queued);
        }

        // Pass the commands on while holding the lock, so that they commit in the order of the
        // calls.
        if let Some(redirect) = &waiting.redirect {
            redirect.queue(queued);
            return None;
        }
        if let Some(writer) = waiting.standalone.as_ref().filter(|_| !waiting.awaits_handover) {
            writer.commit(queued);
            return None;
        }

        waiting.is_unsorted |= waiting.awaits_handover || queued.is_copy_step();
        waiting.queue.push_back(queued);
        waiting.is_held_back = false;
        drop(waiting);
        self.arrived.notify_one();
        None
    }

    /// Bypasses the queue: sends all queued and future commands directly to the group commit thread
    /// of the given standalone replica. If the argument is `None`, commands are queued again.
    pub(super) fn divert(&self, standalone: Option<&Arc<Replica>>) {
        let mut waiting = self.waiting.lock();
        waiting.standalone = standalone.and_then(StandaloneWriter::of);
        waiting.pass_on();
    }

    /// Passes all queued and future commands to `redirect`.
    pub(super) fn redirect(&self, redirect: Redirect) {
        let mut waiting = self.waiting.lock();
        waiting.redirect = Some(redirect);
        waiting.pass_on();
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Stops redirecting the puts and deletes that are still in flight, because they would be applied
    /// out of order.
    pub(super) fn reject_overtaken(&self) {
        self.waiting.lock().is_overtaken = true;
    }

    /// Keeps the commands of local clients in the queue until [`Self::release`].
    pub(super) fn hold(&self) {
        let was_held = std::mem::replace(&mut self.waiting.lock().awaits_handover, true);
        assert!(!was_held, "a layout becomes current only once");
    }

    pub(super) fn release(&self) {
        let mut waiting = self.waiting.lock();
        waiting.awaits_handover = false;
        waiting.is_held_back = false;
        waiting.pass_on();
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Waits until there is a command to propose. Returns false once the queue is empty, and closed
    /// or redirected.
    pub(super) async fn wait(&self) -> bool {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut waiting = self.waiting.lock();
                if waiting.has_candidates() || std::mem::take(&mut waiting.is_woken) {
                    return true;
                }
                if waiting.closed || waiting.redirect.is_some() {
                    return false;
                }
            }
            arrived.await;
        }
    }

    /// True if a queued command may be ready for the next batch.
    pub(super) fn has_candidates(&self) -> bool {
        self.waiting.lock().has_candidates()
    }

    /// True if there are queued commands, and all of them wait for admission or for earlier writes.
    pub(super) fn is_held_back(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.is_held_back && !waiting.queue.is_empty()
    }

    /// Wakes [`Self::wait`] even if the queue is empty, so that commands that wait for a lock or
    /// for admission are rechecked.
    pub(super) fn wake(&self) {
        self.waiting.lock().is_woken = true;
        self.arrived.notify_one();
    }

    /// Takes the batch for the next log entry, which may be empty. If this node is not the leader
    /// (`leads` is false), forwarded commands are rejected.
    pub(super) fn take_within(
        &self,
        mut allowance: Allowance<'_>,
        indexes: &IndexCatalog,
        leads: bool,
    ) -> Vec<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        let mut taken = Vec::new();
        let mut held_back = Vec::new();
        let mut held_back_keys = HeldBackKeys::default();
        let mut sequences = SequencesInBatch::default();
        let mut bytes = 0;
        let mut index_bytes = 0;

        waiting.sort();
        while let Some(mut next) = waiting.queue.pop_front() {
            let rejection = if !leads && next.is_forwarded() {
                Some(not_leading())
            } else {
                allowance.rejection(&next)
            };
            if let Some(error) = rejection {
                next.refuse(error);
                continue;
            }

            if sequences.lacks_predecessor_of(next.turn.as_ref()) {
                if !next.is_cancelled() {
                    held_back.push(next);
                }
                continue;
            }

            let size = next.held_back_bytes.unwrap_or_else(|| next.size_bytes());
            let awaits_handover = waiting.awaits_handover && !next.is_forwarded();
            if awaits_handover || !allowance.admits(&next) || held_back_keys.conflict_with(&next) {
                if !next.is_cancelled() {
                    next.held_back_bytes = Some(size);
                    held_back_keys.add(&next);
                    held_back.push(next);
                }
                continue;
            }

            bytes += size;
            index_bytes += next.index_bytes_max(indexes);
            if !taken.is_empty() && (bytes > ENTRY_BYTES_MAX || index_bytes > BATCHED_BYTES_MAX) {
                waiting.queue.push_front(next);
                break;
            }

            if let Err(error) = check_message_size(&next) {
                next.refuse(error);
            } else if next.take() {
                allowance.deduct(next.size_class, size);
                sequences.add(next.turn.as_ref());
                taken.push(next);
            }
        }

        waiting.is_held_back = waiting.queue.is_empty();
        for queued in held_back.into_iter().rev() {
            waiting.queue.push_front(queued);
        }
        taken
    }

    /// Records that the group has no leader. Rejects all forwarded commands with the error `why`,
    /// and likewise the local commands whose retry timeout has expired.
    pub(super) fn without_leader(&self, why: &Error) {
        let mut waiting = self.waiting.lock();
        let (late, rest): (VecDeque<_>, VecDeque<_>) =
            waiting.queue.drain(..).partition(|queued| {
                matches!(queued.origin, Origin::Node { .. })
                    || queued.since.elapsed() >= self.retry_timeout
            });
        waiting.queue = rest;
        for queued in &waiting.queue {
            if let Origin::Caller { caller, .. } = &queued.origin {
                caller.set_leaderless(true);
            }
        }
        drop(waiting);

        for queued in late {
            if queued.take() {
                let message = format!("{}; the write was not applied", why.message());
                queued.refuse(Error::new(why.reason(), message));
            }
        }
    }

    /// Records that there is a leader again.
    pub(super) fn with_leader(&self) {
        for queued in &self.waiting.lock().queue {
            if let Origin::Caller { caller, .. } = &queued.origin {
                caller.set_leaderless(false);
            }
        }
    }

    /// Requeues commands that were definitely not applied by their last proposal. Commands past
    /// their retry timeout fail with the error `why`. Forwarded commands are rejected, because the
    /// node that forwarded them retries them.
    pub(super) fn put_back(&self, commands: Vec<QueuedCommands>, why: &Error) {
        let mut waiting = self.waiting.lock();
        let mut late = Vec::new();
        for queued in commands.into_iter().rev().filter_map(QueuedCommands::unless_overtaken) {
            let is_late = waiting.closed || queued.since.elapsed() >= self.retry_timeout;
            match &queued.origin {
                Origin::Caller { command, .. }
                    if waiting.is_overtaken
                        && matches!(command.change, Change::Put { .. } | Change::Delete { .. }) =>
                {
                    queued.refuse(retired());
                }
                Origin::Caller { caller, maybe_applied, .. } if !is_late => {
                    if !maybe_applied {
                        caller.put_back();
                        caller.set_leaderless(why.reason() == Reason::NoLeader);
                    }
                    let overtakes =
                        waiting.queue.front().is_some_and(|it| it.rank() < queued.rank());
                    waiting.is_unsorted |= overtakes;
                    waiting.queue.push_front(queued);
                    waiting.is_held_back = false;
                }
                _ => late.push(queued),
            }
        }
        waiting.pass_on();
        drop(waiting);

        for queued in late {
            match &queued.origin {
                Origin::Caller { .. } => queued.refuse(why.clone()),
                Origin::Node { .. } => queued.refuse(not_leading()),
            }
        }
        self.arrived.notify_one();
    }

    /// Handles commands with an unknown outcome. Idempotent commands are retried, and the rest fail
    /// with the error message `why`.
    pub(super) fn lost(&self, commands: Vec<QueuedCommands>, why: &str) {
        let mut repeatable = Vec::new();
        for mut queued in commands {
            queued.mark_applied();
            match &mut queued.origin {
                Origin::Caller { command, maybe_applied, .. }
                    if command.is_repeatable() || injected_bugs::is(Bug::BlindRetry) =>
                {
                    *maybe_applied = true;
                    repeatable.push(queued);
                }
                _ => queued.respond_unknown(why),
            }
        }

        if !repeatable.is_empty() {
            self.put_back(repeatable, &unknown(why));
        }
    }

    /// Stops accepting commands, and rejects the queued commands.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.standalone = None;
        let rest = std::mem::take(&mut waiting.queue);
        drop(waiting);
        for queued in rest {
            if queued.take() {
                queued.refuse(stopping());
            }
        }
        self.arrived.notify_one();
    }
}

/// Rejects commands that are too large for a peer message, because their entry could never be
/// replicated and would block the log. Such commands are possible only if the request size limits
/// were raised.
fn check_message_size(queued: &QueuedCommands) -> Result<()> {
    // Skip small commands, because they cannot reach the limit and encoding every command twice
    // would be costly.
    if queued.size_bytes() < PROPOSAL_BYTES_MAX / 8 {
        return Ok(());
    }
    let bytes = encode_proposal(Timestamp::BEGINNING, queued.commands().iter()).bytes().len();
    if bytes <= PROPOSAL_BYTES_MAX {
        return Ok(());
    }
    Err(Error::limit("size of a replicated write", "the write", PROPOSAL_BYTES_MAX, bytes, "bytes"))
}

/// The error for a peer that forwarded commands to this node although it is not the leader.
fn not_leading() -> Error {
    Error::new(
        Reason::NoLeader,
        "the node that received the forwarded write is not the Raft group's leader",
    )
}

fn stopping() -> Error {
    Error::new(Reason::NotServing, "the node is stopping")
}

#[cfg(test)]
mod tests;
