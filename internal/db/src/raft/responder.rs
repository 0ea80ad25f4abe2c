//! A custom openraft responder that returns a proposed entry's result together with its commit and
//! apply times.
//!
//! openraft's own responder would need a second channel for the commit notification, and a task
//! that wakes for it.
//!
//! The outcomes do not travel in openraft's response, because its type is part of the released
//! [`TypeConfig`] and cannot hold a newer outcome. openraft calls the responder synchronously, so
//! [`respond`] passes the outcomes in a thread-local variable.

use std::cell::Cell;

use openraft::OptionalSend;
use openraft::raft::responder;
use openraft::storage::ApplyResponder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::types::{LogId, Outcomes, TypeConfig};
use crate::compat;

thread_local! {
    /// The outcomes of the entry for which this thread is running [`respond`], and otherwise empty.
    static OUTCOMES: Cell<Outcomes> = const { Cell::new(Outcomes(Vec::new(), None)) };
}

/// Sends the outcomes of an applied entry to its proposer.
pub(super) fn respond(responder: ApplyResponder<TypeConfig>, outcomes: Outcomes) {
    OUTCOMES.set(outcomes);
    responder.send(compat::commands::Outcomes::default());

    // Release builds check this too, because a responder that ran later could take the outcomes of
    // another entry.
    let Outcomes(undelivered, _) = OUTCOMES.take();
    assert!(undelivered.is_empty(), "openraft did not call the entry's `Responder` synchronously");
}

/// The result of a proposed entry, with its timings.
pub(crate) struct EntryResult<T> {
    pub(crate) result: T,
    /// Empty unless the entry was applied.
    pub(crate) outcomes: Outcomes,
    /// The entry's index and commit time, or `None` if it was not committed.
    pub(crate) committed: Option<(u64, Instant)>,
    /// When the state machine finished applying the entry.
    pub(crate) ended: Instant,
}

/// Records an entry's commit time, and sends it to the proposer along with the result.
pub struct Responder<T> {
    sender: oneshot::Sender<EntryResult<T>>,
    committed: Option<(u64, Instant)>,
}

impl<T> Responder<T> {
    /// Creates a responder and the receiver for its result.
    pub(crate) fn new() -> (Self, oneshot::Receiver<EntryResult<T>>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, committed: None }, receiver)
    }
}

impl<T: OptionalSend + 'static> responder::Responder<TypeConfig, T> for Responder<T> {
    fn on_commit(&mut self, log_id: LogId) {
        self.committed = Some((log_id.index, Instant::now()));
    }

    fn on_complete(self, result: T) {
        let Self { sender, committed } = self;
        let outcomes = OUTCOMES.take();
        // The leader may have stopped waiting.
        let _ = sender.send(EntryResult { result, outcomes, committed, ended: Instant::now() });
    }
}
