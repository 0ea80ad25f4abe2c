//! Estimates by how much a node's disk use grows at the peak of a resharding.

use kvstore_core::cluster::ShardLayout;
use serde::{Deserialize, Serialize};

use crate::node::controller::split_prediction::ShardSize;
use crate::state_machine::footprint::Footprint;

/// Compactions and rows that are copied again need at least 1/`HEADROOM_DIVISOR` of the copy.
const HEADROOM_DIVISOR: u64 = 4;

/// The preallocated manifest and the other files of an empty target.
const TARGET_BYTES: u64 = 80 << 10;

/// The size of a document's row beyond its key and value.
const DOCUMENT_HEADER_BYTES: u64 = 26;

/// The bytes that one or more targets receive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CopySize {
    /// In the engines.
    stored: u64,
    /// In the Raft log.
    logged: u64,
}

impl CopySize {
    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            stored: self.stored.saturating_add(other.stored),
            logged: self.logged.saturating_add(other.logged),
        }
    }
}

/// The state and the limits of a node that decide what it needs beyond the copied rows.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Overhead {
    /// The size of the shared Raft log, its limit, and the size of a full segment.
    pub(super) log_bytes: u64,
    pub(super) log_bytes_max: u64,
    pub(super) segment_bytes: u64,
    /// The memtables, which the copy causes to be flushed.
    pub(super) unflushed_bytes: u64,
    /// Up to this size, compactions may rewrite the entire copy in one job.
    pub(super) compaction_bytes: u64,
    /// The sources' change logs, which the node copies before it erases the sources.
    pub(super) change_log_bytes: u64,
}

impl Overhead {
    /// Returns the space that the node needs for `copy`.
    pub(super) fn needed_bytes(self, copy: CopySize) -> u64 {
        let compaction = copy.stored.min(self.compaction_bytes).max(copy.stored / HEADROOM_DIVISOR);
        let rewritten = compaction.max(self.change_log_bytes);
        let parts = [copy.stored, rewritten, self.unflushed_bytes, self.log_growth(copy.logged)];
        parts.into_iter().fold(0, u64::saturating_add)
    }

    /// Returns the largest copy that fits into `available` bytes, plus its proportional headroom.
    /// This is the inverse of [`Self::needed_bytes`], for planning an automatic split.
    pub(super) fn space_for_tables(self, available: u64) -> u64 {
        let space = available.saturating_sub(self.unflushed_bytes + self.log_growth(u64::MAX));
        let stored = space.saturating_sub(self.compaction_bytes).max(space / 2);
        space.min(stored.saturating_add(stored / HEADROOM_DIVISOR))
    }

    /// Bounds the growth of the Raft log by `logged` bytes of entries. The log preallocates the next
    /// segment, and doubles with each segment until the segments have their full size.
    pub(super) fn log_growth(self, logged: u64) -> u64 {
        let doubling = logged.saturating_mul(4).saturating_add(self.log_bytes);
        let limited = logged.min(self.log_bytes_max.saturating_sub(self.log_bytes));
        doubling.min(limited.saturating_add(self.segment_bytes.saturating_mul(2)))
    }
}

/// Returns the size of each target. `sources` are the shards of `from`. Without `predicted` sizes, the
/// keys of each source count as evenly hashed.
pub(super) fn target_sizes(
    sources: &[Footprint],
    from: ShardLayout,
    to: ShardLayout,
    predicted: Option<&[ShardSize]>,
) -> Vec<CopySize> {
    let count = to.shards as usize;
    let of_sources = |part: &dyn Fn(&Footprint) -> u64| -> Vec<u64> {
        let bytes = sources.iter().map(part);
        // With another rule, each source overlaps all targets.
        if from.key_groups == to.key_groups { bytes.collect() } else { vec![bytes.sum()] }
    };
    let divide = |part: fn(&Footprint) -> u64, weight: fn(&ShardSize) -> u64| {
        let bytes = of_sources(&part);
        let weighted = predicted.and_then(|it| apportion(bytes.iter().sum(), it, weight));
        weighted.unwrap_or_else(|| redistribute(&bytes, count, Overlap::Share))
    };

    let row_bytes =
        |it: &ShardSize| it.bytes.saturating_add(it.keys.saturating_mul(DOCUMENT_HEADER_BYTES));
    let documents = divide(|it| it.documents, row_bytes);
    let logged = divide(|it| it.logged, row_bytes);
    let indexes = divide(|it| it.indexes, |size| size.indexed);
    let lifetimes = divide(|it| it.lifetimes, |size| size.keys);

    let shared = |it: &Footprint| to.key_groups.map_or(it.shared_requests, |_| it.requests);
    let owned = of_sources(&|it| it.requests.saturating_sub(shared(it)));
    let owned = redistribute(&owned, count, Overlap::Share);
    let shared = redistribute(&of_sources(&shared), count, Overlap::All);

    let size = |target: usize| {
        let requests = owned[target] + shared[target];
        let rows = requests + documents[target] + indexes[target] + lifetimes[target];
        CopySize { stored: TARGET_BYTES + rows, logged: requests + logged[target] }
    };
    (0..count).map(size).collect()
}

