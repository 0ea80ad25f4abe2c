//! Admits writes by bytes, with a congestion window for each node that leads shards.
//!
//! A log is a FIFO queue, so everything that is proposed delays all later writes. As in BBR, the
//! window is the measured commit rate times a target latency. Writes beyond it wait in the proposal
//! queue, where they can still be overtaken, cancelled or rejected as not applied.
//!
//! * Large and small commands have separate windows, so neither can starve the other.
//! * A window admits commands until it is full, so it takes a command of any size.
//! * The shards with the same leader node share the windows, because they share that node's links.
//!
//! Admission affects only timing: no guarantee depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::Error;
use kvstore_net::peers::transport::IN_FLIGHT_BYTES_MAX;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::injected_bugs::{self, Bug};
use crate::raft::queued::{QueuedCommands, SizeClass};
use crate::raft::types::GroupId;

/// The queueing delay that a full window may add to a write.
const QUEUE_DELAY: Duration = Duration::from_millis(250);

/// The size of a window before any measurement, and after a period of light load. It bounds the
/// backlog that a link gets when it suddenly becomes narrow.
const INITIAL_BYTES: usize = 256 << 10;

/// The smallest window. The latency of so few bytes is that of the disks and the distance.
const MINIMUM_BYTES: usize = 32 << 10;

/// A window grows to at most this multiple of the bytes that were actually in flight.
const GROWTH_MAX: usize = 4;

/// A longer latency of a few bytes indicates an outage rather than a slow quorum.
const BASE_LATENCY_MAX: Duration = Duration::from_secs(2);

/// An older batch counts only against its own shard, so that a shard without a quorum does not block
/// the other shards.
const SHARED_AGE_MAX: Duration = Duration::from_secs(2);

/// A measurement applies to an idle window for this long, plus its own latency. That outlasts the
/// retry delay of rejected clients, so that an overload does not reset the window.
const SAMPLE_TTL: Duration = Duration::from_secs(3);

/// How often a shard checks a full window again.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A shard loses its turn if it has not checked for this long, for example because it is paused.
const TURN_TTL: Duration = Duration::from_millis(100);

/// The windows for the writes that this node sends to one node, which may be this node.
#[derive(Default)]
pub(super) struct WriteWindows(Mutex<State>);

#[derive(Default)]
struct State {
    /// Indexed by [`SizeClass`].
    windows: [Window; 2],
    batches: BTreeMap<u64, Batch>,
    next_id: u64,
    /// The latency of the last batch that shared the path with almost nothing.
    base_latency: Duration,
}

struct Window {
    limit: usize,
    in_flight: usize,
    /// The total size of the committed batches. Wraps around.
    committed: usize,
    /// The last measurement, if it exceeded the target latency.
    congestion: Option<RateSample>,
    /// When the last measurement expires. `None` once it has expired.
    expiry: Option<Instant>,
    oldest_waiter: Option<Waiter>,
}

/// The bytes that were committed while one batch was in flight.
#[derive(Clone, Copy)]
struct RateSample {
    bytes: usize,
    latency: Duration,
    measured: Instant,
}

/// A shard whose commands wait for a window.
#[derive(Clone, Copy)]
struct Waiter {
    group: GroupId,
    since: Instant,
    checked: Instant,
}

/// A batch in flight. The arrays are indexed by [`SizeClass`].
struct Batch {
    group: GroupId,
    sent: Instant,
    bytes: [usize; 2],
    committed_before: [usize; 2],
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: INITIAL_BYTES,
            in_flight: 0,
            committed: 0,
            congestion: None,
            expiry: None,
            oldest_waiter: None,
        }
    }
}

impl Window {
    /// Discards an outdated measurement, and undoes the shrinking that it caused. With bytes in flight
    /// the measurement stays valid, because they may be slow for the same reason.
    fn expire(&mut self, now: Instant) {
        if self.in_flight == 0 && self.expiry.take_if(|expiry| *expiry <= now).is_some() {
            self.limit = self.limit.max(INITIAL_BYTES);
        }
    }

