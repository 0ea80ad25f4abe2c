//! Finds the entries of a table that newer tables shadow, and estimates their size by sampling.
//!
//! A shadowed entry can be dropped without merging its table with the newer table, because the
//! newer entry or range deletion also hides every older entry of the key. Compaction keeps such a
//! tombstone for as long as an older table may contain the key.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::lsm::files::{FileNumber, TableFile};
use crate::engine::lsm::key::{InternalEntry, KeyHash, SEQNO_MAX};
use crate::engine::lsm::level::{Level, Span};
use crate::engine::lsm::table::{Access, Table, TableCursor};
use crate::engine::lsm::version::Version;
use crate::engine::{KeyRange, Result};

/// The number of samples per table. The standard error is at most 1/16 of the table's size.
const SAMPLES: u64 = 64;

/// The tables that a point read searches before it reaches a given table.
#[derive(Debug, Default)]
pub(crate) struct NewerTables<'a> {
    level_zero: Vec<&'a TableFile>,
    levels: Vec<&'a Level>,
    /// The latest cursor of each level 0 table and each level, in that order. Ascending lookups
    /// reuse the cursor's block, so they do not need the block cache.
    cursors: Vec<Option<(FileNumber, TableCursor<&'a Table>)>>,
}

impl<'a> NewerTables<'a> {
    /// Collects the tables of `version` that may shadow entries of `table`, which is in `level`.
    pub(crate) fn of(version: &'a Version, level: usize, table: &TableFile) -> Self {
        let span = Span::of(table);
        let level_zero = version.level(0).tables().iter().map(Arc::as_ref);
        let level_zero = level_zero.take_while(|newer| newer.number() != table.number());
        let levels = (1..level).map(|above| version.level(above));

        let level_zero: Vec<_> = level_zero.filter(|it| Span::of(it).overlaps(span)).collect();
        let levels: Vec<_> = levels.filter(|above| !above.range(span).is_empty()).collect();
        let cursors = (0..level_zero.len() + levels.len()).map(|_| None).collect();
        Self { level_zero, levels, cursors }
    }

    /// True if one of the tables has an entry or a range deletion for `key`.
    #[inline]
    pub(crate) fn shadow(&mut self, key: &[u8], hash: KeyHash) -> Result<bool> {
        let level_zero = self.level_zero.iter().copied().map(Some);
        let deeper = self.levels.iter().map(|&level| level.find(key).map(Arc::as_ref));
        for (latest, file) in self.cursors.iter_mut().zip(level_zero.chain(deeper)) {
            let Some(file) = file else { continue };
            let table: &Table = file.table()?;
            if table.range_deletions().newest_covering(key, SEQNO_MAX).is_some() {
                return Ok(true);
            }
            if !table.may_contain(hash)? {
                continue;
            }

            latest.take_if(|(number, _)| *number != file.number());
            let (_, cursor) = latest.get_or_insert_with(|| {
                (file.number(), Table::cursor(table, Access::Hidden, KeyRange::ALL))
            });
            if cursor.contains(key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Estimates how many bytes of `file` belong to entries for which `is_garbage` returns true.
///
/// Samples one block from each of [`SAMPLES`] equal slices of the file. Sampling by file offset
/// weights entries by size, so a few large values among many small values are not overlooked.
pub(crate) fn estimate_garbage(
    file: &TableFile,
    mut is_garbage: impl FnMut(&InternalEntry<'_>) -> Result<bool>,
) -> Result<u64> {
    let mut cursor = Table::cursor(&**file.table()?, Access::Hidden, KeyRange::ALL);
    let slice = file.size_bytes().div_ceil(SAMPLES).max(1);
    // Vary the offset within each slice, because deletions may follow a regular pattern.
    let jitter = |sample: u64| xxh3_64_with_seed(&sample.to_le_bytes(), file.number().0) % slice;
    let offsets = (0..SAMPLES).map(|sample| sample * slice + jitter(sample));
    let mut estimate = 0;
    for (block, samples) in cursor.blocks_at(offsets)? {
        let (mut garbage, mut total) = (0, 0);
        cursor.visit_block(block, |entry| {
            let bytes = (entry.key.len() + entry.value.len()) as u64;
            total += bytes;
            garbage += if is_garbage(entry)? { bytes } else { 0 };
            Ok(())
        })?;
        estimate += (samples * slice * garbage).checked_div(total).unwrap_or(0);
    }
    Ok(estimate.min(file.size_bytes()))
}
