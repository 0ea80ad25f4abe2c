//! Compactions that only reclaim space: dead tables, tombstones, expired entries and manual
//! compactions.
//!
//! A rewritten table must not qualify for the same compaction again, because it would be rewritten
//! forever. A table is therefore not compacted to remove tombstones while an open snapshot prevents
//! their removal.

use std::sync::Arc;

use super::{CompactionPlan, Input, Picker, PickerContext, PickerOptions};
use crate::engine::lsm::files::{FileNumber, TableFile};
use crate::engine::lsm::level::Span;
use crate::engine::lsm::table::Properties;
use crate::engine::lsm::version::{LAST_LEVEL, LEVELS, Version};
use crate::engine::{KeyRange, Seqno};
use crate::util::time::Timestamp;

impl Picker<'_> {
    /// Plans the deletion of all dead tables, which contain nothing visible to any reader.
    pub(super) fn dead(self) -> Option<CompactionPlan> {
        let mut inputs = Vec::new();
        for level in 0..LEVELS {
            let dead = |table: &&Arc<TableFile>| self.is_dead(level, table);
            let tables: Vec<_> =
                self.version.level(level).tables().iter().filter(dead).cloned().collect();
            if !tables.is_empty() {
                inputs.push(Input { level, tables });
            }
        }
        (!inputs.is_empty()).then_some(CompactionPlan::Delete(inputs))
    }

    fn is_dead(self, level: usize, table: &Arc<TableFile>) -> bool {
        if self.hints.running.has_input(table) {
            return false;
        }
        self.is_deleted(table) || self.is_empty_for_all(table) && self.hides_nothing(level, table)
    }

    /// True if no older table overlaps `table`.
    fn hides_nothing(self, level: usize, table: &TableFile) -> bool {
        let older = |other: &Arc<TableFile>| {
            other.properties().seqno_max < table.properties().seqno_min
                && Span::of(other).overlaps(Span::of(table))
        };
        let among_level_zero = level == 0 && self.version.level(0).tables().iter().any(older);
        !among_level_zero && self.is_bottommost(level, Span::of(table))
    }

    /// True if newer range deletions cover the entire table, and no snapshot can still read any of
    /// its entries. The table's own tombstones are then redundant too, because the range deletions
    /// hide the same entries in deeper levels.
    fn is_deleted(self, table: &TableFile) -> bool {
        let (span, properties) = (Span::of(table), table.properties());
        let readers = self.hints.readers;
        let hides = |&deletion: &Seqno| {
            deletion > properties.seqno_max && !readers.any_between(properties.seqno_min, deletion)
        };

        // The deletions may be in different runs, as when a log is trimmed in several steps.
        let mut from = span.start;
        while !span.is_before(from) {
            let covering = self.hints.deletions.iter().find_map(|run| {
                let next = run.get(run.partition_point(|fragment| *fragment.end <= *from))?;
                (*next.start <= *from && next.seqnos.iter().any(hides)).then_some(next)
            });
            let Some(fragment) = covering else { return false };
            from = &fragment.end;
        }
        true
    }

    /// True if every entry in the table is a tombstone or has expired, for all readers.
    fn is_empty_for_all(self, table: &TableFile) -> bool {
        let (properties, oldest) = (table.properties(), self.hints.readers.oldest());
        let expired = properties.latest_expiry.is_none_or(|latest| latest <= oldest.clock);
        properties.seqno_max <= oldest.seqno
            && expired
            && properties.deletions + properties.expiring == properties.entries
    }

    /// Picks the most tombstone-dense table, to drop its tombstones or push them towards the last
    /// level.
    pub(super) fn tombstones(self) -> Option<CompactionPlan> {
        let oldest = self.hints.readers.oldest().seqno;
        self.clean_worst(|properties| {
            if properties.seqno_max > oldest {
                return None;
            }
            // A single range deletion may free any amount of space, so give it top priority.
            if properties.range_deletions > 0 {
                return Some(100);
            }
            let dense = u64::from(properties.dense_blocks) * 100;
            let percent = dense.checked_div(u64::from(properties.data_blocks))?;
            (dense > 0 && percent >= self.options.dense_percent).then_some(percent)
        })
    }

    /// Rewrites the table with the largest share of expired entries.
    pub(super) fn expired(self) -> Option<CompactionPlan> {
        let clock = self.hints.readers.oldest().clock;
        self.clean_worst(|properties| {
            let earliest = properties.earliest_expiry.filter(|&earliest| earliest <= clock)?;
            let percent = expired_percent(properties, clock);
            let overdue = clock.saturating_since(earliest) >= self.options.expired_for;
            (overdue || percent >= self.options.expired_percent).then_some(percent)
        })
    }

    /// Plans a compaction that removes obsolete entries from one table. Picks the available table
    /// to which `badness` gives the highest score, and skips tables for which it returns `None`.
    fn clean_worst(self, badness: impl Fn(&Properties) -> Option<u64>) -> Option<CompactionPlan> {
        let mut worst = Vec::new();
        for level in 0..LEVELS {
            for (index, table) in self.version.level(level).tables().iter().enumerate() {
                worst.extend(badness(table.properties()).map(|badness| (badness, level, index)));
            }
        }
        worst.sort_by_key(|&(badness, level, index)| (std::cmp::Reverse(badness), level, index));
        worst.into_iter().find_map(|(_, level, index)| self.clean(level, index))
    }
}

