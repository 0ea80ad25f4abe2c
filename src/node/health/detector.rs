//! Decides whether this node is degraded: outlier detection against its peers, with hysteresis and
//! exponential backoff.
//!
//! The comparison is deliberately asymmetric. A node judges itself by the better of its latest
//! sample and its recent median, but reports the worse of the two. When all nodes slow down or
//! recover together, each therefore looks better to itself than to its peers, even if their samples
//! are a second apart.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::raft::health::{Degradation, HealthSample, NodeHealth};

/// The number of samples in the median. A fault must show in more than half of them.
const WINDOW: usize = 9;

/// How long a node stays degraded after its last bad assessment. The period doubles with each
/// relapse, so that an intermittent fault does not keep attracting leaders.
const STABLE_PERIOD_MIN: Duration = Duration::from_secs(15);
const STABLE_PERIOD_MAX: Duration = Duration::from_mins(4);

/// A fault is a relapse if the previous fault was observed less than this long ago.
const RELAPSE_WINDOW: Duration = Duration::from_mins(10);

/// This node's recent samples and faults.
pub(super) struct Detector {
    samples: VecDeque<HealthSample>,
    degradation: Option<Degradation>,
    last_fault: Option<Instant>,
    stable_period: Duration,
    /// The number of consecutive samples at which the peers had no healthy majority.
    needed_samples: usize,
}

impl Default for Detector {
    fn default() -> Self {
        Self {
            samples: VecDeque::from([HealthSample::default(); WINDOW]),
            degradation: None,
            last_fault: None,
            stable_period: STABLE_PERIOD_MIN,
            needed_samples: 0,
        }
    }
}

impl Detector {
    /// Adds a sample and returns this node's report. `peers` has one element for each peer, which is
    /// `None` if the peer has not reported recently.
    pub(super) fn assess(
        &mut self,
        latest: HealthSample,
        peers: &[Option<NodeHealth>],
        now: Instant,
    ) -> NodeHealth {
        self.samples.pop_front();
        self.samples.push_back(latest);

        let own = self.smoothed(latest, Duration::min, bool::min);
        let fault = Degradation::ALL.into_iter().find(|respect| {
            is_majority(peers, |peer| {
                own.is_worse_in(*respect, &peer.sample) && !peer.sample.is_worse_than(&own)
            })
        });
        let since_fault = self.last_fault.map_or(Duration::MAX, |at| now.duration_since(at));

        // A degraded node is better than none, so it serves again if its peers need it. One sample
        // does not prove that, because a stalling node also receives their reports late.
        let is_dispensable =
            is_majority(peers, |peer| peer.degradation.is_none() && !peer.sample.is_disk_full);
        self.needed_samples =
            if is_dispensable { 0 } else { self.needed_samples.saturating_add(1) };

        if fault.is_some() {
            if since_fault >= RELAPSE_WINDOW {
                self.stable_period = STABLE_PERIOD_MIN;
            } else if since_fault >= self.stable_period {
                self.stable_period = (self.stable_period * 2).min(STABLE_PERIOD_MAX);
            }
            self.degradation = fault;
            self.last_fault = Some(now);
        } else if since_fault >= self.stable_period || self.needed_samples > WINDOW / 2 {
            self.degradation = None;
        }

        let sample = self.smoothed(latest, Duration::max, bool::max);
        NodeHealth { sample, degradation: self.degradation }
    }

    /// Combines the median of each measurement with its value in `latest`.
    fn smoothed(
        &self,
        latest: HealthSample,
        combine: fn(Duration, Duration) -> Duration,
        combine_full: fn(bool, bool) -> bool,
    ) -> HealthSample {
        let smooth = |delay: fn(&HealthSample) -> Duration| {
            let mut delays: [_; WINDOW] = std::array::from_fn(|index| delay(&self.samples[index]));
            delays.sort_unstable();
            combine(delays[WINDOW / 2], delay(&latest))
        };
        let full_samples = self.samples.iter().filter(|it| it.is_disk_full).count();

        HealthSample {
            sync_latency: smooth(|it| it.sync_latency),
            apply_delay: smooth(|it| it.apply_delay),
            scheduling_delay: smooth(|it| it.scheduling_delay),
            is_disk_full: combine_full(full_samples > WINDOW / 2, latest.is_disk_full),
        }
    }
}

