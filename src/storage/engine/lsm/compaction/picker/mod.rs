//! The leveled compaction picker: a pure function that chooses the next compaction for a version.
//! Each level except level 0 is one sorted run, and may hold [`growth`](PickerOptions::growth)
//! times as much as the level above it.
//!
//! | module | purpose |
//! |---|---|
//! | [`shape`] | target size of each level and of its tables |
//! | [`base_limit`] | fits the number of levels to the size of the flushes |
//! | [`merge`] | expands a table, or level 0, into a complete set of inputs |
//! | [`running`] | tracks running compactions |
//! | [`space`] | compactions that only reclaim space |
//!
//! Priorities, highest first:
//!
//! 1. Dead tables, which contain nothing visible to any reader and can be dropped for free.
//! 2. Level 0, because reads search its tables one by one. If merging it would mostly rewrite an
//!    oversized base level, the base level is shrunk first.
//! 3. The level that exceeds its target size by the largest factor.
//! 4. Space reclamation, if requested: tombstones first, then expired entries.
//!
//! # Concurrent compactions
//!
//! Several compactions may run on separate threads. [`RunningCompactions`] tracks them, and the
//! picker never chooses a plan that [conflicts](RunningCompactions::allows) with them. A compaction
//! makes its decisions based on the version it was picked from, and edits are committed later in
//! any order. Two rules make this safe:
//!
//! 1. **No table is an input of two compactions.**
//! 2. **The outputs of two compactions into the same level do not overlap.** A merge may write
//!    anywhere between the smallest and largest key of its inputs, their *hull*. A moved table
//!    keeps its key range.
//!
//! Rule 2 is needed for merges whose inputs have a gap. For example, consider a merge of `d..e` and
//! `k..m` from level L. A table covering `f..j` may be added to level L while the merge runs, which
//! is correct because that table is newer and stays above the output. But if nothing in level L+1
//! overlaps it, it could then move down, into the range that the merge's output will span. The
//! plans of `merge.rs` have no such gaps below level 0, but correctness does not depend on that.
//!
//! For the correctness argument, let J be a compaction picked from version V, from level L to level
//! `to`. Here `to` is L+1, the base level if L is 0, or L itself for an in-place rewrite.
//!
//! * **J's edit applies whenever it is committed.** Its inputs still exist by rule 1. Any table in
//!   `to` that overlaps J's hull and was in V is an input, because `merge.rs` includes all such
//!   tables, and by rule 2 no such table is added later. The exception is an append-only table
//!   from a flush, which never overlaps J's outputs (`lsm/append_only.rs`).
//! * **All older entries of J's keys are in its inputs or below `to`.** This holds in V: tables
//!   within a level do not overlap, and from level 0, J takes the oldest tables or only tables that
//!   overlap nothing older there. The levels between level 0 and the base level are empty and stay
//!   empty, because only another level 0 compaction could fill them. While J runs, tables below
//!   `to` can only move further down or be deleted.
//! * **No newer entries of J's keys get below its output.** Such entries would have to pass through
//!   `to`, because a compaction moves data down one level, or from level 0 to the base level. The
//!   base level is no deeper than any input of J, because J's inputs stay in the tree until its
//!   edit is committed. Rule 2 keeps newer entries out of `to`.
//! * It follows that **J may drop entries, or zero their seqnos,** when V has nothing for their key
//!   below `to`, because no older entries can appear there later.
//! * **Dropping a dead table** (`space.rs`) is safe for both kinds of dead table. In the first
//!   case, the table is shadowed by a newer range deletion in a higher level or in level 0. Any
//!   merge that includes that deletion also sees the dead table in its version. So either the dead
//!   table is an input and cannot be dropped concurrently, or it lies below the output level and
//!   the merge keeps the deletion. If the deletion's own table is dead because of an even newer
//!   deletion, that deletion shadows the table too. In the second case, the table has no live
//!   entries and shadows nothing: any older entries would still be in the tree below it.
//! * **J uses the clock of V.** Another compaction with a later clock can only find more expired
//!   entries, and an entry that is invisible to all readers at one clock stays invisible at later
//!   clocks.
//! * **Only one level 0 compaction runs at a time,** because level 0 has gaps and overlapping
//!   tables.
//! * **A level 0 table that is rewritten in place** is the exception to the second point. It keeps
//!   its seqnos, and loses only entries that have expired or that newer tables shadow.
//!
//! A level 0 compaction may have to wait for a compaction of overlapping base level tables, which
//! covers about one table's worth of that level. It never waits for a compaction between deeper
//! levels.

