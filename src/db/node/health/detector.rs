//! Decides whether this node is degraded: outlier detection against its peers, with hysteresis and
//! exponential backoff.
//!
//! The comparison is deliberately asymmetric. A node judges itself by the better of its latest
//! sample and its recent median, but reports the worse of the two. When all nodes slow down or
//! recover together, each therefore looks better to itself than to its peers, even if their samples
//! are a second apart. An outlier is degraded only if it is likely to remain one (`persistence`).
//!
//! A degraded node withdraws from service only if its fault is severe and a healthy majority remains.
//! It reports its degradation first, so that nodes which degrade together do not count on each other.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::persistence::Persistence;
use super::probation::Probation;
use crate::injected_bugs::{self, Bug};
use crate::raft::health::{Degradation, HealthSample, NodeHealth};

/// The number of samples in the median. A fault must show in more than half of them.
const WINDOW: usize = 9;

/// A node reports its degradation for this many samples before it may withdraw.
const NOTICE_SAMPLES: usize = 2;

/// This node's recent samples and faults.
pub(super) struct Detector {
    samples: VecDeque<HealthSample>,
    degradation: Option<Degradation>,
    is_withdrawn: bool,
    persistence: Persistence,
    faults: Probation,
    severe_faults: Probation,
    /// The number of consecutive samples at which this node was degraded.
    degraded_samples: usize,
    /// The number of consecutive samples at which the peers had no healthy majority.
    needed_samples: usize,
}

impl Default for Detector {
    fn default() -> Self {
        Self {
            samples: VecDeque::from([HealthSample::default(); WINDOW]),
            degradation: None,
            is_withdrawn: false,
            persistence: Persistence::default(),
            faults: Probation::default(),
            severe_faults: Probation::default(),
            degraded_samples: 0,
            needed_samples: 0,
        }
    }
}

