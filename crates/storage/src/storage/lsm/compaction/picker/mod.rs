//! Chooses the tables to compact next: a pure function of a tree. From level 1 on, each level is
//! one sorted run. It may hold [`growth`](PickerOptions::growth) times as much as the one above it.
//!
//! | file | what |
//! |---|---|
//! | [`shape`] | what each level may hold |
//! | [`merge`] | from a table, or level 0, to what has to be compacted with it |
//! | [`running`] | what is being done already |
//! | [`space`] | work that only saves space |
//!
//! The most urgent work comes first:
//!
//! 1. Tables that no reader sees anything of. Dropping them costs nothing.
//! 2. Level 0, which every read has to ask table by table.
//! 3. The level that is most over its size.
//! 4. Work that only saves space, if asked for: tombstones, then expired entries.
//!
//! # Compactions at the same time
//!
//! Several compactions may run, each on its own thread. [`RunningCompactions`] tells the picker about them,
//! and it chooses nothing that is [in their way](Running::allows). A compaction judges by the
//! version it was chosen from. Its edit is committed some time later, in any order. Two rules make
//! that safe:
//!
//! 1. **No table is taken twice.**
//! 2. **Tables that two compactions put into one level do not overlap.** A merge may put tables
//!    anywhere between the least and the greatest key of its inputs, their *hull*. A table that
//!    moves stays where its keys are.
//!
//! Merges whose inputs have a gap need the second rule. Take a merge of `d..e` and `k..m` from
//! level L, without a table of `f..j`. Such a table may be put into level L while the merge runs.
//! That is right, because it is newer and stays above. But if nothing in level L+1 is in its way,
//! it could move on. There the merge is about to put tables around it. The merges of `merge.rs`
//! have no such gaps below level 0, but nothing here relies on that.
//!
//! The rest follows. Let J be a compaction from level L to level `to`. That is L+1, the base level
//! for level 0, or L itself if a table is only rewritten. Let V be the version J was chosen from.
//!
//! * **The edit of J fits whenever it is committed.** Its inputs are still there by rule 1. A table
//!   of `to` that overlaps its hull is an input if it was in V, because `merge.rs` takes all of
//!   them. Rule 2 excludes that it came later.
//! * **All older entries of its keys are in its inputs or below `to`.** This is so in V. Tables of
//!   a level do not overlap. J takes all of level 0, or tables that overlap nothing older there.
//!   The levels between level 0 and the base level are empty. They stay so: only another compaction
//!   of level 0 could fill them, and only one of those runs at a time. While J runs, tables below
//!   `to` can only sink further or go.
//! * **No newer entries of its keys get below it.** They would have to pass through `to`. A
//!   compaction takes a table one level down, or from level 0 to the base level. The base level is
//!   no deeper than any input of J, whose tables stay in the tree until its edit is committed. Rule
//!   2 keeps newer entries out of `to`.
//! * So **entries that J drops, or gives the seqno 0**, because V has nothing of their key below
//!   `to`, may go for good. J looks there for older entries, and none appear later.
//! * **A table is dead** (`space.rs`) for one of two reasons. The first is a newer range deletion
//!   that hides it, from a level above or from level 0. A merge of that deletion has this table in
//!   its version. Either the table is among its inputs, and is taken, or it is below, and the
//!   deletion is kept. The table of the deletion may itself be dead because of a still newer
//!   deletion. Then that one hides this table as well. The second reason is that the table hides
//!   nothing. Older entries would be below it, in the tree until they are gone.
//! * **The clock** of J is that of V. A later clock in another compaction finds more expired
//!   entries, never fewer. Entries that are hidden from all readers at one clock are hidden at each
//!   later one.
//! * **Level 0** has gaps, and its tables lie one above the other: one compaction takes from it at
//!   a time.
//!
//! Level 0 waits for a compaction that takes tables of the base level which it overlaps. That one
//! takes about one table's worth of the base level. Level 0 never waits for a compaction between
//! deeper levels.

mod merge;
mod running;
mod shape;
mod space;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::running::{JobNumber, RunningCompactions};
use self::shape::Shape;
pub(crate) use self::shape::debt_bytes;
pub(crate) use self::space::{ManualCompaction, ManualStep, choose_manual};
use super::rules::Readers;
use crate::storage::lsm::files::TableFile;
use crate::storage::lsm::level::Span;
use crate::storage::lsm::table::Fragment;
use crate::storage::lsm::version::{AddedTable, Version, VersionEdit};

