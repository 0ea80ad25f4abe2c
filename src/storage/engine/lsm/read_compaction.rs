//! Read-triggered compaction, for dead rows that the [sparse ranges](super::sparse_ranges) cannot
//! skip, for example because too many live keys lie between them.
//!
//! Scans charge their skipped rows to their key range. As in the ski rental problem, a range is
//! compacted once its skipped rows have cost as much as that compaction will. These compactions
//! therefore never cost much more than the scans that caused them, even if they remove nothing.

use std::sync::Arc;

use super::engine::Engine;
use super::level::Span;
use super::tree::Tree;
use crate::engine::KeyRange;

/// A scan that skips fewer rows is not charged, so that most scans take no lock.
pub(super) const SKIPPED_ROWS_MIN: u64 = 1024;

/// Compacting this many bytes takes about as long as skipping one row.
const BYTES_PER_SKIPPED_ROW: u64 = 32;

/// The cost of a compaction's new files and syncs, in compacted bytes.
const FIXED_COST_BYTES: u64 = 4 << 20;

/// The number of charged ranges. A further range replaces the one with the fewest skipped rows.
const RANGES_MAX: usize = 64;

/// The ranges of one engine in which scans have skipped many rows.
#[derive(Debug, Default)]
pub(super) struct SkippedRanges {
    charged: Vec<SkippedRange>,
    /// The range whose compaction is queued or running.
    due: Option<SkippedRange>,
}

#[derive(Debug, Clone)]
struct SkippedRange {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    rows: u64,
}

impl SkippedRange {
    fn keys(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, self.end.as_deref())
    }
}

impl SkippedRanges {
    /// Returns the position of the range to charge for `keys`, and extends that range over them.
    /// The pages of one read share a range, because they have one bound in common. Joining all
    /// overlapping ranges would let one scan of all keys raise the cost of every compaction.
    fn position(&mut self, keys: KeyRange<'_>) -> usize {
        let shares_bound = |it: &SkippedRange| it.start == keys.start || it.keys().end == keys.end;
        if let Some(position) = self.charged.iter().position(shares_bound) {
            let range = &mut self.charged[position];
            range.start = keys.start.min(&range.start).to_vec();
            range.end = keys.end.zip(range.keys().end).map(|(new, old)| new.max(old).to_vec());
            return position;
        }

        self.charged.sort_by_key(|range| std::cmp::Reverse(range.rows));
        self.charged.truncate(RANGES_MAX - 1);
        let end = keys.end.map(<[u8]>::to_vec);
        self.charged.push(SkippedRange { start: keys.start.to_vec(), end, rows: 0 });
        self.charged.len() - 1
    }
}

impl Engine {
    /// Charges the `rows` that a scan of `keys` in `tree` has skipped.
    pub(super) fn charge_skipped_rows(&self, tree: &Tree, keys: KeyRange<'_>, rows: u64) {
        // An old view keeps its own tables, so no compaction can help its scans.
        if !self.shared.options.compaction || !Arc::ptr_eq(&tree.version, &self.tree().version) {
            return;
        }

        let mut ranges = self.skipped_ranges.lock();
        if ranges.due.is_some() {
            return;
        }

        let position = ranges.position(keys);
        let range = &mut ranges.charged[position];
        range.rows += rows;
        if range.rows >= compaction_bytes(tree, range.keys()) / BYTES_PER_SKIPPED_ROW {
            ranges.due = Some(ranges.charged.swap_remove(position));
            drop(ranges);
            self.shared.queue.read_compaction_due(self.id());
        }
    }

    /// Compacts the range that is due. Does nothing on a nearly full disk, where waiting for space
    /// would delay the garbage collection that runs on the same thread.
    pub(super) fn compact_skipped_range(&self) {
        let Some(range) = self.skipped_ranges.lock().due.clone() else { return };

        let bytes = compaction_bytes(&self.tree(), range.keys());
        if bytes <= self.merge_budget()
            && self.is_alive()
            && let Err(error) = self.compact(range.keys())
        {
            self.note_outcome(Err(self.poison_if_fatal(error)));
        }

        self.skipped_ranges.lock().due = None;
    }
}

/// Estimates the cost of compacting `keys`. The memtables and level 0 span all keys, so merging them
/// rewrites the whole base level.
fn compaction_bytes(tree: &Tree, keys: KeyRange<'_>) -> u64 {
    let base_level = tree.version.tables().map(|(level, _)| level).find(|level| *level > 0);
    let inputs = tree.version.tables().filter(|(level, table)| {
        *level <= base_level.unwrap_or(0) || Span::of(table).overlaps(keys.into())
    });
    let table_bytes: u64 = inputs.map(|(_, table)| table.size_bytes()).sum();

    FIXED_COST_BYTES + tree.memtable_bytes() as u64 + table_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::lsm::{LsmEnvironment, LsmOptions};
    use crate::engine::{Direction, Durability, Environment as _, Reader, WriteBatch};
    use crate::util::fs::sim::SimFileSystem;

    const KEYS: u32 = 20_000;

    #[test]
    fn repeated_scans_of_dead_rows_trigger_one_compaction() {
        let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
        let fs = Arc::new(SimFileSystem::new(1));
        let environment = LsmEnvironment::open(fs, "/data", options).expect("opens");
        let engine = environment.open("engine").expect("opens");

        // Every second key stays live, which is too dense for a sparse range.
        let mut batch = WriteBatch::new();
        (0..KEYS).for_each(|key| batch.put(&[&key.to_be_bytes()], &[b"value"], None));
        (0..KEYS).step_by(2).for_each(|key| batch.delete(&[&key.to_be_bytes()]));
        engine.write(&batch, Durability::None).expect("writes");
        let old_view = engine.view().expect("a view");

        let skipped_rows = |reader: &dyn Reader| {
            let mut scan = reader.scan(KeyRange::ALL, Direction::Forward).expect("sound");
            let live = std::iter::from_fn(|| scan.next().expect("sound").map(drop)).count();
            assert_eq!(live, KEYS as usize / 2);
            scan.skipped()
        };

        let slow_scans = (0..100).position(|_| {
            while environment.drive() {}
            skipped_rows(&*engine) == 0
        });
        assert!(slow_scans.is_some_and(|scans| scans > 10), "{slow_scans:?} scans skipped rows");

        assert!(skipped_rows(&*old_view) >= SKIPPED_ROWS_MIN);
        assert!(environment.engine("engine").skipped_ranges.lock().charged.is_empty());
    }
}
