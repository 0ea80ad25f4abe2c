//! The wall time by which a node dates the key history. One wrong clock does not affect it.
//!
//! The node anchors the time to its monotonic clock, so a step of its wall clock changes nothing until
//! the next comparison with its peers. That comparison moves the anchor as follows:
//!
//! | Reachable clocks, including the node's own | Time |
//! |---|---|
//! | three or more | their median |
//! | two that agree, or the only one of a standalone node | the node's own clock |
//! | otherwise, after an earlier agreement | the anchor of that agreement |
//! | otherwise | the earliest clock, because a history clock ignores a slow clock but follows a fast one |
//!
//! In the last case, two clocks that differ leave the time **disputed**. The node then serves no past
//! reads, and repairs no history clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_core::command::{Command, KeyHistoryCommand};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::time::{Clock, Timestamp};
use parking_lot::Mutex;

use super::Host;
use crate::injected_bugs::{self, Bug};

/// Clocks that differ by less agree, because link delays distort the measurement.
const DEVIATION_MIN_MS: u64 = 500;

/// Estimates the cluster's wall clock time.
pub struct ClusterClock {
    host: Arc<Host>,
    /// The cluster's time at the origin of the monotonic clock.
    anchor_ms: AtomicI64,
    agreement: Mutex<Agreement>,
}

/// What the peers' clocks have shown about the anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Agreement {
    Unmeasured,
    Disputed { offset_ms: i64 },
    Reached,
}

impl ClusterClock {
    pub(super) fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            anchor_ms: own_anchor_ms(&*host.settings.clock).into(),
            agreement: Mutex::new(Agreement::Unmeasured),
        })
    }

    /// Returns the best estimate of the cluster's time.
    pub fn cluster_time(&self) -> Timestamp {
        let clock = &*self.host.settings.clock;
        let wall = clock.now();
        let anchor_ms = self.anchor_ms.load(Ordering::Relaxed);
        let anchored_ms = steady_ms(clock).saturating_add_signed(anchor_ms);

        let is_right = wall.as_millis().abs_diff(anchored_ms) < DEVIATION_MIN_MS
            || injected_bugs::is(Bug::SteppedClock);
        if is_right { wall } else { Timestamp::from_millis(anchored_ms) }
    }

    /// As [`Self::cluster_time`], for a decision that a wrong time would make false.
    ///
    /// # Errors
    ///
    /// NOT_SERVING while the time is disputed.
    pub fn undisputed_time(&self) -> Result<Timestamp> {
        let Agreement::Disputed { offset_ms } = *self.agreement.lock() else {
            return Ok(self.cluster_time());
        };

        let message = format!(
            "the clock of this node and that of its only reachable peer differ by {} ms, so the node cannot read a past time; correct the wrong clock, or start another node",
            offset_ms.unsigned_abs()
        );
        Err(Error::new(Reason::NotServing, message))
    }

    /// Returns the command that reports the time to a shard's history clock, if the shards use theirs.
    pub fn history_time_report(&self) -> Option<Command> {
        let state = self.host.meta.state().filter(|state| state.key_history().uses_clock())?;
        let now = state.key_history().times.time_of(self.cluster_time());
        Some(KeyHistoryCommand::AdvanceClock(now).into())
    }

    /// Compares this node's wall clock with those of its peers, in a cluster of `members` nodes.
    pub(crate) fn measure_cluster_time(&self, members: usize) {
        let settings = &self.host.settings;
        let own_ms = own_anchor_ms(&*settings.clock);
        let offsets_ms = settings.transport.clock_offsets_ms();

        let mut agreement = self.agreement.lock();
        if let Some((correction_ms, next)) = compare(offsets_ms, members, *agreement) {
            self.anchor_ms.store(own_ms.saturating_add(correction_ms), Ordering::Relaxed);
            *agreement = next;
        }
    }
}

fn steady_ms(clock: &dyn Clock) -> u64 {
    u64::try_from(clock.steady().as_millis()).expect("a process runs for less than 2^64 ms")
}

/// Returns the anchor that the wall clock of `clock` implies.
fn own_anchor_ms(clock: &dyn Clock) -> i64 {
    clock.now().as_millis().wrapping_sub(steady_ms(clock)).cast_signed()
}

/// Returns the correction of this node's clock, given how far each peer's clock is ahead of it. Returns
/// `None` to keep the anchor.
fn compare(
    mut offsets_ms: Vec<i64>,
    members: usize,
    before: Agreement,
) -> Option<(i64, Agreement)> {
    Some(match offsets_ms[..] {
        [] if members == 1 => (0, Agreement::Unmeasured),
        [offset_ms] if offset_ms.unsigned_abs() < DEVIATION_MIN_MS => (0, Agreement::Reached),
        [offset_ms] if injected_bugs::is(Bug::EarlierClockWins) => (offset_ms.min(0), before),
        [] | [_] if before == Agreement::Reached => return None,
        [] => (0, Agreement::Unmeasured),
        [offset_ms] => (offset_ms.min(0), Agreement::Disputed { offset_ms }),
        _ => {
            offsets_ms.push(0);
            offsets_ms.sort_unstable();
            (offsets_ms[(offsets_ms.len() - 1) / 2], Agreement::Reached)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::Agreement::{Disputed, Reached, Unmeasured};
    use super::*;

    #[test]
    fn only_a_majority_moves_an_agreed_time() {
        for (offsets_ms, members, before, expected) in [
            (&[3, 60_000][..], 3, Unmeasured, Some((3, Reached))),
            (&[-3, -60_000], 3, Reached, Some((-3, Reached))),
            (&[60_003, 60_000], 3, Reached, Some((60_000, Reached))),
            (&[499], 3, Disputed { offset_ms: 500 }, Some((0, Reached))),
            (&[-12_000], 3, Reached, None),
            (&[], 3, Reached, None),
            (&[], 1, Reached, Some((0, Unmeasured))),
            (&[-12_000], 3, Unmeasured, Some((-12_000, Disputed { offset_ms: -12_000 }))),
            (&[12_000], 3, Unmeasured, Some((0, Disputed { offset_ms: 12_000 }))),
        ] {
            assert_eq!(compare(offsets_ms.to_vec(), members, before), expected, "{offsets_ms:?}");
        }
    }
}
