//! Detects that this process has just resumed after a long suspension, such as a paused machine.
//!
//! Its sockets may then hold writes that their clients have long since completed on another node.
//! A shard recognizes such a duplicate only for as long as it keeps the request id, so the node
//! rejects writes with request ids until it has read its backlog.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvstore_core::types::REQUEST_ID_KEPT;
use tokio::time::Instant;

/// A shorter suspension is harmless, because request ids are kept for much longer.
const SUSPENSION_MIN: Duration = Duration::from_secs(REQUEST_ID_KEPT.as_secs() / 2);

/// The time in which a resumed node reads the requests in its sockets.
const BACKLOG_TIME: Duration = Duration::from_secs(2);

/// Watches the gaps between the ticks of a periodic task. Times are milliseconds since `origin`.
#[derive(Debug, Default)]
pub(crate) struct SuspensionDetector {
    origin: OnceLock<Instant>,
    /// The time at which the next tick is late by a suspension, or 0 while nothing ticks.
    suspended_from: AtomicU64,
    backlog_until: AtomicU64,
}

impl SuspensionDetector {
    /// Records that the process is running.
    pub(crate) fn tick(&self) {
        let suspended_from = self.suspended_from.load(Ordering::Acquire);
        if suspended_from != 0 && self.after(Duration::ZERO) >= suspended_from {
            self.backlog_until.store(self.after(BACKLOG_TIME), Ordering::Release);
        }
        self.suspended_from.store(self.after(SUSPENSION_MIN), Ordering::Release);
    }

    /// Records that no more ticks are expected.
    pub(crate) fn stop(&self) {
        self.suspended_from.store(0, Ordering::Release);
    }

    /// True if a request that is read now may have arrived before a long suspension. That includes
    /// the time before the first tick after the suspension.
    pub(crate) fn has_just_resumed(&self) -> bool {
        let suspended_from = self.suspended_from.load(Ordering::Acquire);
        if suspended_from == 0 {
            return false;
        }

        let now = self.after(Duration::ZERO);
        now >= suspended_from || now < self.backlog_until.load(Ordering::Acquire)
    }

    fn after(&self, delay: Duration) -> u64 {
        let time = self.origin.get_or_init(Instant::now).elapsed() + delay;
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    }
}