mod base_limit;
mod merge;
mod running;
mod shape;
mod space;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::base_limit::BaseLimit;
pub(crate) use self::running::{JobNumber, RunningCompactions};
use self::shape::Shape;
pub(crate) use self::shape::{debt_bytes, table_bytes};
pub(crate) use self::space::{
    ManualCompaction, ManualStep, choose_manual, choose_manual_within, has_garbage,
};
use super::rules::Readers;
use crate::engine::lsm::files::TableFile;
use crate::engine::lsm::level::Span;
use crate::engine::lsm::table::Fragment;
use crate::engine::lsm::version::{AddedTable, LAST_LEVEL, Version, VersionEdit};

/// A level 0 merge waits for an oversized base level to shrink, if it would rewrite more than this
/// many bytes of that level for each byte of its own.
const BASE_OVERLAP_MAX: u64 = 2;

/// Level 0 does not wait once it has this many times the tables that trigger its compaction,
/// because writes are about to stop.
const LEVEL_ZERO_URGENT_FACTOR: usize = 5;

/// Level sizes and compaction triggers.
#[derive(Debug, Clone)]
pub struct PickerOptions {
    /// Number of tables in level 0 at which they are compacted. Default 4.
    pub l0_tables: usize,
    /// Maximum target size of the base level, the level that level 0 is compacted into. Default 256
    /// MiB. An engine with small flushes lowers this limit, to no less than an eighth.
    pub base_bytes: u64,
    /// Ratio between the sizes of a level and the one above it; at least 2. Default 10.
    pub growth: u64,
    /// Target size of a table. Default 64 MiB. A level that would have only a few such tables gets
    /// smaller tables, of at least a sixteenth of this size.
    pub table_bytes: u64,
    /// A table is rewritten when this percentage of its data blocks is tombstone-dense. Default 10.
    pub dense_percent: u64,
    /// A table is rewritten when this percentage of its entries is estimated to have expired.
    /// Default 10.
    pub expired_percent: u64,
    /// A table is always rewritten once any of its entries has been expired for this long. This is
    /// a fallback, because the estimate for `expired_percent` may be wrong. Default one day.
    pub expired_for: Duration,
}

impl Default for PickerOptions {
    fn default() -> Self {
        Self {
            l0_tables: 4,
            base_bytes: 256 << 20,
            growth: 10,
            table_bytes: 64 << 20,
            dense_percent: 10,
            expired_percent: 10,
            expired_for: Duration::from_hours(24),
        }
    }
}

/// Why a compaction was picked, for statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CompactionReason {
    /// A table contains nothing visible to any reader.
    Dead,
    /// Level 0 has too many tables.
    LevelZero,
    /// A level is too large.
    Size,
    /// A table has many tombstones.
    Tombstones,
    /// A table has expired entries.
    Expired,
    /// Newer tables shadow much of a table, which is rewritten in place.
    Garbage,
    /// A manual compaction was requested.
    Manual,
}

/// Tables of one level.
#[derive(Debug, Clone)]
pub(crate) struct Input {
    /// The level of the tables.
    pub(crate) level: usize,
    /// The tables, in the same order as in their level. Never empty.
    pub(crate) tables: Vec<Arc<TableFile>>,
}

