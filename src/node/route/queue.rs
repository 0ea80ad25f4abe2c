//! The queue of a shard's commands on their way into its log. It exists with or without a local
//! replica.
//!
//! Commands come from callers of this node, one at a time, or from other nodes, which forward
//! several that stay together. Those that wait become one entry, here or at the leader. They go
//! into the log in the order of the queue, unless one has to be sent again.
//!
//! # After a failure
//!
//! | a command | what happens |
//! |---|---|
//! | of this node's callers, certainly not applied | it goes back to the front of the queue; after [`CommandQueue`]'s patience its caller is told |
//! | of this node's callers, maybe applied, repeatable | it is sent again: it has a request id, or is a step that is applied once |
//! | of this node's callers, maybe applied, not repeatable | its caller is told that the outcome is unknown |
//! | of another node | it is tried once; that node tries again, so nothing is forwarded twice |
//!
//! # Limits
//!
//! * At most [`IN_FLIGHT_MAX`] entries of a group wait for their outcome. Commands gather
//!   meanwhile.
//! * An entry holds at most [`ENTRY_BYTES_MAX`]. A larger command, or what one node forwarded, goes
//!   alone. So does a step of a transaction over several shards, on its way to another node.
//! * All commands of a node take their bytes from one [`Budget`].
//!
//! While the local replica is alone in its group, commands do not wait here: they go straight to
//! its committer, by [`CommandQueue::divert`]. Once the shard was split, they go to the shards that
//! follow it, by [`CommandQueue::leave_to`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use super::child_routes::ChildRoutes;
use crate::command::{Command, Proposal};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::peers::transport::IN_FLIGHT_BYTES_MAX;
use crate::raft::message::Reply;
use crate::raft::queued::{Budget, Origin, QueuedCommands, size_bytes, unknown};
use crate::raft::replica::{Replica, StandaloneWriter};
use crate::ticket::{Ticket, ticket};
use crate::util::time::Timestamp;

/// Most entries of a group that this node has proposed and whose outcome is not known.
pub(super) const IN_FLIGHT_MAX: u32 = 4;

/// Most bytes of commands that gather in one entry.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Most bytes of an encoded command. The rest of a peer message is for the entries before it.
const PROPOSAL_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX - 2 * ENTRY_BYTES_MAX;

/// The commands of one group that wait.
pub(super) struct CommandQueue {
    waiting: Mutex<QueueState>,
    arrived: Notify,
    budget: Budget,
    /// Time for which a command is tried again before its caller is told that there is no leader.
    patience: Duration,
}

#[derive(Default)]
struct QueueState {
    queue: VecDeque<QueuedCommands>,
    closed: bool,
    /// The local replica, while it is alone in its group.
    standalone: Option<Arc<StandaloneWriter>>,
    /// The routes that take all commands, once the shard was split.
    heirs: Option<ChildRoutes>,
    /// True if commands that wait for a lock may go on.
    is_roused: bool,
}

impl QueueState {
    /// Passes all commands on, if they need not wait here.
    fn pass_on(&mut self) {
        if let Some(heirs) = &self.heirs {
            self.queue.drain(..).for_each(|queued| heirs.queue(queued));
        } else if let Some(writer) = &self.standalone {
            self.queue.drain(..).for_each(|queued| writer.commit(queued));
        }
    }
}

impl CommandQueue {
    pub(super) fn new(budget: Budget, patience: Duration) -> Self {
        Self { waiting: Mutex::default(), arrived: Notify::new(), budget, patience }
    }

    /// Queues a command.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING: certainly not applied.
    pub(super) fn push(&self, command: Command) -> Result<Ticket> {
        let bytes = self.budget.take(size_bytes(&command))?;
        let (caller, ticket) = ticket();
        self.enqueue(Origin::Caller { command, caller, maybe_applied: false }, bytes)?;
        Ok(ticket)
    }

    /// Queues commands that another node forwarded. Their outcomes arrive together.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING: certainly not applied.
    pub(super) fn push_passed_on(
        &self,
        commands: Vec<Command>,
    ) -> Result<oneshot::Receiver<Reply>> {
        let bytes = self.budget.take(commands.iter().map(size_bytes).sum())?;
        let (reply, answer) = oneshot::channel();
        self.enqueue(Origin::Node { commands, reply }, bytes)?;
        Ok(answer)
    }

    fn enqueue(&self, origin: Origin, bytes: OwnedSemaphorePermit) -> Result<()> {
        self.add(QueuedCommands::new(origin, bytes)).map_or(Ok(()), |_refused| Err(stopping()))
    }

    /// Queues commands that waited elsewhere.
    pub(super) fn inherit(&self, queued: QueuedCommands) {
        if let Some(queued) = self.add(queued) {
            queued.refuse(stopping());
        }
    }