/// Returns true if the peers that satisfy `condition` are a majority of all peers and this node.
fn is_majority(peers: &[Option<NodeHealth>], condition: impl Fn(&NodeHealth) -> bool) -> bool {
    2 * peers.iter().flatten().filter(|peer| condition(peer)).count() > peers.len() + 1
}

#[cfg(test)]
mod tests {
    use super::super::SAMPLE_INTERVAL;
    use super::*;

    /// Three detectors that exchange their reports after each sample.
    struct Trio {
        detectors: [Detector; 3],
        reports: [Option<NodeHealth>; 3],
        now: Instant,
    }

    impl Trio {
        fn new() -> Self {
            Self { detectors: Default::default(), reports: [None; 3], now: Instant::now() }
        }

        /// Feeds `rounds` samples with these sync latencies, where 0 means that the node is down.
        /// Returns for each node in how many rounds it was degraded.
        fn run(&mut self, sync_ms: [u64; 3], rounds: usize) -> [usize; 3] {
            let mut degraded = [0; 3];
            for _ in 0..rounds {
                self.now += SAMPLE_INTERVAL;
                let reports = self.reports;
                for (node, detector) in self.detectors.iter_mut().enumerate() {
                    let sync_latency = Duration::from_millis(sync_ms[node]);
                    let sample = HealthSample { sync_latency, ..HealthSample::default() };
                    let peers = [reports[(node + 1) % 3], reports[(node + 2) % 3]];
                    let report = detector.assess(sample, &peers, self.now);
                    degraded[node] += usize::from(report.degradation.is_some());
                    self.reports[node] = (sync_ms[node] > 0).then_some(report);
                }
            }
            degraded
        }
    }

    #[test]
    fn only_a_lasting_outlier_above_the_floor_is_degraded() {
        assert_eq!(Trio::new().run([700, 1, 1], 10), [6, 0, 0]);
        assert_eq!(Trio::new().run([5_000, 1, 1], 4), [0; 3]);
        assert_eq!(Trio::new().run([90, 1, 1], 10), [0; 3]);
        assert_eq!(Trio::new().run([700, 200, 200], 10), [0; 3]);
        assert_eq!(Trio::new().run([700, 700, 1], 10), [0; 3]);
    }

    #[test]
    fn nodes_that_slow_down_and_recover_a_second_apart_are_not_degraded() {
        let mut trio = Trio::new();
        for (sync_ms, rounds) in [([700, 1, 1], 3), ([700; 3], 20), ([700, 1, 1], 3), ([1; 3], 20)]
        {
            assert_eq!(trio.run(sync_ms, rounds), [0; 3], "{sync_ms:?}");
        }
    }

    #[test]
    fn stable_period_doubles_with_each_relapse_and_resets_later() {
        let mut trio = Trio::new();
        for seconds in [15, 30, 60, 120, 240, 240] {
            trio.run([700, 1, 1], 10);
            assert_eq!(trio.run([1; 3], 1_000)[0] + 1, seconds * 10 / 3);
        }

        trio.run([1; 3], 1_000);
        trio.run([700, 1, 1], 10);
        assert_eq!(trio.run([1; 3], 1_000)[0] + 1, 50);
    }

    #[test]
    fn late_reports_do_not_end_a_degradation() {
        let mut trio = Trio::new();
        trio.run([700, 1, 1], 10);
        assert_eq!(trio.run([700, 0, 0], 4), [4, 0, 0]);
    }

    #[test]
    fn degraded_node_serves_again_when_a_peer_fails() {
        for (sync_ms, expected) in [([700, 0, 1], [0, 0, 0]), ([1, 700, 1], [0, 1, 0])] {
            let mut trio = Trio::new();
            trio.run([700, 1, 1], 10);
            trio.run(sync_ms, 15);
            assert_eq!(trio.run(sync_ms, 1), expected, "{sync_ms:?}");
        }
    }
}
