//! Batches linearizable reads, so that one quorum round trip confirms all waiting reads.
//!
//! A read may be served once the state machine has applied everything that was committed when the
//! read started (ReadIndex; Ongaro's dissertation, 6.4). Confirming each read separately would cost
//! a round trip and leader CPU per read, so reads are queued and one round runs at a time. A
//! round's result is given only to reads that were queued **before the round started**, because it
//! proves nothing about later reads.

use std::sync::{Arc, OnceLock, Weak};

use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{ReadScheduler, Replica};
use crate::raft::types::LogId;

/// The entry that must be applied before a read is served, or `None` if nothing was ever committed.
pub(super) type ReadIndex = Option<LogId>;

/// A batch of reads that share one ReadIndex round trip.
#[derive(Debug)]
pub(super) struct Round(Vec<oneshot::Sender<Result<ReadIndex>>>);

impl Round {
    /// Returns the number of reads that share this ReadIndex round trip.
    pub(super) fn reads(&self) -> u64 {
        self.0.len() as u64
    }

    /// Sends the read index, or the error, to every read in this batch.
    pub(super) fn answer(self, answer: &Result<ReadIndex>) {
        for read in self.0 {
            // The read may have been cancelled.
            let _ = read.send(answer.clone());
        }
    }
}

/// The reads of one Raft group that are waiting for the next ReadIndex round trip.
#[derive(Default)]
pub(super) struct Reads {
    /// The node's scheduler, which reads try before this queue, and the replica that owns the queue.
    pub(super) scheduler: OnceLock<(Arc<ReadScheduler>, Weak<Replica>)>,
    waiting: Mutex<PendingReads>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct PendingReads {
    reads: Vec<oneshot::Sender<Result<ReadIndex>>>,
    closed: bool,
}

impl Reads {
    /// Returns the read index from a ReadIndex round trip that starts after this call.
    ///
    /// # Errors
    ///
    /// The round's error, or NOT_SERVING if the replica is stopping.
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

    /// Waits until reads are queued, and dequeues all of them for one ReadIndex round trip. Returns
    /// `None` once the queue is closed.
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

            // Skip cancelled reads.
            reads.retain(|read| !read.is_closed());
            if !reads.is_empty() {
                return Some(Round(reads));
            }
            arrived.await;
        }
    }

    /// Sends the result to all queued reads.
    pub(super) fn answer_all(&self, answer: &Result<ReadIndex>) {
        Round(std::mem::take(&mut self.waiting.lock().reads)).answer(answer);
    }

    /// Closes the queue and fails all queued reads.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.reads.clear();
        drop(waiting);
        self.arrived.notify_one();
    }
}