    /// Adds commands to the end of the queue. Returns them if it is closed.
    fn add(&self, queued: QueuedCommands) -> Option<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Some(queued);
        }
        // The lock is held, so commands commit in the order of the calls.
        if let Some(heirs) = &waiting.heirs {
            heirs.queue(queued);
            return None;
        }
        if let Some(writer) = &waiting.standalone {
            writer.commit(queued);
            return None;
        }
        waiting.queue.push_back(queued);
        drop(waiting);
        self.arrived.notify_one();
        None
    }

    /// Sends commands straight to the committer of `alone` from now on, beginning with those that
    /// wait. With `None` they wait here again.
    pub(super) fn divert(&self, alone: Option<&Arc<Replica>>) {
        let mut waiting = self.waiting.lock();
        waiting.standalone = alone.and_then(StandaloneWriter::of);
        waiting.pass_on();
    }

    /// Sends commands to `heirs` from now on, beginning with those that wait.
    pub(super) fn leave_to(&self, heirs: ChildRoutes) {
        let mut waiting = self.waiting.lock();
        waiting.heirs = Some(heirs);
        waiting.pass_on();
    }

    /// Waits until there is a command to propose. Returns false once the queue is closed and empty.
    pub(super) async fn wait(&self) -> bool {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut waiting = self.waiting.lock();
                if !waiting.queue.is_empty() || std::mem::take(&mut waiting.is_roused) {
                    return true;
                }
                if waiting.closed {
                    return false;
                }
            }
            arrived.await;
        }
    }

    /// Ends [`Self::wait`], also without a command: those that wait for a lock may go on.
    pub(super) fn rouse(&self) {
        self.waiting.lock().is_roused = true;
        self.arrived.notify_one();
    }

    /// Takes the commands of the next entry. There may be none if all callers have left. Where this
    /// node does not lead, forwarded commands are refused.
    pub(super) fn take(&self, leads: bool) -> Vec<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = waiting.queue.front() {
            bytes += next.size_bytes();
            let is_apart = |last: &QueuedCommands| {
                let may_hold_up = last.has_met_lock != next.has_met_lock;
                bytes > ENTRY_BYTES_MAX
                    || !leads && (may_hold_up || next.is_step() || last.is_step())
            };
            if taken.last().is_some_and(is_apart) {
                break;
            }
            let next = waiting.queue.pop_front().expect("it was just looked at");
            if !leads && matches!(next.origin, Origin::Node { .. }) {
                next.refuse(not_leading());
            } else if let Err(error) = check_message_size(&next) {
                next.refuse(error);
            } else if next.take() {
                taken.push(next);
            }
        }
        taken
    }

    /// Notes that there is no leader, because of `why`. Answers other nodes, and callers that have
    /// waited for long enough.
    pub(super) fn without_leader(&self, why: &Error) {
        let mut waiting = self.waiting.lock();
        let (late, rest): (VecDeque<_>, VecDeque<_>) =
            waiting.queue.drain(..).partition(|queued| {
                matches!(queued.origin, Origin::Node { .. })
                    || queued.since.elapsed() >= self.patience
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

    /// Notes that there is a leader again.
    pub(super) fn with_leader(&self) {
        for queued in &self.waiting.lock().queue {
            if let Origin::Caller { caller, .. } = &queued.origin {
                caller.set_leaderless(false);
            }
        }
    }

    /// Puts commands back that this attempt certainly did not apply. Callers that have waited for
    /// long are told `why`. Other nodes are told too, and try again themselves.
    pub(super) fn put_back(&self, commands: Vec<QueuedCommands>, why: &Error) {
        let mut waiting = self.waiting.lock();
        let mut late = Vec::new();
        for queued in commands.into_iter().rev() {
            let is_late = waiting.closed || queued.since.elapsed() >= self.patience;
            match &queued.origin {
                Origin::Caller { caller, maybe_applied, .. } if !is_late => {
                    if !maybe_applied {
                        caller.put_back();
                        caller.set_leaderless(why.reason() == Reason::NoLeader);
                    }
                    waiting.queue.push_front(queued);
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

    /// Handles commands that may have been applied. Those with a request id are sent again; the
    /// callers of the others are told `why`.
    pub(super) fn lost(&self, commands: Vec<QueuedCommands>, why: &str) {
        let mut repeatable = Vec::new();
        for mut queued in commands {
            match &mut queued.origin {
                Origin::Caller { command, maybe_applied, .. }
                    if command.is_repeatable() || injected_bugs::is(Bug::BlindRepeat) =>
                {
                    *maybe_applied = true;
                    repeatable.push(queued);
                }
                _ => queued.lose(why),
            }
        }
        if !repeatable.is_empty() {
            self.put_back(repeatable, &unknown(why));
        }
    }

    /// Takes no more commands and refuses those that wait.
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

/// Rejects commands that no peer message could carry, because their entry would block the log.
/// Only raised request limits allow such commands.
fn check_message_size(queued: &QueuedCommands) -> Result<()> {
    // Encoding every command twice would be costly, and small ones cannot reach the limit.
    if queued.size_bytes() < PROPOSAL_BYTES_MAX / 8 {
        return Ok(());
    }
    let bytes = Proposal::encode(Timestamp::BEGINNING, queued.commands().iter()).bytes().len();
    if bytes <= PROPOSAL_BYTES_MAX {
        return Ok(());
    }
    Err(Error::limit("size of a replicated write", "the write", PROPOSAL_BYTES_MAX, bytes, "bytes"))
}

/// The answer to a node that took this one for the leader.
fn not_leading() -> Error {
    Error::new(Reason::NoLeader, "this node does not lead the group")
}

fn stopping() -> Error {
    Error::new(Reason::NotServing, "the node is stopping")
}

#[cfg(test)]
mod tests;