impl Detector {
    /// Adds a sample and returns this node's report. `peers` has one element for each peer, which is
    /// `None` if the peer has not reported recently. `may_withdraw` is false if too many members of
    /// the whole cluster are degraded.
    pub(super) fn assess(
        &mut self,
        latest: HealthSample,
        peers: &[Option<NodeHealth>],
        may_withdraw: bool,
        now: Instant,
    ) -> NodeHealth {
        self.samples.pop_front();
        self.samples.push_back(latest);

        let own = self.smoothed(latest, Duration::min, bool::min);
        let outlier = Degradation::ALL.into_iter().find(|respect| {
            is_majority(peers, |peer| {
                own.is_worse_in(*respect, &peer.sample) && !peer.sample.is_worse_than(&own)
            })
        });

        let reported = self.smoothed(latest, Duration::max, bool::max);
        self.persistence.record(outlier.is_some(), &reported, peers, now);
        let fault = outlier.filter(|respect| {
            *respect == Degradation::DiskFull
                || self.persistence.confirms(&own, now)
                || injected_bugs::is(Bug::HastyDegradation)
        });

        // A degraded node is better than none, so it serves again if its peers need it. One sample
        // does not prove that, because a stalling node also receives their reports late.
        let is_dispensable =
            is_majority(peers, |peer| peer.degradation.is_none() && !peer.sample.is_disk_full);
        self.needed_samples =
            if is_dispensable { 0 } else { self.needed_samples.saturating_add(1) };
        let is_needed = self.needed_samples > WINDOW / 2;

        if fault.is_some() {
            self.faults.record_fault(now);
            self.degradation = fault;
        } else if is_needed || !self.faults.is_active(now) {
            self.degradation = None;
        }
        let is_degraded = self.degradation.is_some();
        self.degraded_samples =
            if is_degraded { self.degraded_samples.saturating_add(1) } else { 0 };

        if fault == Some(Degradation::DiskFull) || fault.is_some() && own.is_stalled() {
            self.severe_faults.record_fault(now);
            self.is_withdrawn |=
                is_dispensable && may_withdraw && self.degraded_samples > NOTICE_SAMPLES;
        }
        self.is_withdrawn &= is_degraded && !is_needed && self.severe_faults.is_active(now);

        NodeHealth {
            sample: reported,
            degradation: self.degradation,
            is_withdrawn: self.is_withdrawn
                || is_degraded && injected_bugs::is(Bug::EagerWithdrawal),
        }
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
    use proptest::prelude::*;

    use super::super::SAMPLE_INTERVAL;
    use super::*;

    /// Detectors that exchange their reports after each sample.
    struct Detectors<const N: usize> {
        nodes: [Detector; N],
        reports: [Option<NodeHealth>; N],
        now: Instant,
    }

    type Trio = Detectors<3>;

    impl<const N: usize> Detectors<N> {
        fn new() -> Self {
            let nodes = std::array::from_fn(|_| Detector::default());
            Self { nodes, reports: [None; N], now: Instant::now() }
        }

        fn withdrawn(&self) -> usize {
            self.reports.iter().flatten().filter(|report| report.is_withdrawn).count()
        }

        /// Feeds `rounds` samples with these sync latencies, where 0 means that the node is down.
        /// Returns for each node in how many rounds it was degraded.
        fn run(&mut self, sync_ms: [u64; N], rounds: usize) -> [usize; N] {
            let mut degraded = [0; N];
            for _ in 0..rounds {
                self.now += SAMPLE_INTERVAL;
                let reports = self.reports;
                for (node, detector) in self.nodes.iter_mut().enumerate() {
                    let sync_latency = Duration::from_millis(sync_ms[node]);
                    let sample = HealthSample { sync_latency, ..HealthSample::default() };
                    let peers: Vec<_> = (1..N).map(|step| reports[(node + step) % N]).collect();
                    let report = detector.assess(sample, &peers, true, self.now);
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
    fn mild_fault_counts_once_it_lasts_or_recurs() {
        assert_eq!(Trio::new().run([300, 1, 1], 20), [2, 0, 0]);

        let mut trio = Trio::new();
        for expected in [0, 0, 10] {
            trio.run([300, 1, 1], 10);
            assert_eq!(trio.run([1; 3], 10), [expected, 0, 0]);
        }
    }

    #[test]
    fn severe_fault_that_all_nodes_have_had_counts_once_it_lasts_or_worsens() {
        for (sync_ms, rounds) in [(700, 19), (2_000, 5)] {
            let mut trio = Trio::new();
            trio.run([5_000; 3], 10);
            trio.run([1; 3], 10);
            assert_eq!(trio.run([sync_ms, 1, 1], rounds), [1, 0, 0], "{sync_ms}");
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
    fn node_is_withdrawn_only_while_its_fault_is_severe() {
        let mut trio = Trio::new();
        for (sync_ms, withdrawn) in [(300, 0), (700, 1), (300, 0)] {
            trio.run([sync_ms, 1, 1], 60);
            assert_eq!(trio.run([sync_ms, 1, 1], 1), [1, 0, 0]);
            assert_eq!(trio.withdrawn(), withdrawn, "{sync_ms}");
        }
    }

    /// Generates periods, each with the nodes' sync latencies and a number of samples.
    fn periods<const N: usize>() -> impl Strategy<Value = Vec<([u64; N], usize)>> {
        let sync_ms = prop::sample::select(vec![1, 1, 1, 1, 150, 700, 5_000]);
        prop::collection::vec((prop::array::uniform(sync_ms), 1..15_usize), 1..12)
    }

    fn most_withdrawn<const N: usize>(periods: &[([u64; N], usize)]) -> usize {
        let mut detectors = Detectors::new();
        let mut most = 0;
        for &(sync_ms, rounds) in periods {
            for _ in 0..rounds {
                detectors.run(sync_ms, 1);
                most = most.max(detectors.withdrawn());
            }
        }
        most
    }

    proptest! {
        #[test]
        fn majority_always_stays_in_service(three in periods::<3>(), five in periods::<5>()) {
            prop_assert!(most_withdrawn(&three) <= 1);
            prop_assert!(most_withdrawn(&five) <= 2);
        }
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
