//! The two halves of a command in flight: a [`Ticket`] for the task that waits, and a [`Caller`]
//! for the side that serves it.
//!
//! Exactly one side takes a command: the server, to run it, or the waiting task, to cancel it. A
//! task that cancels in time knows that the command was not applied. If the server was first, the
//! outcome is unknown until the answer comes.
//!
//! The answer brings the stages of the write, which the [`Ticket`] tells to the call that waits
//! ([`stages`]).
//!
//! Callers: `shard/` and `raft/` serve; `router/` waits. Any thread.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::command::Outcome;
use crate::error::{Error, Reason, Result};
use crate::telemetry::stages::{self, Stages};

/// The command is in a queue of this node.
const QUEUED: u8 = 0;
/// As [`QUEUED`], and the shard has no leader.
const LEADERLESS: u8 = 1;
/// The serving side has taken the command.
const TAKEN: u8 = 2;
/// The waiting task has left. No other state follows.
const LEFT: u8 = 3;

/// Time after which a caller may try again when its command waited in vain. A few groups of writes
/// take about as long.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Creates the two halves.
pub fn ticket() -> (Caller, Ticket) {
    let (reply, answer) = oneshot::channel();
    let state = Arc::new(AtomicU8::new(QUEUED));
    (Caller { state: Arc::clone(&state), reply }, Ticket { state, answer })
}

/// The serving side's handle on a waiting task.
#[derive(Debug)]
pub struct Caller {
    state: Arc<AtomicU8>,
    reply: oneshot::Sender<Answer>,
}

/// The outcome of a command, with its stages if it was applied.
type Answer = (Result<Outcome>, Option<Stages>);

impl Caller {
    /// Takes the command to serve it. False if the waiting task has cancelled it: then it must not
    /// be applied.
    pub fn take(&self) -> bool {
        let take = |state| matches!(state, QUEUED | LEADERLESS).then_some(TAKEN);
        self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, take).is_ok()
    }

    /// Returns a command to the queue that was taken and certainly not applied. Its waiting task
    /// may cancel it again. A cancelled command stays cancelled.
    pub fn put_back(&self) {
        let _ = self.state.compare_exchange(TAKEN, QUEUED, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// True if the waiting task has gone.
    pub fn has_left(&self) -> bool {
        self.reply.is_closed()
    }

    /// Notes whether the command waits because there is no leader. Changes nothing once the command
    /// was taken.
    pub fn set_leaderless(&self, leaderless: bool) {
        let (from, to) = if leaderless { (QUEUED, LEADERLESS) } else { (LEADERLESS, QUEUED) };
        // Fails if the command was taken, or the state is noted already.
        let _ = self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Sends the outcome of the command.
    pub fn answer(self, answer: Result<Outcome>) {
        self.answer_with(answer, None);
    }

    /// Sends the outcome of the command, and the time that it took.
    pub fn answer_with(self, answer: Result<Outcome>, stages: Option<Stages>) {
        // The waiting task may be gone, which does not affect other commands.
        let _ = self.reply.send((answer, stages));
    }
}

/// The answer to a proposal, once it comes.
///
/// Dropping it cancels the command, which is not applied if it was still queued. Otherwise it may
/// be applied, and its answer is lost.
#[derive(Debug)]
pub struct Ticket {
    state: Arc<AtomicU8>,
    answer: oneshot::Receiver<Answer>,
}

impl Ticket {
    /// Gives up waiting. The error tells whether the command was certainly not applied (OVERLOADED,
    /// NO_LEADER) or the outcome is unknown (OUTCOME_UNKNOWN).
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
            Err(_) => Err(Error::new(
                Reason::OutcomeUnknown,
                "the node stopped before the write was acknowledged",
            )),
        })
    }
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
    fn ticket_taken_by_one_side_is_lost_to_the_other() {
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

    /// A command waits for a lock, its deadline passes, and then its node stops leading.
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
    async fn the_answer_tells_the_waiting_call_its_stages() {
        let stages = Stages { log: Duration::from_millis(3), ..Stages::default() };
        for told in [None, Some(stages)] {
            let (caller, waiting) = ticket();
            caller.answer_with(Ok(Outcome::Tick), told);
            let (answer, known) = stages::timed(waiting).await;
            assert_eq!((answer.ok(), known), (Some(Outcome::Tick), told));
        }
    }

    #[test]
    fn a_command_without_a_leader_says_so_until_it_is_taken() {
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
