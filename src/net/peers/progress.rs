//! Tracks the progress of a file transfer and estimates the remaining time.
//!
//! The transport updates the counters, and any thread may read them. They are only displayed,
//! so reads need not be a consistent snapshot. The caller can also mark the transfer as urgent.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// The counters of one transfer.
#[derive(Debug, Default)]
pub struct Progress {
    /// The total size of all files.
    total: AtomicU64,
    /// Bytes that the receiver has, counted from the beginning of the first file.
    there: AtomicU64,
    /// Bytes sent in this attempt, which excludes data that the receiver kept from an earlier
    /// attempt.
    sent: AtomicU64,
    begun: OnceLock<Instant>,
    is_urgent: AtomicBool,
    became_urgent: Notify,
}

/// A snapshot of a transfer's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferStatus {
    /// Bytes that the receiver has.
    pub bytes: u64,
    /// The total size of the transfer.
    pub of: u64,
    /// The estimated time remaining; `None` until something has been sent.
    pub left: Option<Duration>,
}

impl Progress {
    /// Records the start of the transfer and the total size of its files.
    pub fn begin(&self, total: u64) {
        self.total.store(total, Ordering::Relaxed);
        self.begun.get_or_init(Instant::now);
    }

    /// Records that the transfer resumes at `position`, because the receiver has everything before
    /// it.
    pub fn goes_on_at(&self, position: u64) {
        self.there.store(position, Ordering::Relaxed);
    }

    /// Records sent bytes.
    pub fn send(&self, bytes: u64) {
        self.there.fetch_add(bytes, Ordering::Relaxed);
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the current progress; `None` before the transfer has started.
    pub fn copied(&self) -> Option<TransferStatus> {
        let begun = self.begun.get()?;
        let [bytes, of, sent] =
            [&self.there, &self.total, &self.sent].map(|count| count.load(Ordering::Relaxed));
        #[expect(clippy::cast_precision_loss, reason = "only an estimate for display")]
        let times = of.saturating_sub(bytes) as f64 / sent as f64;
        let left = (sent > 0)
            .then(|| Duration::try_from_secs_f64(begun.elapsed().as_secs_f64() * times).ok());
        Some(TransferStatus { bytes, of, left: left.flatten() })
    }
}

/// The priority of a transfer. An urgent transfer has no rate limit, and does not wait for the slots
/// of other transfers.
impl Progress {
    /// Changes the priority, before or during the transfer.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Release);
        if is_urgent {
            self.became_urgent.notify_waiters();
        }
    }

    /// Returns true while the transfer is urgent.
    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Ordering::Acquire)
    }

    /// Waits until the transfer is urgent.
    pub async fn until_urgent(&self) {
        // Subscribe before the check, so that no change is missed in between.
        let notified = self.became_urgent.notified();
        if !self.is_urgent() {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn estimate_follows_the_speed_so_far() {
        let progress = Progress::default();
        assert_eq!(progress.copied(), None);
        progress.begin(1_000);
        assert_eq!(progress.copied(), Some(TransferStatus { bytes: 0, of: 1_000, left: None }));
        advance(Duration::from_secs(2)).await;
        progress.send(200);
        let left = Some(Duration::from_secs(8));
        assert_eq!(progress.copied(), Some(TransferStatus { bytes: 200, of: 1_000, left }));
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_bytes_do_not_count_for_the_speed() {
        let progress = Progress::default();
        progress.begin(1_000);
        progress.goes_on_at(600);
        advance(Duration::from_secs(1)).await;
        progress.send(100);
        let left = Some(Duration::from_secs(3));
        assert_eq!(progress.copied(), Some(TransferStatus { bytes: 700, of: 1_000, left }));
    }
}
