//! Samples the requests of this node's clients, to estimate how they would fare with another shard
//! count (`controller/shard_count`).
//!
//! A request that is not sampled costs one thread-local addition.

use std::cell::Cell;

use kvstore_core::cluster::{KeyGroups, slice_of};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// One request in this many is sampled.
const SAMPLING_PERIOD: u32 = 16;

/// The number of hash slices in which requests are counted, to detect a hot key or key group.
pub(crate) const HASH_SLICES: u32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Read,
    AtomicWrite,
    /// A batch whose parts the shards store independently.
    PerShardWrite,
}

/// Estimated request counts. Without a key group rule, each key is its own group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RequestMix {
    /// Reads within one key group.
    pub(crate) reads: Arrivals,
    /// Writes within one key group.
    pub(crate) writes: Arrivals,
    /// Reads and non-atomic writes across key groups, which fan out to the shards.
    pub(crate) scattered: u64,
    /// Atomic writes across key groups, which need two-phase commit.
    pub(crate) transactions: u64,
    /// `reads` and `writes` by the hash of their key group.
    pub(crate) by_hash: [u64; HASH_SLICES as usize],
}

/// Where clients sent the requests that need only one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrivals {
    pub(crate) total: u64,
    pub(crate) at_leader: u64,
}

impl RequestMix {
    pub(crate) const fn total(&self) -> u64 {
        self.reads.total + self.writes.total + self.scattered + self.transactions
    }

    pub(crate) fn sum<'a>(mixes: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        for mix in mixes {
            for (sum, arrivals) in [(&mut sum.reads, mix.reads), (&mut sum.writes, mix.writes)] {
                sum.total += arrivals.total;
                sum.at_leader += arrivals.at_leader;
            }
            sum.scattered += mix.scattered;
            sum.transactions += mix.transactions;
            for (sum, count) in sum.by_hash.iter_mut().zip(mix.by_hash) {
                *sum += count;
            }
        }
        sum
    }
}

/// Counts the sampled requests of one node.
#[derive(Default)]
pub(crate) struct RequestSampler {
    /// The rule that the next layout would have.
    key_groups: Mutex<Option<KeyGroups>>,
    mix: Mutex<RequestMix>,
}

impl RequestSampler {
    /// True if the calling request is part of the sample. Uses a Weyl sequence, because a fixed
    /// stride would see only one kind of request from a client that alternates between two.
    #[inline]
    pub(crate) fn is_due() -> bool {
        const GOLDEN_RATIO: u32 = 0x9e37_79b9;
        thread_local!(static PHASE: Cell<u32> = const { Cell::new(0) });

        let phase = PHASE.get().wrapping_add(GOLDEN_RATIO);
        PHASE.set(phase);
        phase <= u32::MAX / SAMPLING_PERIOD
    }

    pub(crate) fn key_groups(&self) -> Option<KeyGroups> {
        *self.key_groups.lock()
    }

    pub(super) fn set_key_groups(&self, rule: Option<KeyGroups>) {
        *self.key_groups.lock() = rule;
    }

    pub(crate) fn record_within_group(&self, kind: RequestKind, hash: u64, is_at_leader: bool) {
        let weight = u64::from(SAMPLING_PERIOD);
        let mix = &mut *self.mix.lock();
        mix.by_hash[slice_of(hash, HASH_SLICES) as usize] += weight;

        let arrivals = if kind == RequestKind::Read { &mut mix.reads } else { &mut mix.writes };
        arrivals.total += weight;
        arrivals.at_leader += weight * u64::from(is_at_leader);
    }

    pub(crate) fn record_across_groups(&self, kind: RequestKind) {
        let weight = u64::from(SAMPLING_PERIOD);
        let mut mix = self.mix.lock();
        match kind {
            RequestKind::AtomicWrite => mix.transactions += weight,
            RequestKind::Read | RequestKind::PerShardWrite => mix.scattered += weight,
        }
    }

    /// Returns the counts since the last [`Self::take`].
    pub(crate) fn peek(&self) -> RequestMix {
        *self.mix.lock()
    }

    pub(super) fn take(&self) -> RequestMix {
        std::mem::take(&mut *self.mix.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_requests_are_sampled_evenly() {
        for period in [1, 2, 3, 16] {
            let mut sampled = vec![0_u32; period];
            for request in 0..1_600 * period {
                sampled[request % period] += u32::from(RequestSampler::is_due());
            }
            assert!(sampled.iter().all(|count| count.abs_diff(100) <= 10), "{sampled:?}");
        }
    }
}