/// The shape that a tree is kept in.
#[derive(Debug, Clone)]
pub struct PickerOptions {
    /// Number of tables in level 0 at which they are compacted. Default 4.
    pub l0_tables: usize,
    /// Most bytes in the first level below level 0. Default 256 MiB.
    pub base_bytes: u64,
    /// Ratio between the sizes of a level and the one above it; at least 2. Default 10.
    pub growth: u64,
    /// Size aimed at for a table. Default 64 MiB.
    pub table_bytes: u64,
    /// Percentage of dense data blocks at which a table is rewritten for its tombstones. Default
    /// 10.
    pub dense_percent: u64,
    /// Estimated percentage of expired entries at which a table is rewritten for them. Default 10.
    pub expired_percent: u64,
    /// Time after its first expiry at which a table is rewritten in any case, because the estimate
    /// may be wrong. Default one day.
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

/// The reason for a choice, for figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CompactionReason {
    /// No reader sees anything of a table.
    Dead,
    /// Level 0 has too many tables.
    LevelZero,
    /// A level is too large.
    Size,
    /// A table has many tombstones.
    Tombstones,
    /// A table has expired entries.
    Expired,
    /// An operator asked for it.
    Manual,
}

/// Tables of one level.
#[derive(Debug, Clone)]
pub(crate) struct Input {
    /// The level of the tables.
    pub(crate) level: usize,
    /// In the order of the level; not empty.
    pub(crate) tables: Vec<Arc<TableFile>>,
}

/// The work to do next.
#[derive(Debug, Clone)]
pub(crate) enum CompactionPlan {
    /// The tables go to a deeper level as they are.
    Move {
        /// The tables, and the level that they leave.
        input: Input,
        /// The level that they go to.
        to: usize,
    },
    /// The tables are dropped.
    Delete(Vec<Input>),
    /// The tables are merged into new ones.
    Merge {
        /// From the newest data to the oldest.
        inputs: Vec<Input>,
        /// Level of the new tables: that of the last input, or a deeper one.
        to: usize,
    },
}

impl CompactionPlan {
    /// Returns the tables that it takes, by level.
    pub(crate) fn inputs(&self) -> &[Input] {
        match self {
            Self::Move { input, .. } => std::slice::from_ref(input),
            Self::Delete(inputs) | Self::Merge { inputs, .. } => inputs,
        }
    }

    /// All its tables.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.inputs().iter().flat_map(|input| &input.tables)
    }

    /// Returns the level that it puts tables into; `None` if it only removes some.
    pub(crate) fn to(&self) -> Option<usize> {
        match self {
            Self::Move { to, .. } | Self::Merge { to, .. } => Some(*to),
            Self::Delete(_) => None,
        }
    }

    /// Returns the spans of the keys that it puts there.
    fn put_spans(&self) -> Vec<Span<'_>> {
        match self {
            Self::Move { input, .. } => input.tables.iter().map(|table| Span::of(table)).collect(),
            Self::Merge { .. } => Span::hull(self.tables()).into_iter().collect(),
            Self::Delete(_) => Vec::new(),
        }
    }

    /// Returns the edit that removes its tables, and adds them where they move to. A merge has new
    /// tables to add.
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

/// How far down the order of urgency to look for work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Only tables that no reader sees anything of, and level 0.
    LevelZero,
    /// Also levels that are too large.
    Size,
    /// Also work that only saves space.
    Space,
}

/// The facts that the picker needs besides the tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PickerContext<'a> {
    /// The compactions that run.
    pub(crate) running: &'a RunningCompactions,
    /// All readers.
    pub(crate) readers: &'a Readers,
    /// The range deletions of the tree, see [`range_deletions`](super::range_deletions).
    pub(crate) deletions: &'a [Vec<Fragment>],
    /// The work to look for.
    pub(crate) scope: Scope,
}

/// A tree and what is known about it.
#[derive(Clone, Copy)]
struct Picker<'a> {
    version: &'a Version,
    options: &'a PickerOptions,
    hints: &'a PickerContext<'a>,
}

/// Returns the most urgent work. `None` means that the tree is in shape, or that all possible work
/// is being done.
pub(crate) fn choose(
    version: &Version,
    options: &PickerOptions,
    hints: &PickerContext<'_>,
) -> Option<(CompactionReason, CompactionPlan)> {
    let picker = Picker { version, options, hints };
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
        let crowded = self.version.level(0).tables().len() >= self.options.l0_tables;
        if crowded { self.level_zero() } else { None }
    }

    fn any_taken<'t>(self, tables: impl IntoIterator<Item = &'t Arc<TableFile>>) -> bool {
        tables.into_iter().any(|table| self.hints.running.takes(table))
    }

    /// Returns the choice, unless it is in the way of a running compaction.
    fn allowed(self, choice: CompactionPlan) -> Option<CompactionPlan> {
        self.hints.running.allows(&choice).then_some(choice)
    }

    /// Shrinks the level that is most over its size and has tables that no compaction takes yet.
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

    /// Returns the bytes of a level that no compaction is taking away already.
    fn idle_bytes(self, level: usize) -> u64 {
        let idle = |table: &&Arc<TableFile>| !self.hints.running.takes(table);
        self.version.level(level).tables().iter().filter(idle).map(|table| table.size_bytes()).sum()
    }
}
