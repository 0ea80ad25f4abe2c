//! Dynamic level sizing, like RocksDB's `level_compaction_dynamic_level_bytes`. Targets are
//! computed bottom-up: the last level's target is the size of the largest level, and by default
//! each level above gets a tenth of the next. The first level whose target is at most
//! [`base_bytes`](PickerOptions::base_bytes) is the **base level**, which level 0 is compacted
//! into, and the levels in between are empty. About 90 % of the data is thus in the last level at
//! any database size, which keeps space amplification near 1.1 (Dong et al., CIDR '17).

use super::PickerOptions;
use crate::engine::lsm::append_only;
use crate::engine::lsm::version::{LAST_LEVEL, LEVELS, Version};

/// The number of tables to aim for in a small upper level and in a small last level. With several
/// tables, a compaction can pick the densest part of a level, and rewrites little beyond its bounds.
const UPPER_LEVEL_TABLES: u64 = 4;
const LAST_LEVEL_TABLES: u64 = 16;

/// The configured table size divided by this number is the smallest target size of a table.
const SMALLEST_TABLE_DIVISOR: u64 = 16;

/// Tables are smaller than this only if so configured, because each file costs a sync.
const TABLE_BYTES_MIN: u64 = 16 << 10;

/// The base level and the target size of each level.
pub(super) struct Shape {
    base: usize,
    targets: [u64; LEVELS],
}

impl Shape {
    /// Computes the targets for `version`.
    pub(super) fn of(version: &Version, options: &PickerOptions) -> Self {
        let bytes = |level| version.level(level).size_bytes();
        // Append-only tables need no levels above them, because merges do not rewrite them.
        let last = bytes(LAST_LEVEL) - append_only::size_bytes(version);
        let largest = (1..LAST_LEVEL).map(bytes).fold(last, u64::max);
        // Level 0 must not be compacted past a non-empty level, because newer data would end up
        // below older data.
        let highest = (1..LEVELS).find(|&level| bytes(level) > 0).unwrap_or(LAST_LEVEL);
        let mut targets = [0; LEVELS];
        targets[LAST_LEVEL] = largest.max(options.base_bytes);
        let mut base = LAST_LEVEL;
        while base > 1 && targets[base] > options.base_bytes {
            targets[base - 1] = targets[base] / options.growth;
            base -= 1;
        }
        Self { base: base.min(highest), targets }
    }

    /// Returns the base level, which level 0 is compacted into.
    pub(super) const fn base(&self) -> usize {
        self.base
    }

    /// Returns the target size of a level, or 0 if the level should be empty. Targets shrink from
    /// the last level upwards. Once a target is at most `base_bytes`, all higher levels get 0.
    pub(super) const fn target_bytes(&self, level: usize) -> u64 {
        self.targets[level]
    }

    /// Returns the compaction score: `bytes` divided by the level's target size.
    #[expect(clippy::cast_precision_loss, reason = "a ratio, to compare")]
    pub(super) fn fullness(&self, level: usize, bytes: u64) -> f64 {
        if bytes == 0 { 0.0 } else { bytes as f64 / self.targets[level] as f64 }
    }
}

/// Returns the target size of the tables in `level`.
pub(crate) fn table_bytes(version: &Version, options: &PickerOptions, level: usize) -> u64 {
    let tables = if level == LAST_LEVEL { LAST_LEVEL_TABLES } else { UPPER_LEVEL_TABLES };
    let bytes = Shape::of(version, options).target_bytes(level) / tables;
    let bytes_min = (options.table_bytes / SMALLEST_TABLE_DIVISOR).max(TABLE_BYTES_MIN);
    bytes.max(bytes_min).min(options.table_bytes)
}

/// Estimates the compaction debt for the pacer: the bytes that must be written to bring all levels
/// within their targets.
pub(crate) fn debt_bytes(version: &Version, options: &PickerOptions) -> u64 {
    let shape = Shape::of(version, options);
    let zero = version.level(0);
    let mut debt = 0;
    let mut arriving = 0;
    if zero.tables().len() >= options.l0_tables {
        arriving = zero.size_bytes();
        debt = arriving + version.level(shape.base()).size_bytes();
    }
    for level in shape.base()..LAST_LEVEL {
        let bytes = version.level(level).size_bytes() + arriving;
        let next = version.level(level + 1).size_bytes();
        arriving = bytes.saturating_sub(shape.target_bytes(level));
        // Compacting the excess bytes also rewrites the data that they overlap in the next level.
        // Estimate that overlap from the size ratio of the two levels.
        let share = next.checked_div(bytes).unwrap_or(0).min(options.growth);
        debt += arriving.saturating_mul(1 + share);
    }
    debt
}
