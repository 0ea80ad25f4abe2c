//! Expands a starting point, either level 0 or a single table, into a complete compaction plan: a
//! trivial move if possible, and otherwise a merge with the overlapping tables.

use std::ops::Range;
use std::sync::Arc;

use super::shape::Shape;
use super::{CompactionPlan, Input, Picker};
use crate::engine::lsm::append_only;
use crate::engine::lsm::files::TableFile;
use crate::engine::lsm::level::Span;
use crate::engine::lsm::version::LAST_LEVEL;

/// A table is moved down without rewriting only if it overlaps little data in the level below its
/// destination: at most this many tables, and this number times the configured table size. A table
/// with more overlap is rewritten and split, because its next compaction would be too expensive.
const GRANDPARENT_TABLES_MAX: u64 = 10;

/// Limits the total input size when a compaction is expanded with more tables from its source
/// level. The limit is this number times the target table size.
const GROWN_TABLES_MAX: u64 = 25;

impl Picker<'_> {
    /// Plans the compaction of level 0 into the base level. Moves the tables that need no
    /// rewriting, if there are any, and otherwise merges all of level 0. If disk space is short,
    /// merges only the oldest tables.
    pub(super) fn level_zero(self) -> Option<CompactionPlan> {
        let tables = self.version.level(0).tables();
        if tables.is_empty() || self.any_compacting(tables) {
            return None;
        }
        let to = Shape::of(self.version, self.options).base();
        let movable = self.movable_of_level_zero(to);
        if !movable.is_empty() {
            return Some(CompactionPlan::Move { input: Input { level: 0, tables: movable }, to });
        }
        let mut plans = (0..tables.len()).filter_map(|skipped| {
            let oldest = &tables[skipped..];
            Some(merge(0, oldest, to, self.version.level(to).overlapping(Span::hull(oldest)?)))
        });
        self.allowed(plans.find(|plan| plan.temporary_bytes() <= self.bytes_max)?)
    }

    /// Returns the level 0 tables that can move to level `to` without rewriting. Such a table
    /// overlaps neither a table in that level nor an older level 0 table.
    fn movable_of_level_zero(self, to: usize) -> Vec<Arc<TableFile>> {
        let tables = self.version.level(0).tables();
        let mut movable = Vec::new();
        for (index, table) in tables.iter().enumerate() {
            let span = Span::of(table);
            let older = &tables[index + 1..];
            // A table cannot move down if an older level 0 table overlaps it. The older table would
            // either stay above newer data, or move too and overlap within the target level.
            let free = !older.iter().any(|older| Span::of(older).overlaps(span));
            if free && self.fits_below(span, to) {
                movable.push(Arc::clone(table));
            }
        }
        movable
    }

    /// True if a table covering `span` can be moved to level `to` without rewriting.
    fn fits_below(self, span: Span<'_>, to: usize) -> bool {
        let below = self.version.levels().get(to + 1);
        let grandparents = below.map_or(&[][..], |level| level.overlapping(span));
        let grandparent_bytes: u64 = grandparents.iter().map(|table| table.size_bytes()).sum();

        self.version.level(to).range(span).is_empty()
            && !append_only::crosses_end(span)
            && grandparents.len() as u64 <= GRANDPARENT_TABLES_MAX
            && grandparent_bytes <= GRANDPARENT_TABLES_MAX * self.options.table_bytes
            && !self.hints.running.has_output_overlapping(to, span)
    }

    /// Plans a compaction from `level` to the next level. Prefers a trivial move of tables that do
    /// not overlap the next level, up to about `excess` bytes. If there are no such tables, merges
    /// the table with the smallest overlap ratio, like RocksDB's `kMinOverlappingRatio`.
    pub(super) fn shrink(self, level: usize, excess: u64) -> Option<CompactionPlan> {
        let tables = self.version.level(level).tables();
        let idle = |table: &&Arc<TableFile>| !self.hints.running.has_input(table);

        let mut moved = 0;
        let movable: Vec<_> = tables
            .iter()
            .filter(idle)
            .filter(|table| self.fits_below(Span::of(table), level + 1))
            .take_while(|table| {
                moved < excess && {
                    moved += table.size_bytes();
                    true
                }
            })
            .cloned()
            .collect();
        if !movable.is_empty() {
            return Some(CompactionPlan::Move {
                input: Input { level, tables: movable },
                to: level + 1,
            });
        }

        let mut by_cost: Vec<_> =
            (0..tables.len()).map(|index| (self.cost(level, &tables[index]), index)).collect();
        by_cost.sort_by(|a, b| a.0.total_cmp(&b.0));
        by_cost.into_iter().find_map(|(_, index)| self.push_down(level, index))
    }

    /// Returns the overlap ratio: the overlapping bytes in the next level divided by the table's
    /// size.
    #[expect(clippy::cast_precision_loss, reason = "a ratio, to compare")]
    fn cost(self, level: usize, table: &TableFile) -> f64 {
        let into = self.version.level(level + 1).overlapping(Span::of(table));
        let bytes: u64 = into.iter().map(|table| table.size_bytes()).sum();
        bytes as f64 / table.size_bytes().max(1) as f64
    }

    /// Plans the move or merge of one table from `level` to the next level.
    pub(super) fn push_down(self, level: usize, index: usize) -> Option<CompactionPlan> {
        let from = self.version.level(level);
        let to = self.version.level(level + 1);
        let table = &from.tables()[index];
        if self.hints.running.has_input(table) {
            return None;
        }
        if self.fits_below(Span::of(table), level + 1) {
            let tables = vec![Arc::clone(table)];
            return Some(CompactionPlan::Move { input: Input { level, tables }, to: level + 1 });
        }
        let into = to.range(Span::of(table));
        let taken = self.expand_inputs(level, index..index + 1, &into);
        let (tables, into) = (&from.tables()[taken], &to.tables()[into]);
        self.allowed(merge(level, tables, level + 1, into))
    }

    /// Adds the tables of `level` that lie entirely within the merge's key range to the inputs,
    /// whose indexes are in `taken`. Such tables are cheap to include, because they need no further
    /// inputs from the next level.
    fn expand_inputs(self, level: usize, taken: Range<usize>, into: &Range<usize>) -> Range<usize> {
        let (from, to) = (self.version.level(level), self.version.level(level + 1));
        let both = from.tables()[taken.clone()].iter().chain(&to.tables()[into.clone()]);
        let Some(hull) = Span::hull(both) else { return taken };
        let Range { mut start, mut end } = from.range(hull);
        // Exclude the first and last overlapping table if they extend beyond the merge's key range.
        // The result is never empty, because the original inputs lie within that range.
        start += usize::from(Span::of(&from.tables()[start]).start < hull.start);
        end -= usize::from(Span::of(&from.tables()[end - 1]).end > hull.end);
        let tables = &from.tables()[start..end];
        let bytes: u64 = tables.iter().map(|table| table.size_bytes()).sum();
        let too_much = bytes > GROWN_TABLES_MAX * self.options.table_bytes;
        if too_much || self.any_compacting(tables) { taken } else { start..end }
    }

    /// Plans the removal of a table's dead entries. Rewrites the table in place if no deeper level
    /// overlaps it, and otherwise pushes it down one level.
    pub(super) fn clean(self, level: usize, index: usize) -> Option<CompactionPlan> {
        if level == 0 {
            return self.level_zero();
        }
        let table = &self.version.level(level).tables()[index];
        if !self.is_bottommost(level, Span::of(table)) {
            return self.push_down(level, index);
        }
        let tables = std::slice::from_ref(table);
        self.allowed(merge(level, tables, level, &[]))
    }

    /// True if no level below `level` overlaps `span`.
    pub(super) fn is_bottommost(self, level: usize, span: Span<'_>) -> bool {
        (level + 1..=LAST_LEVEL).all(|below| self.version.level(below).range(span).is_empty())
    }
}

/// Returns a plan that merges `tables` into level `to`. The parameter `into` selects the tables of
/// that level that they overlap.
fn merge(
    level: usize,
    tables: &[Arc<TableFile>],
    to: usize,
    into: &[Arc<TableFile>],
) -> CompactionPlan {
    let mut inputs = vec![Input { level, tables: tables.to_vec() }];
    if !into.is_empty() {
        inputs.push(Input { level: to, tables: into.to_vec() });
    }
    CompactionPlan::Merge { inputs, to }
}