/// A compaction to perform.
#[derive(Debug, Clone)]
pub(crate) enum CompactionPlan {
    /// A trivial move: the tables go to a deeper level without being rewritten.
    Move {
        /// The tables to move, and their current level.
        input: Input,
        /// The destination level.
        to: usize,
    },
    /// The tables are dropped.
    Delete(Vec<Input>),
    /// The tables are merged into new ones.
    Merge {
        /// The input tables, newest data first.
        inputs: Vec<Input>,
        /// The output level, which is the level of the last input or deeper.
        to: usize,
    },
}

impl CompactionPlan {
    /// Returns the input tables, grouped by level.
    pub(crate) fn inputs(&self) -> &[Input] {
        match self {
            Self::Move { input, .. } => std::slice::from_ref(input),
            Self::Delete(inputs) | Self::Merge { inputs, .. } => inputs,
        }
    }

    /// Returns all input tables.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.inputs().iter().flat_map(|input| &input.tables)
    }

    /// Returns the disk space that the plan may need until its inputs are deleted.
    pub(crate) fn temporary_bytes(&self) -> u64 {
        match self {
            Self::Merge { .. } => self.tables().map(|table| table.size_bytes()).sum(),
            Self::Move { .. } | Self::Delete(_) => 0,
        }
    }

    /// Returns the output level, or `None` if the plan only deletes tables.
    pub(crate) fn to(&self) -> Option<usize> {
        match self {
            Self::Move { to, .. } | Self::Merge { to, .. } => Some(*to),
            Self::Delete(_) => None,
        }
    }

    /// Returns the key ranges that the plan may write in the output level.
    fn put_spans(&self) -> Vec<Span<'_>> {
        match self {
            Self::Move { input, .. } => input.tables.iter().map(|table| Span::of(table)).collect(),
            Self::Merge { .. } => Span::hull(self.tables()).into_iter().collect(),
            Self::Delete(_) => Vec::new(),
        }
    }

    /// Returns an edit that removes the inputs and, for a move, adds them to the output level. For
    /// a merge, the output tables must be added separately.
    pub(crate) fn edit(&self) -> VersionEdit {
        let mut edit = VersionEdit::default();
        for input in self.inputs() {
            edit.removed.extend(input.tables.iter().map(|table| (input.level, table.number())));
        }
        if let Self::Move { input, to } = self {
            edit.added.extend(input.tables.iter().map(|table| AddedTable {
                level: *to,
                number: table.number(),
                metadata: table.metadata().clone(),
            }));
        }
        edit
    }
}

/// The lowest priority of work that the picker considers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Only drop tables without visible entries, and compact level 0.
    LevelZero,
    /// Like `LevelZero`, but also compact levels that exceed their target size.
    Size,
    /// Like `Size`, but also run compactions that only reclaim disk space.
    Space,
}

/// The state that the compaction picker needs in addition to the list of tables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PickerContext<'a> {
    /// The running compactions.
    pub(crate) running: &'a RunningCompactions,
    /// The snapshots whose data compactions must preserve.
    pub(crate) readers: &'a Readers,
    /// The range deletions of the tree, see [`range_deletions`](super::range_deletions).
    pub(crate) deletions: &'a [Vec<Fragment>],
    /// The kinds of compaction to consider.
    pub(crate) scope: Scope,
}

/// The state from which the picker chooses the next compaction.
#[derive(Clone, Copy)]
struct Picker<'a> {
    version: &'a Version,
    options: &'a PickerOptions,
    hints: &'a PickerContext<'a>,
    /// The disk space that is available to a merge.
    bytes_max: u64,
}

/// Returns the most urgent compaction, or `None` if no compaction is needed or all candidates
/// conflict with running ones.
pub(crate) fn choose(
    version: &Version,
    options: &PickerOptions,
    hints: &PickerContext<'_>,
) -> Option<(CompactionReason, CompactionPlan)> {
    choose_within(version, options, hints, u64::MAX)
}

