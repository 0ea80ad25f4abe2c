//! A sliding window of long delays, for judging faults that show only part of the time.
//!
//! Short delays count as zero and are not stored, so the history of a healthy disk or link is empty.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::SAMPLE_INTERVAL;

/// Shorter delays count as zero.
pub(super) const LONG_DELAY: Duration = Duration::from_millis(50);

/// The number of samples in the recent window (one minute), and in the whole history.
const RECENT_SAMPLES: u32 = 200;
const HISTORY_SAMPLES: u32 = 600;

/// This many episodes in the recent window may be chance.
const TOLERATED_EPISODES: usize = 2;

#[derive(Debug)]
struct Delay {
    at: Instant,
    length: Duration,
    /// Consecutive long delays belong to the same episode.
    episode: u64,
}

/// The long delays among measurements that are taken at most once per sample.
#[derive(Debug, Default)]
pub(super) struct DelayHistory {
    delays: VecDeque<Delay>,
    episode: u64,
}

impl DelayHistory {
    pub(super) fn record(&mut self, length: Duration, now: Instant) {
        if length < LONG_DELAY {
            self.episode += 1;
            return;
        }

        self.delays.truncate(HISTORY_SAMPLES as usize - 1);
        self.delays.push_front(Delay { at: now, length, episode: self.episode });
    }

    fn within(&self, samples: u32, now: Instant) -> impl Iterator<Item = &Delay> {
        self.delays
            .iter()
            .take_while(move |it| now.duration_since(it.at) < SAMPLE_INTERVAL * samples)
    }

    fn mean(&self, samples: u32, now: Instant) -> Duration {
        self.within(samples, now).map(|it| it.length).sum::<Duration>() / samples
    }

    pub(super) fn has_delay_within(&self, samples: u32, now: Instant) -> bool {
        self.within(samples, now).next().is_some()
    }

    pub(super) fn episodes_within(&self, samples: u32, now: Instant) -> usize {
        let mut episodes: Vec<_> = self.within(samples, now).map(|it| it.episode).collect();
        episodes.dedup();
        episodes.len()
    }

    pub(super) fn longest(&self, now: Instant) -> Duration {
        self.within(HISTORY_SAMPLES, now).map(|it| it.length).max().unwrap_or_default()
    }

    pub(super) fn recent_mean(&self, now: Instant) -> Duration {
        self.mean(RECENT_SAMPLES, now)
    }

    /// Returns a high estimate of the mean delay, which one lucky minute does not lower.
    pub(super) fn pessimistic_mean(&self, now: Instant) -> Duration {
        self.recent_mean(now).max(self.mean(HISTORY_SAMPLES, now))
    }

    /// Returns a low estimate of the mean delay: the recent mean without the worst episodes.
    pub(super) fn trimmed_mean(&self, now: Instant) -> Duration {
        let mut episodes = BTreeMap::<u64, Duration>::new();
        for delay in self.within(RECENT_SAMPLES, now) {
            *episodes.entry(delay.episode).or_default() += delay.length;
        }

        let mut totals: Vec<_> = episodes.into_values().collect();
        totals.sort_unstable();
        totals.iter().rev().skip(TOLERATED_EPISODES).sum::<Duration>() / RECENT_SAMPLES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimmed_mean_needs_three_episodes_and_pessimistic_mean_lasts_longer() {
        let mut history = DelayHistory::default();
        let start = Instant::now();
        let means_ms = |history: &DelayHistory, minutes| {
            let now = start + Duration::from_mins(minutes);
            [history.trimmed_mean(now), history.pessimistic_mean(now)].map(|it| it.as_millis())
        };

        for (delays, expected) in [(30, [0, 30]), (10, [0, 40]), (20, [10, 60])] {
            (0..delays).for_each(|_| history.record(Duration::from_millis(200), start));
            history.record(LONG_DELAY / 2, start);
            assert_eq!(means_ms(&history, 0), expected);
        }
        assert_eq!(means_ms(&history, 2), [0, 20]);
        assert_eq!(means_ms(&history, 3), [0, 0]);
    }
}