    fn resize(&mut self, sample: RateSample, target: Duration) {
        let estimate =
            sample.bytes as u128 * target.as_micros() / sample.latency.as_micros().max(1);
        let estimate = usize::try_from(estimate).unwrap_or(usize::MAX);

        let is_congested = sample.latency > target;
        self.congestion = is_congested.then_some(sample);
        self.expiry = Some(sample.measured + sample.latency + SAMPLE_TTL);
        let limit = if is_congested {
            estimate
        } else {
            // A light load measures the clients rather than the path.
            estimate.min(sample.bytes.saturating_mul(GROWTH_MAX)).max(self.limit.min(INITIAL_BYTES))
        };
        self.limit = limit.clamp(MINIMUM_BYTES, IN_FLIGHT_BYTES_MAX);
    }
}

impl State {
    fn free_bytes(&self, group: GroupId, class: SizeClass, now: Instant) -> usize {
        let window = &self.windows[class as usize];
        if window.in_flight <= window.limit / 2 {
            return window.limit - window.in_flight;
        }

        let counts = |batch: &&Batch| batch.group == group || now - batch.sent < SHARED_AGE_MAX;
        let used = self.batches.values().filter(counts).map(|batch| batch.bytes[class as usize]);
        window.limit.saturating_sub(used.sum())
    }

    fn record_commit(&mut self, batch: &Batch) {
        let measured = Instant::now();
        let latency = measured - batch.sent;
        let delivered = SizeClass::ALL.map(|class| {
            let window = &mut self.windows[class as usize];
            window.committed = window.committed.wrapping_add(batch.bytes[class as usize]);
            window.committed.wrapping_sub(batch.committed_before[class as usize])
        });

        let [small, large] = delivered;
        let large = large + self.windows[SizeClass::Large as usize].in_flight;
        if small + large <= 2 * MINIMUM_BYTES {
            self.base_latency = latency.min(BASE_LATENCY_MAX);
        }

        let target = self.base_latency * 3 / 2 + QUEUE_DELAY;
        for class in SizeClass::ALL {
            // Small writes are not to blame for the time that they spend behind large ones.
            let is_bystander = class == SizeClass::Small && large > small && latency > target;
            if batch.bytes[class as usize] > 0 && !is_bystander {
                let sample = RateSample { bytes: delivered[class as usize], latency, measured };
                self.windows[class as usize].resize(sample, target);
            }
        }
    }
}

impl WriteWindows {
    /// Returns what the shard `group` may add to its next batch.
    pub(super) fn allowance(&self, group: GroupId) -> Allowance<'_> {
        let now = Instant::now();
        let mut state = self.0.lock();
        for window in &mut state.windows {
            window.expire(now);
        }

        let is_rival = |waiter: &Waiter| waiter.group != group && now - waiter.checked < TURN_TTL;
        let shares = SizeClass::ALL.map(|class| Share {
            free_bytes: state.free_bytes(group, class, now),
            rival: state.windows[class as usize].oldest_waiter.filter(is_rival),
            is_closed: false,
        });

        let large = &state.windows[SizeClass::Large as usize];
        let congestion = large.congestion.filter(|_| large.expiry.is_some());
        Allowance { windows: self, group, now, shares, congestion }
    }

    /// Counts `commands` as in flight until the reservation is dropped.
    pub(super) fn reserve(
        self: &Arc<Self>,
        group: GroupId,
        commands: &[QueuedCommands],
    ) -> Reservation {
        let mut bytes = [0; 2];
        for queued in commands {
            bytes[queued.size_class as usize] += queued.size_bytes();
        }

        let mut state = self.0.lock();
        for (window, bytes) in state.windows.iter_mut().zip(bytes) {
            window.in_flight += bytes;
        }
        let committed_before = state.windows.each_ref().map(|window| window.committed);
        let id = state.next_id;
        state.next_id += 1;
        state.batches.insert(id, Batch { group, sent: Instant::now(), bytes, committed_before });

        Reservation { windows: Arc::clone(self), id, is_committed: false }
    }

    /// Returns the latency of large writes, if it exceeded the target less than `age_max` ago.
    pub(super) fn congested_latency(&self, age_max: Duration) -> Option<Duration> {
        let sample = self.0.lock().windows[SizeClass::Large as usize].congestion?;
        (sample.measured.elapsed() < age_max).then_some(sample.latency)
    }
}