/// Like [`choose`], but considers only compactions that need at most `bytes_max` of disk space.
pub(crate) fn choose_within(
    version: &Version,
    options: &PickerOptions,
    hints: &PickerContext<'_>,
    bytes_max: u64,
) -> Option<(CompactionReason, CompactionPlan)> {
    let picker = Picker { version, options, hints, bytes_max };
    let because = |reason| move |choice| (reason, choice);
    let wanted = |scope| (hints.scope >= scope).then_some(picker);
    (picker.dead().map(because(CompactionReason::Dead)))
        .or_else(|| picker.crowded_level_zero().map(because(CompactionReason::LevelZero)))
        .or_else(|| wanted(Scope::Size)?.large_level().map(because(CompactionReason::Size)))
        .or_else(|| wanted(Scope::Space)?.tombstones().map(because(CompactionReason::Tombstones)))
        .or_else(|| wanted(Scope::Space)?.expired().map(because(CompactionReason::Expired)))
}

impl Picker<'_> {
    fn crowded_level_zero(self) -> Option<CompactionPlan> {
        let tables = self.version.level(0).tables().len();
        if tables < self.options.l0_tables {
            return None;
        }

        let plan = self.level_zero()?;
        if tables >= self.options.l0_tables.saturating_mul(LEVEL_ZERO_URGENT_FACTOR) {
            return Some(plan);
        }
        Some(self.shrink_base_before(&plan).unwrap_or(plan))
    }

    /// Plans a compaction of the base level, if it exceeds its target and makes the level 0
    /// compaction `plan` expensive.
    ///
    /// A level 0 merge usually occupies the whole base level. Under sustained writes, such merges
    /// would otherwise follow each other without a gap, and each would rewrite a base level that
    /// nothing can shrink, so that the total work would grow with the square of the data.
    fn shrink_base_before(self, plan: &CompactionPlan) -> Option<CompactionPlan> {
        let [level_zero, base] = plan.inputs() else { return None };
        let bytes = |input: &Input| input.tables.iter().map(|it| it.size_bytes()).sum::<u64>();
        if base.level == LAST_LEVEL || bytes(base) <= BASE_OVERLAP_MAX * bytes(level_zero) {
            return None;
        }

        let target = Shape::of(self.version, self.options).target_bytes(base.level);
        let excess = self.idle_bytes(base.level).checked_sub(target).filter(|it| *it > 0)?;
        self.shrink(base.level, excess)
    }

    fn any_compacting<'t>(self, tables: impl IntoIterator<Item = &'t Arc<TableFile>>) -> bool {
        tables.into_iter().any(|table| self.hints.running.has_input(table))
    }

    /// Returns the plan, unless it conflicts with a running compaction or needs too much space.
    fn allowed(self, choice: CompactionPlan) -> Option<CompactionPlan> {
        let fits = choice.temporary_bytes() <= self.bytes_max;
        (fits && self.hints.running.allows(&choice)).then_some(choice)
    }

    /// Plans a compaction of the level that exceeds its target by the largest factor, ignoring
    /// tables that are already being compacted.
    fn large_level(self) -> Option<CompactionPlan> {
        let shape = Shape::of(self.version, self.options);
        let mut levels: Vec<_> = (1..self.version.levels().len() - 1)
            .map(|level| (shape.fullness(level, self.idle_bytes(level)), level))
            .filter(|&(fullness, _)| fullness > 1.0)
            .collect();
        levels.sort_by(|a, b| b.0.total_cmp(&a.0));
        let excess = |level| self.idle_bytes(level) - shape.target_bytes(level);
        levels.into_iter().find_map(|(_, level)| self.shrink(level, excess(level)))
    }

    /// Returns the size of a level, excluding tables that are being compacted.
    fn idle_bytes(self, level: usize) -> u64 {
        let idle = |table: &&Arc<TableFile>| !self.hints.running.has_input(table);
        self.version.level(level).tables().iter().filter(idle).map(|table| table.size_bytes()).sum()
    }
}
