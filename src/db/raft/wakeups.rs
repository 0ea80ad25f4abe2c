//! Defers the wake-ups of worker threads until all outcomes of a group commit are delivered.
//!
//! A worker that wakes for the first outcome often preempts the committer, and then makes a socket
//! write for every few responses.

use std::cell::RefCell;
use std::sync::Arc;

use smallvec::SmallVec;
use tokio::sync::Notify;

/// The workers to wake, without duplicates.
type Workers = SmallVec<Arc<Notify>, 8>;

thread_local! {
    /// `Some` while this thread has a [`WakeupBatch`].
    static DEFERRED: RefCell<Option<Workers>> = const { RefCell::new(None) };
}

/// Defers this thread's calls of [`notify`] until it is dropped. Do not block or await meanwhile.
pub(super) struct WakeupBatch(());

impl WakeupBatch {
    pub(super) fn begin() -> Self {
        let outer = DEFERRED.replace(Some(Workers::new()));
        assert!(outer.is_none(), "batches are not nested");
        Self(())
    }
}

impl Drop for WakeupBatch {
    fn drop(&mut self) {
        for worker in DEFERRED.take().unwrap_or_default() {
            worker.notify_one();
        }
    }
}

/// Notifies `worker` at the end of this thread's batch, or immediately if there is no batch.
pub fn notify(worker: &Arc<Notify>) {
    let is_deferred = DEFERRED.try_with(|deferred| {
        let Some(workers) = &mut *deferred.borrow_mut() else { return false };
        if !workers.iter().any(|known| Arc::ptr_eq(known, worker)) {
            workers.push(Arc::clone(worker));
        }
        true
    });

    if is_deferred != Ok(true) {
        worker.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn workers_are_notified_when_the_batch_ends() {
        let is_notified = |worker: &Arc<Notify>| worker.notified().now_or_never().is_some();
        let workers = [Arc::new(Notify::new()), Arc::new(Notify::new())];

        let batch = WakeupBatch::begin();
        workers.iter().chain(&workers).for_each(notify);
        assert!(!workers.iter().any(is_notified));
        drop(batch);
        assert!(workers.iter().all(is_notified));

        notify(&workers[0]);
        assert!(is_notified(&workers[0]), "nothing is deferred outside a batch");
    }
}