/// The free space of one window, as one shard sees it.
struct Share {
    free_bytes: usize,
    /// Another shard that waits for the window.
    rival: Option<Waiter>,
    /// True once a command did not fit. The later commands then wait behind it.
    is_closed: bool,
}

/// Decides which of a shard's queued commands enter its next batch.
pub(super) struct Allowance<'a> {
    windows: &'a WriteWindows,
    group: GroupId,
    now: Instant,
    shares: [Share; 2],
    congestion: Option<RateSample>,
}

impl Allowance<'_> {
    /// Returns true if `queued` need not wait for its window.
    pub(super) fn admits(&mut self, queued: &QueuedCommands) -> bool {
        let share = &mut self.shares[queued.size_class as usize];
        let has_turn = share.rival.is_none_or(|rival| queued.since <= rival.since + QUEUE_DELAY);
        if share.free_bytes > 0 && has_turn && !share.is_closed
            || self.group == GroupId::META
            || queued.is_urgent()
            || injected_bugs::is(Bug::UnlimitedWriteWindow)
        {
            return true;
        }

        if !share.is_closed && share.rival.is_none_or(|rival| queued.since < rival.since) {
            let waiter = Waiter { group: self.group, since: queued.since, checked: self.now };
            self.windows.0.lock().windows[queued.size_class as usize].oldest_waiter = Some(waiter);
        }
        share.is_closed = true;
        false
    }

    /// Deducts a command that has entered the batch.
    pub(super) fn deduct(&mut self, class: SizeClass, bytes: usize) {
        let share = &mut self.shares[class as usize];
        share.free_bytes = share.free_bytes.saturating_sub(bytes);
    }

    /// Returns OVERLOADED for a large write that has waited for so long that it might not commit
    /// before its deadline. Proposing it would waste bandwidth, and leave its outcome unknown.
    pub(super) fn rejection(&self, queued: &QueuedCommands) -> Option<Error> {
        let bytes = queued.held_back_bytes.filter(|_| queued.size_class == SizeClass::Large)?;
        let left = queued.deadline?.saturating_duration_since(self.now);
        let waited = self.now.saturating_duration_since(queued.since);

        let expected = self.congestion.map_or(Duration::ZERO, |sample| {
            sample
                .latency
                .saturating_mul(u32::try_from(bytes / sample.bytes).unwrap_or(u32::MAX).max(1))
        });
        (left < waited || left / 2 < expected).then(|| {
            let message = format!(
                "{} receives large writes faster than its quorum commits them; this write of {bytes} bytes waited for {} ms and was not applied; retry it, or set a longer deadline",
                self.group,
                waited.as_millis()
            );
            Error::overloaded(message, expected.clamp(QUEUE_DELAY, BASE_LATENCY_MAX))
        })
    }
}

/// A batch's share of the windows.
pub(super) struct Reservation {
    windows: Arc<WriteWindows>,
    id: u64,
    is_committed: bool,
}

impl Reservation {
    /// Frees the bytes. Only a committed batch is a measurement of the rate.
    pub(super) fn release(mut self, is_committed: bool) {
        self.is_committed = is_committed;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.windows.0.lock();
        let batch = state.batches.remove(&self.id).expect("a reservation is released once");
        for (window, bytes) in state.windows.iter_mut().zip(batch.bytes) {
            window.in_flight -= bytes;
        }

        if self.is_committed {
            state.record_commit(&batch);
        }
    }
}