/// Divides `bytes` among `shards` by `weight`. Returns `None` if all weights are 0.
fn apportion(bytes: u64, shards: &[ShardSize], weight: fn(&ShardSize) -> u64) -> Option<Vec<u64>> {
    let total: u128 = shards.iter().map(|shard| u128::from(weight(shard))).sum();
    let share = |shard| (u128::from(bytes) * u128::from(weight(shard))).checked_div(total);
    shards.iter().map(|shard| u64::try_from(share(shard)?).ok()).collect()
}

/// What a target receives of a source whose hash slice it overlaps.
#[derive(Clone, Copy)]
enum Overlap {
    Share,
    All,
}

/// Passes the bytes of each source to those of `count` targets that overlap its hash slice.
fn redistribute(sources: &[u64], count: usize, received: Overlap) -> Vec<u64> {
    // In these units, a source is `count` wide, and a target is `width` wide.
    let width = sources.len();
    let mut targets = vec![0; count];

    for (position, bytes) in sources.iter().enumerate() {
        let mut start = position * count;
        let end = start + count;
        while start < end {
            let overlap = (width - start % width).min(end - start);
            targets[start / width] += match received {
                Overlap::Share => bytes.saturating_mul(overlap as u64) / count as u64,
                Overlap::All => *bytes,
            };
            start += overlap;
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::KeyGroups;

    use super::*;

    #[test]
    fn targets_get_the_bytes_of_the_sources_that_they_overlap() {
        assert_eq!(redistribute(&[900], 3, Overlap::Share), [300, 300, 300]);
        assert_eq!(redistribute(&[900, 30], 3, Overlap::Share), [600, 310, 20]);
        assert_eq!(redistribute(&[600, 310, 20], 2, Overlap::Share), [755, 175]);
        assert_eq!(redistribute(&[755, 175], 1, Overlap::Share), [930]);
        assert_eq!(redistribute(&[900, 30], 3, Overlap::All), [900, 930, 30]);
    }

    #[test]
    fn key_groups_skew_the_targets_and_multiply_the_request_rows() {
        let source =
            Footprint { documents: 1_000, indexes: 600, requests: 20, ..Footprint::default() };
        let stored = |to, predicted| -> Vec<u64> {
            let sizes = target_sizes(&[source], ShardLayout::ungrouped(1), to, predicted);
            sizes.iter().map(|size| size.stored - TARGET_BYTES).collect()
        };
        assert_eq!(stored(ShardLayout::ungrouped(2), None), [810, 810]);

        let key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        let predicted = [
            ShardSize { keys: 9, bytes: 90, indexed: 0 },
            ShardSize { keys: 1, bytes: 10, indexed: 3 },
        ];
        assert_eq!(stored(ShardLayout { shards: 2, key_groups }, Some(&predicted)), [920, 720]);
    }

    #[test]
    fn copy_that_is_planned_to_fit_passes_the_check() {
        let overhead =
            Overhead { unflushed_bytes: 100, compaction_bytes: 1_000, ..Overhead::default() };
        for available in [500, 2_100, 4_100, 50_100] {
            let stored = overhead.space_for_tables(available) * 4 / 5;
            assert_eq!(overhead.needed_bytes(CopySize { stored, logged: 0 }), available);
        }
    }

    #[test]
    fn large_copy_needs_little_more_than_its_headroom() {
        let defaults = Overhead {
            log_bytes: 128 << 20,
            log_bytes_max: 1 << 30,
            segment_bytes: 64 << 20,
            unflushed_bytes: 400 << 20,
            compaction_bytes: 256 << 20,
            change_log_bytes: 1 << 30,
        };
        let copy = CopySize { stored: 100 << 30, logged: 300 << 30 };
        assert_eq!(defaults.needed_bytes(copy) >> 30, 126);
    }
}