/// Estimates the percentage of a table's entries that have expired. Assumes that expiry times are
/// spread evenly between the table's earliest and latest expiry time.
fn expired_percent(properties: &Properties, clock: Timestamp) -> u64 {
    let (Some(earliest), Some(latest)) = (properties.earliest_expiry, properties.latest_expiry)
    else {
        return 0;
    };
    let passed = clock.min(latest).saturating_since(earliest).as_millis() + 1;
    let whole = latest.saturating_since(earliest).as_millis() + 1;
    let expired = u128::from(properties.expiring) * passed / whole;
    let percent = (expired * 100).checked_div(u128::from(properties.entries)).unwrap_or(0);
    u64::try_from(percent).unwrap_or(100)
}

/// A manually requested compaction of a key range. It pushes the range down to the last level, and
/// rewrites the tables there that contain garbage.
#[derive(Debug, Clone)]
pub(crate) struct ManualCompaction {
    /// Start key (inclusive).
    pub(crate) start: Vec<u8>,
    /// End key (exclusive), or `None` if unbounded.
    pub(crate) end: Option<Vec<u8>>,
    /// The last flushed seqno when the compaction was requested. Later writes need not be
    /// compacted.
    pub(crate) upto: Seqno,
    /// Tables with this file number or higher were written after the request.
    pub(crate) before: FileNumber,
}

/// The next step of a [`ManualCompaction`].
#[derive(Debug, Clone)]
pub(crate) enum ManualStep {
    /// Run this plan.
    Do(CompactionPlan),
    /// Retry after a running compaction has finished.
    Wait,
    /// The manual compaction is complete.
    Done,
}

/// Returns the next step of a manual compaction.
pub(crate) fn choose_manual(
    version: &Version,
    options: &PickerOptions,
    hints: &PickerContext<'_>,
    manual: &ManualCompaction,
) -> ManualStep {
    choose_manual_within(version, options, hints, manual, u64::MAX)
}

/// Like [`choose_manual`], but returns `Wait` if every step needs more than `bytes_max` of disk
/// space.
pub(crate) fn choose_manual_within(
    version: &Version,
    options: &PickerOptions,
    hints: &PickerContext<'_>,
    manual: &ManualCompaction,
    bytes_max: u64,
) -> ManualStep {
    let picker = Picker { version, options, hints, bytes_max };
    let wait_or = |choice: Option<CompactionPlan>| choice.map_or(ManualStep::Wait, ManualStep::Do);
    let span = Span::from(KeyRange::new(&manual.start, manual.end.as_deref()));
    let concerned = |table: &Arc<TableFile>| {
        Span::of(table).overlaps(span) && table.properties().seqno_min <= manual.upto
    };

    if version.level(0).tables().iter().any(concerned) {
        return wait_or(picker.level_zero());
    }

    for level in 1..LAST_LEVEL {
        let tables = version.level(level).tables().iter().enumerate();
        let concerned: Vec<_> = tables.filter(|(_, t)| concerned(t)).map(|(at, _)| at).collect();
        if !concerned.is_empty() {
            return wait_or(concerned.into_iter().find_map(|at| picker.push_down(level, at)));
        }
    }

    let clock = hints.readers.oldest().clock;
    let last = version.level(LAST_LEVEL);
    let unclean = |&at: &usize| {
        let table = &last.tables()[at];
        table.number() < manual.before && has_garbage(table.properties(), clock)
    };
    let unclean: Vec<_> = last.range(span).filter(unclean).collect();
    if unclean.is_empty() {
        return ManualStep::Done;
    }
    wait_or(unclean.into_iter().find_map(|at| picker.clean(LAST_LEVEL, at)))
}

/// True if rewriting a table of the last level may make it smaller.
pub(crate) fn has_garbage(properties: &Properties, clock: Timestamp) -> bool {
    properties.entries > properties.distinct_keys
        || properties.deletions > 0
        || properties.range_deletions > 0
        || properties.earliest_expiry.is_some_and(|earliest| earliest <= clock)
}
