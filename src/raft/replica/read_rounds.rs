//! Collects reads, so that one question to a quorum confirms all that wait.
//!
//! A read may be answered once the state machine has applied everything that was committed when the
//! read began (ReadIndex; Ongaro's dissertation, 6.4). A question for each read would cost a round
//! trip and the leader's time. So reads queue, and one round runs at a time. Its answer goes to
//! reads that queued **before it began**: for later ones it proves nothing.

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::error::{Error, Reason, Result};
use crate::raft::types::LogId;

/// The last entry that a read has to see; `None`: nothing was ever committed.
pub(super) type ReadIndex = Option<LogId>;

/// The reads of one round.
#[derive(Debug)]
pub(super) struct Round(Vec<oneshot::Sender<Result<ReadIndex>>>);

impl Round {
    /// The number of its reads.
    pub(super) fn reads(&self) -> u64 {
        self.0.len() as u64
    }

    /// Answers all reads of the round.
    pub(super) fn answer(self, answer: &Result<ReadIndex>) {
        for read in self.0 {
            // The read may have left.
            let _ = read.send(answer.clone());
        }
    }
}

/// The reads of one group that wait for a round.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Mutex<PendingReads>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct PendingReads {
    reads: Vec<oneshot::Sender<Result<ReadIndex>>>,
    closed: bool,
}

impl Reads {
    /// Waits for a round that began after this call.
    ///
    /// # Errors
    ///
    /// Those of the round.
    pub(super) async fn confirm(&self) -> Result<ReadIndex> {
        let (answer, answered) = oneshot::channel();
        let stopping = || Error::new(Reason::NotServing, "the node is stopping");
        {
            let mut waiting = self.waiting.lock();
            if waiting.closed {
                return Err(stopping());
            }
            waiting.reads.push(answer);
        }
        self.arrived.notify_one();
        answered.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Waits for reads and takes all of them for a round that begins now; `None` once closed.
    pub(super) async fn next(&self) -> Option<Round> {
        loop {
            let arrived = self.arrived.notified();
            let mut reads = {
                let mut waiting = self.waiting.lock();
                if waiting.closed {
                    return None;
                }
                std::mem::take(&mut waiting.reads)
            };
            // Reads that have left need no answer.
            reads.retain(|read| !read.is_closed());
            if !reads.is_empty() {
                return Some(Round(reads));
            }
            arrived.await;
        }
    }

    /// Answers all reads that wait.
    pub(super) fn answer_all(&self, answer: &Result<ReadIndex>) {
        Round(std::mem::take(&mut self.waiting.lock().reads)).answer(answer);
    }

    /// Ends the rounds and refuses reads that wait.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.reads.clear();
        drop(waiting);
        self.arrived.notify_one();
    }
}
