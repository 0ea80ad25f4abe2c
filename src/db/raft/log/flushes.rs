//! Records when a group's most recent entries became durable, for the write latency breakdown.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of appends whose sync time is kept. The leader looks up only recent appends.
const KEPT_MAX: usize = 16;

/// Recent durable appends in log order, each as its last index and the time it became durable.
#[derive(Debug, Default)]
pub(super) struct Flushes(Mutex<VecDeque<(u64, Instant)>>);

impl Flushes {
    /// Records that the entries up to `last` are now durable.
    pub(super) fn note(&self, last: u64) {
        let mut flushes = self.0.lock();
        // Drop appends whose entries a new leader has overwritten.
        while flushes.back().is_some_and(|(known, _)| *known >= last) {
            flushes.pop_back();
        }
        if flushes.len() == KEPT_MAX {
            flushes.pop_front();
        }
        flushes.push_back((last, Instant::now()));
    }

    /// Returns the time at which entry `index` became durable. Only recent appends are recorded, so
    /// for an older entry this returns the sync time of the oldest recorded append.
    pub(super) fn durable_at(&self, index: u64) -> Option<Instant> {
        self.0.lock().iter().find(|(last, _)| *last >= index).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entry_is_durable_from_the_first_flush_that_covers_it() {
        let (flushes, start) = (Flushes::default(), Instant::now());
        let after = |index| flushes.durable_at(index).map(|at| (at - start).as_secs());
        assert_eq!(after(0), None);
        for last in [3, 5, 9] {
            tokio::time::advance(Duration::from_secs(1)).await;
            flushes.note(last);
        }
        assert_eq!([0, 3, 4, 9, 10].map(after), [Some(1), Some(1), Some(2), Some(3), None]);
        tokio::time::advance(Duration::from_secs(1)).await;
        flushes.note(4);
        assert_eq!([3, 4, 5].map(after), [Some(1), Some(4), None], "the rest is truncated");
        (10..40).for_each(|last| flushes.note(last));
        assert_eq!(flushes.0.lock().len(), KEPT_MAX);
    }
}
