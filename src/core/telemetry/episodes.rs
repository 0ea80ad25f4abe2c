//! Log deduplication for recurring conditions. An episode is a period during which a condition,
//! such as a full disk, holds. It is logged once when it begins and once when it ends, even if the
//! condition is observed thousands of times per second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Tracks an intermittent condition, such as a full disk.
///
/// ```
/// # use std::time::Duration;
/// # use kvstore_core::telemetry::Episode;
/// let full = Episode::new(Duration::ZERO);
/// assert!(full.met(), "it begins: log it");
/// assert!(!full.met(), "it continues");
/// let ended = full.unmet().expect("it ends: log it");
/// assert_eq!(ended.times, 2);
/// assert!(full.unmet().is_none(), "all is well");
/// ```
#[derive(Debug)]
pub struct Episode {
    /// How long the condition must be absent before the episode ends, so that a flapping condition
    /// is reported as one episode.
    quiet: Duration,
    /// True while an episode is in progress. Lets the common case, with no episode, skip the lock.
    open: AtomicBool,
    met: Mutex<Option<OpenEpisode>>,
}

#[derive(Debug, Clone, Copy)]
struct OpenEpisode {
    times: u64,
    first: Instant,
    last: Instant,
}

/// A summary of a finished episode (a period during which a condition such as a full disk held).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpisodeSummary {
    /// How often the condition was observed.
    pub times: u64,
    /// Time between the first and the last observation.
    pub lasted: Duration,
}

impl Episode {
    /// Creates a tracker for an intermittent condition. The `quiet` argument is how long the
    /// condition must be absent before it is reported as over.
    pub const fn new(quiet: Duration) -> Self {
        Self { quiet, open: AtomicBool::new(false), met: Mutex::new(None) }
    }

    /// Records that the condition holds. Returns true if this begins an episode, which the caller
    /// should log.
    pub fn met(&self) -> bool {
        self.met_at(Instant::now())
    }

    /// Records that the condition does not hold. Returns a summary if this ends an episode. Costs
    /// one atomic load if no episode is open.
    pub fn unmet(&self) -> Option<EpisodeSummary> {
        if !self.is_open() {
            return None;
        }
        self.unmet_at(Instant::now())
    }

    /// True from the time the condition is first observed until it is reported as over.
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed)
    }

    /// Like [`Self::met`], but takes the current time as an argument.
    pub(super) fn met_at(&self, now: Instant) -> bool {
        let mut met = self.met.lock();
        self.open.store(true, Ordering::Relaxed);
        if let Some(met) = met.as_mut() {
            met.times += 1;
            met.last = now;
            return false;
        }
        *met = Some(OpenEpisode { times: 1, first: now, last: now });
        true
    }

    /// Like [`Self::unmet`], but takes the current time as an argument.
    pub(super) fn unmet_at(&self, now: Instant) -> Option<EpisodeSummary> {
        let mut met = self.met.lock();
        let over = met.take_if(|met| now.saturating_duration_since(met.last) >= self.quiet)?;
        self.open.store(false, Ordering::Relaxed);
        Some(EpisodeSummary {
            times: over.times,
            lasted: over.last.saturating_duration_since(over.first),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn episode_is_reported_once_at_its_start_and_end() {
        let episode = Episode::new(Duration::ZERO);
        for _ in 0..2 {
            assert_eq!(episode.unmet(), None);
            assert!(episode.met());
            assert!(!episode.met() && !episode.met());
            assert!(episode.is_open());
            assert_eq!(episode.unmet().map(|ended| ended.times), Some(3));
            assert!(!episode.is_open());
        }
    }

    #[test]
    fn flapping_condition_is_one_episode() {
        let episode = Episode::new(Duration::from_secs(5));
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(episode.met_at(after(0)));
        assert_eq!(episode.unmet_at(after(4)), None);
        assert!(!episode.met_at(after(4)));
        assert_eq!(episode.unmet_at(after(8)), None);
        let ended = EpisodeSummary { times: 2, lasted: Duration::from_secs(4) };
        assert_eq!(episode.unmet_at(after(9)), Some(ended));
        assert!(episode.met_at(after(10)), "the next one begins");
    }
}
