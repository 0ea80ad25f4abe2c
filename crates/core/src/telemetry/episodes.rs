//! Episodes: logs when a state begins and when it ends, even if it is met thousands of times a
//! second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub use crate::compat::telemetry_episodes::*;
use parking_lot::Mutex;

/// One state that comes and goes, such as a full disk.
///
/// ```
/// # use std::time::Duration;
/// # use kvstore::telemetry::Episode;
/// let full = Episode::new(Duration::ZERO);
/// assert!(full.met(), "it begins: log it");
/// assert!(!full.met(), "it goes on");
/// let ended = full.unmet().expect("it ends: log it");
/// assert_eq!(ended.times, 2);
/// assert!(full.unmet().is_none(), "all is well");
/// ```
#[derive(Debug)]
pub struct Episode {
    /// How long the state has to stay away before its end is reported. A state that flickers is one
    /// episode.
    quiet: Duration,
    /// Avoids the lock while all is well.
    open: AtomicBool,
    met: Mutex<Option<OpenEpisode>>,
}

#[derive(Debug, Clone, Copy)]
struct OpenEpisode {
    times: u64,
    first: Instant,
    last: Instant,
}

/// A finished episode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpisodeSummary {
    /// How often the state was met.
    pub times: u64,
    /// Time between the first and the last meeting.
    pub lasted: Duration,
}

impl Episode {
    /// Creates a state that ends when it was not met for `quiet`.
    pub const fn new(quiet: Duration) -> Self {
        Self { quiet, open: AtomicBool::new(false), met: Mutex::new(None) }
    }

    /// Notes that the state was met. True when it begins and has to be logged.
    pub fn met(&self) -> bool {
        self.met_at(Instant::now())
    }

    /// Notes that the state was not met. Returns its end once. Costs one atomic load while all is
    /// well.
    pub fn unmet(&self) -> Option<EpisodeSummary> {
        if !self.is_open() {
            return None;
        }
        self.unmet_at(Instant::now())
    }

    /// True from the first meeting until the end was reported.
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed)
    }

    /// Does the same as [`Self::met`] at `now`.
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

    /// Does the same as [`Self::unmet`] at `now`.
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
    fn a_state_is_told_when_it_begins_and_when_it_ends() {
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
    fn a_state_that_flickers_is_one_episode() {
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
