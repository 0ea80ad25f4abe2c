//! Measures the link to one peer from the responses to health requests: its round-trip time, its
//! jitter and its outages.
//!
//! Silence is counted in samples instead of seconds, so that a process which was paused does not
//! blame its links.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::jitter::{Jitter, JitterMeter};
use super::probation::Probation;
use super::probes::ProbeCounts;
use crate::raft::health::LinkReport;

/// Shorter round trips are always acceptable.
pub(super) const ROUND_TRIP_FLOOR: Duration = Duration::from_millis(100);

/// The number of recent round trips that are kept.
const WINDOW: usize = 5;

/// The number of samples between two requests on a healthy link.
const REFRESH_SAMPLES: u64 = 3;

/// A link is down once a request is followed by this many samples without any response.
const DOWN_SAMPLES: u64 = 5;

/// The recent history of the link to one peer.
#[derive(Debug, Default)]
pub(super) struct LinkMeter {
    round_trips: VecDeque<Duration>,
    samples_until_request: u64,
    samples_since_response: u64,
    /// For how many samples the peer has been silent, if a response is outstanding.
    silent_samples: Option<u64>,
    delivered_bytes: u64,
    /// The peer's count of its own samples, in its last response.
    peer_samples: Option<u64>,
    outages: Probation,
    has_relapsed: bool,
    pub(super) jitter_meter: JitterMeter,
    /// The estimates at the last sample.
    pub(super) jitter: Jitter,
    pub(super) probes: Arc<ProbeCounts>,
}

impl LinkMeter {
    /// Advances by one sample. `delivered_bytes` is the transport's counter for the peer.
    /// `is_excused` is true if the peer has a fault of its own that explains its silence.
    pub(super) fn sample(&mut self, delivered_bytes: u64, is_excused: bool) {
        let has_progress = delivered_bytes > self.delivered_bytes;
        self.delivered_bytes = delivered_bytes;
        self.samples_until_request = self.samples_until_request.saturating_sub(1);
        self.samples_since_response += 1;
        self.jitter = self.jitter_meter.estimate();

        // Only a health response ends an outage, because it shows whether the peer was running.
        let is_alive = is_excused || has_progress && !self.is_down();
        self.silent_samples = self.silent_samples.map(|count| if is_alive { 0 } else { count + 1 });
    }

    /// Returns true if a request is due, and then counts it as sent.
    pub(super) fn begin_request(&mut self, is_urgent: bool) -> bool {
        let is_slowing = self.round_trips.back().is_some_and(|last| *last >= ROUND_TRIP_FLOOR)
            && self.round_trip() < Some(ROUND_TRIP_FLOOR);
        let is_late = self.silent_samples > Some(0);
        let is_due = is_urgent || is_slowing || is_late || self.samples_until_request == 0;

        if is_due {
            self.samples_until_request = REFRESH_SAMPLES;
            self.silent_samples.get_or_insert(0);
        }
        is_due
    }

    pub(super) fn record_response(&mut self, round_trip: Duration, peer_samples: Option<u64>) {
        // A peer that was restarted or paused has missed samples, and the link was not at fault.
        let taken = peer_samples.zip(self.peer_samples).and_then(|(new, old)| new.checked_sub(old));
        if self.is_down() && taken >= Some(self.samples_since_response * 3 / 4) {
            let now = Instant::now();
            self.has_relapsed = self.outages.is_relapse(now);
            self.outages.record_fault(now);
        }

        self.peer_samples = peer_samples;
        self.samples_since_response = 0;
        self.silent_samples = None;
        if self.round_trips.len() == WINDOW {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);
        self.probes.round_trips.record(round_trip);
    }

    pub(super) fn is_down(&self) -> bool {
        self.silent_samples >= Some(DOWN_SAMPLES)
    }

    /// Returns true if the link is up, and the stable period after its last outage has passed.
    pub(super) fn is_stable(&self) -> bool {
        !self.is_down() && !self.outages.is_active(Instant::now())
    }

    pub(super) fn is_flapping(&self) -> bool {
        self.has_relapsed && self.outages.is_active(Instant::now())
    }

    /// Returns the shortest recent round trip, unless the link is down.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied().filter(|_| !self.is_down())
    }

    /// Returns the measurements, once the link is known to be either up or down.
    pub(super) fn report(&self) -> Option<LinkReport> {
        let is_down = self.is_down();
        let round_trip_max =
            if is_down { Duration::ZERO } else { *self.round_trips.iter().max()? };
        Some(LinkReport {
            is_down,
            is_flapping: self.is_flapping(),
            round_trip_max,
            jitter: self.jitter.high,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Lets ten samples pass in silence, during which the peer's sample count goes from 100 to
    /// `peer_samples`.
    fn interrupt(link: &mut LinkMeter, peer_samples: u64) {
        link.record_response(Duration::ZERO, Some(100));
        for _ in 0..10 {
            link.sample(0, false);
            link.begin_request(false);
        }
        assert!(link.is_down());
        link.record_response(Duration::ZERO, Some(peer_samples));
    }

    #[test]
    fn restart_or_pause_of_the_peer_is_not_an_outage() {
        for (peer_samples, is_stable) in [(2, true), (104, true), (110, false)] {
            let mut link = LinkMeter::default();
            interrupt(&mut link, peer_samples);
            assert_eq!(link.is_stable(), is_stable, "{peer_samples}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_outages_are_flapping_and_double_the_stable_period() {
        let mut link = LinkMeter::default();
        for (seconds, is_flapping) in [(15, false), (30, true), (60, true)] {
            interrupt(&mut link, 110);
            advance(Duration::from_secs(seconds - 1)).await;
            assert_eq!((link.is_stable(), link.is_flapping()), (false, is_flapping));

            advance(Duration::from_secs(1)).await;
            assert_eq!((link.is_stable(), link.is_flapping()), (true, false));
        }
    }

    #[test]
    fn link_that_delivers_other_messages_is_not_down() {
        let mut link = LinkMeter::default();
        for delivered_bytes in 1..20 {
            link.begin_request(false);
            link.sample(delivered_bytes, false);
            assert!(!link.is_down());
        }
    }
}
