//! A custom openraft responder that returns a proposed entry's result together with its commit and
//! apply times.
//!
//! openraft's own responder would need a second channel for the commit notification, and a task
//! that wakes for it.

use openraft::OptionalSend;
use openraft::raft::responder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::types::{LogId, TypeConfig};

/// The result of a proposed entry, with its timings.
pub(crate) struct EntryResult<T> {
    pub(crate) result: T,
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
        // The leader may have stopped waiting.
        let _ = sender.send(EntryResult { result, committed, ended: Instant::now() });
    }
}
