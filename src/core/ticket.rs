//! A cancellable one-shot channel for an in-flight command: a [`Ticket`] for the task that waits
//! for the outcome, and a [`Caller`] for the side that executes the command.
//!
//! Execution and cancellation race to claim the command, and exactly one of them succeeds. If the
//! waiting task cancels first, the command is guaranteed not to be applied. If the server claims
//! the command first, the outcome is unknown until the response arrives.
//!
//! The response includes the write's stage timings, which the [`Ticket`] reports to the waiting
//! call ([`stages`]).
//!
//! `shard/` and `raft/` execute commands, and `router/` waits for them. Both halves are
//! thread-safe.

mod set;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;

pub use self::set::TicketSet;
use crate::command::Outcome;
use crate::error::{Error, Reason, Result};
use crate::telemetry::stages::{self, Stages};

/// State: the command is waiting in a queue on this node.
const QUEUED: u8 = 0;
/// State: like [`QUEUED`], but the shard currently has no leader.
const LEADERLESS: u8 = 1;
/// State: the executing side has claimed the command.
const TAKEN: u8 = 2;
/// The waiting task has cancelled or dropped its ticket. This state is final.
const LEFT: u8 = 3;

/// Suggested retry delay after a command timed out in the queue. It is about the duration of a few
/// group commits.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Creates the two halves of the channel: one for the executing side, and one for the waiting task.
pub fn ticket() -> (Caller, Ticket) {
    let (reply, answer) = oneshot::channel();
    let state = Arc::new(AtomicU8::new(QUEUED));
    (Caller { state: Arc::clone(&state), reply }, Ticket { state, answer })
}

/// The handle with which the executing side claims a command and responds to the waiting task.
#[derive(Debug)]
pub struct Caller {
    state: Arc<AtomicU8>,
    reply: oneshot::Sender<Answer>,
}

/// The outcome of a command, with its per-stage latencies if it was applied.
pub type Answer = (Result<Outcome>, Option<Stages>);

impl Caller {
    /// Claims the command for execution. Returns false if the waiting task has cancelled the
    /// command, which then must not be applied.
    pub fn take(&self) -> bool {
        let take = |state| matches!(state, QUEUED | LEADERLESS).then_some(TAKEN);
        self.state.try_update(Ordering::AcqRel, Ordering::Acquire, take).is_ok()
    }

    /// Marks a command as queued again after an execution attempt that definitely did not apply it,
    /// so that the waiting task can still cancel it. A cancelled command stays cancelled.
    pub fn put_back(&self) {
        let _ = self.state.compare_exchange(TAKEN, QUEUED, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// True if the waiting task has dropped its ticket.
    pub fn has_left(&self) -> bool {
        self.reply.is_closed()
    }

    /// Records whether the command is waiting because the shard has no leader. Has no effect once
    /// the command is claimed.
    pub fn set_leaderless(&self, leaderless: bool) {
        let (from, to) = if leaderless { (QUEUED, LEADERLESS) } else { (LEADERLESS, QUEUED) };
        // Fails if the command was claimed or is already in that state.
        let _ = self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Sends the outcome of the command.
    pub fn answer(self, answer: Result<Outcome>) {
        self.answer_with(answer, None);
    }

    /// Sends the outcome of the command with its stage timings.
    pub fn answer_with(self, answer: Result<Outcome>, stages: Option<Stages>) {
        // The waiting task may be gone, which does not affect other commands.
        let _ = self.reply.send((answer, stages));
    }
}

/// A future that resolves to the outcome of a proposed command.
///
/// Dropping the ticket cancels the command if it is still queued. Otherwise the command may be
/// applied, and its outcome is discarded.
#[derive(Debug)]
pub struct Ticket {
    state: Arc<AtomicU8>,
    answer: oneshot::Receiver<Answer>,
}

impl Ticket {
    /// Stops waiting. The error indicates whether the command was definitely not applied
    /// (OVERLOADED, NO_LEADER) or its outcome is unknown (OUTCOME_UNKNOWN).
    pub fn give_up(&self) -> Error {
        match self.state.swap(LEFT, Ordering::AcqRel) {
            QUEUED => {
                let message = "the deadline passed while the write was queued; it was not applied";
                Error::overloaded(message, RETRY_AFTER)
            }
            LEADERLESS => {
                let message =
                    "the deadline passed while the shard had no leader; the write was not applied";
                Error::new(Reason::NoLeader, message)
            }
            _ => Error::new(
                Reason::OutcomeUnknown,
                "the deadline passed before the write was acknowledged; it may or may not be applied",
            ),
        }
    }
}

impl Future for Ticket {
    type Output = Result<Outcome>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.answer).poll(context).map(|answer| match answer {
            Ok((answer, stages)) => {
                if let Some(stages) = stages {
                    stages::tell(stages);
                }
                answer
            }
            Err(_) => Err(node_stopped()),
        })
    }
}

/// The error for a command whose [`Caller`] was dropped without an answer.
fn node_stopped() -> Error {
    Error::new(Reason::OutcomeUnknown, "the node stopped before the write was acknowledged")
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.state.store(LEFT, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_side_can_claim_a_command() {
        let (caller, left) = ticket();
        assert_eq!(left.give_up().reason(), Reason::Overloaded);
        assert!(!caller.take());
        let (caller, waiting) = ticket();
        assert!(caller.take() && !caller.take());
        assert_eq!(waiting.give_up().reason(), Reason::OutcomeUnknown);
        let (caller, dropped) = ticket();
        drop(dropped);
        assert!(!caller.take());
    }

    /// Simulates a command that is cancelled at its deadline while it waits for a lock, and is then
    /// requeued because its node loses leadership. The command must stay cancelled.
    #[test]
    fn command_put_back_after_its_cancel_stays_cancelled() {
        let (caller, waiting) = ticket();
        assert!(caller.take());
        caller.put_back();
        assert_eq!(waiting.give_up().reason(), Reason::Overloaded);
        caller.put_back();
        assert!(!caller.take());
        drop(waiting);
        caller.put_back();
        caller.set_leaderless(true);
        assert!(!caller.take());
    }

    #[tokio::test]
    async fn response_reports_stage_timings_to_the_waiting_call() {
        let stages = Stages { log: Duration::from_millis(3), ..Stages::default() };
        for told in [None, Some(stages)] {
            let (caller, waiting) = ticket();
            caller.answer_with(Ok(Outcome::Done), told);
            let (answer, known) = stages::timed(waiting).await;
            assert_eq!((answer.ok(), known), (Some(Outcome::Done), told));
        }
    }

    #[test]
    fn leaderless_command_fails_with_no_leader_until_claimed() {
        let (caller, waiting) = ticket();
        caller.set_leaderless(true);
        assert_eq!(waiting.give_up().reason(), Reason::NoLeader);
        let (caller, waiting) = ticket();
        caller.set_leaderless(true);
        caller.set_leaderless(false);
        assert_eq!(waiting.give_up().reason(), Reason::Overloaded);
        let (caller, waiting) = ticket();
        assert!(caller.take());
        caller.set_leaderless(true);
        assert_eq!(waiting.give_up().reason(), Reason::OutcomeUnknown);
        let (caller, waiting) = ticket();
        assert!(caller.take());
        caller.put_back();
        assert_eq!(waiting.give_up().reason(), Reason::Overloaded);
    }
}
