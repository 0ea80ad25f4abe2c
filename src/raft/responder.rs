//! Tells the leader what became of an entry that it gave to openraft, and when.
//!
//! openraft's own responder would need a second channel, and a task that wakes for it.

use openraft::OptionalSend;
use openraft::raft::responder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::types::{LogId, TypeConfig};

/// The end of an entry.
pub(crate) struct EntryResult<T> {
    pub(crate) result: T,
    /// The entry's index with the moment of its commit; `None` if there was none.
    pub(crate) committed: Option<(u64, Instant)>,
    /// The moment at which the state machine had applied it.
    pub(crate) ended: Instant,
}

/// See the [module](self).
pub struct Responder<T> {
    told: oneshot::Sender<EntryResult<T>>,
    committed: Option<(u64, Instant)>,
}

impl<T> Responder<T> {
    /// Creates a responder, and the end that waits for it.
    pub(crate) fn new() -> (Self, oneshot::Receiver<EntryResult<T>>) {
        let (told, tells) = oneshot::channel();
        (Self { told, committed: None }, tells)
    }
}

impl<T: OptionalSend + 'static> responder::Responder<TypeConfig, T> for Responder<T> {
    fn on_commit(&mut self, log_id: LogId) {
        self.committed = Some((log_id.index, Instant::now()));
    }

    fn on_complete(self, result: T) {
        let Self { told, committed } = self;
        // The leader may have stopped waiting.
        let _ = told.send(EntryResult { result, committed, ended: Instant::now() });
    }
}
