//! Finds all tables that have to be compacted together with level 0, or with a table that should go
//! down.

use std::ops::Range;
use std::sync::Arc;

use super::shape::Shape;
use super::{CompactionPlan, Input, Picker};
use crate::storage::lsm::files::TableFile;
use crate::storage::lsm::level::Span;
use crate::storage::lsm::version::LAST_LEVEL;

/// A table that overlaps more than this many tables' worth of the level below the next is not
/// moved. It is merged into smaller ones: otherwise it would have to be merged with all of them
/// later.
const GRANDPARENT_TABLES_MAX: u64 = 10;

/// A merge may take more of its own level if that costs no more of the next. It stays below this
/// many tables' worth.
const GROWN_TABLES_MAX: u64 = 25;

impl Picker<'_> {
    /// Takes level 0 to the base level. Moves the tables that need no rewriting; otherwise merges
    /// all of it.
    pub(super) fn level_zero(self) -> Option<CompactionPlan> {
        let tables = self.version.level(0).tables();
        if tables.is_empty() || self.any_taken(tables) {
            return None;
        }
        let to = Shape::of(self.version, self.options).base();
        let movable = self.movable_of_level_zero(to);
        if !movable.is_empty() {
            return Some(CompactionPlan::Move { input: Input { level: 0, tables: movable }, to });
        }
        let into = self.version.level(to).overlapping(Span::hull(tables)?);
        self.allowed(merge(0, tables, to, into))
    }

    /// Returns the tables of level 0 that overlap nothing in level `to`, and no older table of
    /// level 0.
    fn movable_of_level_zero(self, to: usize) -> Vec<Arc<TableFile>> {
        let tables = self.version.level(0).tables();
        let mut movable = Vec::new();
        for (index, table) in tables.iter().enumerate() {
            let span = Span::of(table);
            let older = &tables[index + 1..];
            // An older table that overlaps is in the way, no matter if it stays or goes to the same
            // level.
            let free = !older.iter().any(|older| Span::of(older).overlaps(span));
            if free && self.fits_below(span, to) {
                movable.push(Arc::clone(table));
            }
        }
        movable
    }

    /// True if a table with these keys may be put into level `to` as it is.
    fn fits_below(self, span: Span<'_>, to: usize) -> bool {
        let grandparents = self.version.levels().get(to + 1).map_or(0, |level| {
            level.overlapping(span).iter().map(|table| table.size_bytes()).sum()
        });
        self.version.level(to).range(span).is_empty()
            && grandparents <= GRANDPARENT_TABLES_MAX * self.options.table_bytes
            && !self.hints.running.puts(to, span)
    }

    /// Takes tables from `level` to the next. Moves those that overlap nothing there, up to
    /// `excess` bytes. Otherwise merges the table that needs least of the next level for its size.
    pub(super) fn shrink(self, level: usize, excess: u64) -> Option<CompactionPlan> {
        let tables = self.version.level(level).tables();
        let idle = |table: &&Arc<TableFile>| !self.hints.running.takes(table);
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

    /// Returns the bytes of the next level that a table has to be merged with, for each byte of its
    /// own.
    #[expect(clippy::cast_precision_loss, reason = "a ratio, to compare")]
    fn cost(self, level: usize, table: &TableFile) -> f64 {
        let into = self.version.level(level + 1).overlapping(Span::of(table));
        let bytes: u64 = into.iter().map(|table| table.size_bytes()).sum();
        bytes as f64 / table.size_bytes().max(1) as f64
    }

    /// Takes one table of `level` to the next.
    pub(super) fn push_down(self, level: usize, index: usize) -> Option<CompactionPlan> {
        let from = self.version.level(level);
        let to = self.version.level(level + 1);
        let table = &from.tables()[index];
        if self.hints.running.takes(table) {
            return None;
        }
        if self.fits_below(Span::of(table), level + 1) {
            let tables = vec![Arc::clone(table)];
            return Some(CompactionPlan::Move { input: Input { level, tables }, to: level + 1 });
        }
        let into = to.range(Span::of(table));
        let taken = self.grown(level, index..index + 1, &into);
        let (tables, into) = (&from.tables()[taken], &to.tables()[into]);
        self.allowed(merge(level, tables, level + 1, into))
    }

    /// Adds tables of `level` that need no more tables of the next one. They lie between the
    /// outermost keys of the tables that are merged anyway.
    fn grown(self, level: usize, taken: Range<usize>, into: &Range<usize>) -> Range<usize> {
        let (from, to) = (self.version.level(level), self.version.level(level + 1));
        let both = from.tables()[taken.clone()].iter().chain(&to.tables()[into.clone()]);
        let Some(hull) = Span::hull(both) else { return taken };
        let Range { mut start, mut end } = from.range(hull);
        // The outermost two may reach further. The tables that were taken do not, so some are left.
        start += usize::from(Span::of(&from.tables()[start]).start < hull.start);
        end -= usize::from(Span::of(&from.tables()[end - 1]).end > hull.end);
        let tables = &from.tables()[start..end];
        let bytes: u64 = tables.iter().map(|table| table.size_bytes()).sum();
        let too_much = bytes > GROWN_TABLES_MAX * self.options.table_bytes;
        if too_much || self.any_taken(tables) { taken } else { start..end }
    }

    /// Rewrites one table in place if nothing lies below it, so that its dead entries go. Otherwise
    /// takes it one level down, on its way there.
    pub(super) fn clean(self, level: usize, index: usize) -> Option<CompactionPlan> {
        if level == 0 {
            return self.level_zero();
        }
        let table = &self.version.level(level).tables()[index];
        if !self.is_last(level, Span::of(table)) {
            return self.push_down(level, index);
        }
        let tables = std::slice::from_ref(table);
        self.allowed(merge(level, tables, level, &[]))
    }

    /// True if no level below `level` has anything of these keys.
    pub(super) fn is_last(self, level: usize, span: Span<'_>) -> bool {
        (level + 1..=LAST_LEVEL).all(|below| self.version.level(below).range(span).is_empty())
    }
}

/// Returns a merge of tables of one level with those of the level they go to, if there are any.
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
