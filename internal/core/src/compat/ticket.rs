//! The ticket channel of release 0.4.0, which wraps [`crate::ticket`] and carries a released outcome.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::commands::{Outcome, released_outcome, working_outcome};
use crate::error::{Error, Reason, Result};
use crate::telemetry::stages::Stages;
use crate::ticket as working;

/// Creates the two halves of the channel: one for the executing side, and one for the waiting task.
pub fn ticket() -> (Caller, Ticket) {
    let (caller, ticket) = working::ticket();
    (Caller(caller), Ticket(ticket))
}

/// Wraps the ticket of a command that was proposed through a released method.
pub const fn released_ticket(ticket: working::Ticket) -> Ticket {
    Ticket(ticket)
}

/// The handle with which the executing side claims a command and responds to the waiting task.
pub struct Caller(working::Caller);

impl Caller {
    /// Claims the command for execution. Returns false if the command was cancelled.
    pub fn take(&self) -> bool {
        self.0.take()
    }

    /// Marks a command that was not applied as queued again, unless it was cancelled.
    pub fn put_back(&self) {
        self.0.put_back();
    }

    /// True if the waiting task has dropped its ticket.
    pub fn has_left(&self) -> bool {
        self.0.has_left()
    }

    /// Records whether the command is waiting because the shard has no leader.
    pub fn set_leaderless(&self, leaderless: bool) {
        self.0.set_leaderless(leaderless);
    }

    /// Sends the outcome of the command.
    pub fn answer(self, answer: Result<Outcome>) {
        self.answer_with(answer, None);
    }

    /// Sends the outcome of the command with its stage timings.
    pub fn answer_with(self, answer: Result<Outcome>, stages: Option<Stages>) {
        self.0.answer_with(answer.map(working_outcome), stages);
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A future that resolves to the outcome of a proposed command.
///
/// Dropping the ticket cancels the command if it is still queued. Otherwise the command may be
/// applied, and its outcome is discarded.
pub struct Ticket(working::Ticket);

impl Ticket {
    /// Stops waiting. The error indicates whether the command was definitely not applied
    /// (OVERLOADED, NO_LEADER) or its outcome is unknown (OUTCOME_UNKNOWN).
    pub fn give_up(&self) -> Error {
        self.0.give_up()
    }
}

impl Future for Ticket {
    type Output = Result<Outcome>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|outcome| {
            released_outcome(outcome?).ok_or_else(|| {
                let message = "`Outcome` cannot represent the command's outcome; use the gRPC API";
                Error::new(Reason::OutcomeUnknown, message)
            })
        })
    }
}

/// The released type implements `Drop`. The inner ticket cancels the command.
impl Drop for Ticket {
    fn drop(&mut self) {}
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticket_delivers_the_outcome_or_cancels_the_command() {
        let (caller, waiting) = ticket();
        assert!(caller.take());
        caller.answer(Ok(Outcome::Tick));
        assert_eq!(waiting.await.ok(), Some(Outcome::Tick));

        let (caller, dropped) = ticket();
        drop(dropped);
        assert!(caller.has_left() && !caller.take());
    }
}
