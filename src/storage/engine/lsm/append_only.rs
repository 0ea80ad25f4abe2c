//! Keeps the append-only keys ([`APPEND_ONLY_PREFIX`]) out of compactions, like RocksDB's FIFO
//! compaction, but within the leveled tree.
//!
//! * A flush writes them to separate tables directly in the last level, if they follow everything
//!   that the tree has in their range. No older entry or range deletion can then be above them.
//! * Merges skip these tables (`compaction/job/untouched.rs`), and the picker drops a table once
//!   range deletions cover it. Only a partly deleted table is ever rewritten.
//! * Any other write in the range goes through level 0 as usual.
//!
//! The flush needs no coordination with running compactions. They write only keys that the tree
//! already has, and never add a table to the last level that crosses [`END`], so their outputs lie
//! either before or after the flushed tables.

use std::sync::Arc;

use super::files::TableFile;
use super::flush::visit_live;
use super::level::Span;
use super::memtable::Memtable;
use super::version::{LAST_LEVEL, Version};
use crate::engine::{APPEND_ONLY_PREFIX, KeyRange};

/// The first append-only key. The prefix itself is an ordinary key.
pub(super) const START: &[u8] = &[APPEND_ONLY_PREFIX[0], APPEND_ONLY_PREFIX[1], 0];

/// The first key after the append-only keys.
pub(super) const END: &[u8] = &[APPEND_ONLY_PREFIX[0], APPEND_ONLY_PREFIX[1] + 1];

/// The append-only keys.
pub(super) const KEYS: KeyRange<'static> = KeyRange::new(START, Some(END));

/// All other keys.
pub(super) const OTHER_KEYS: [KeyRange<'static>; 2] =
    [KeyRange::new(&[], Some(START)), KeyRange::new(END, None)];

/// Returns the size of keys and values that justifies a separate table: 1 MiB, unless tables are
/// configured to be small.
pub(super) fn table_bytes_min(table_bytes_max: u64) -> u64 {
    (table_bytes_max / 64).min(1 << 20)
}

/// True if `table` has only append-only keys.
pub(super) fn contains(table: &TableFile) -> bool {
    let span = Span::of(table);
    span.start >= START && span.is_before(END)
}

/// True if a table with this span would leave no gap for appended tables in its level.
pub(super) fn crosses_end(span: Span<'_>) -> bool {
    span.start < END && !span.is_before(END)
}

/// Returns the size of the append-only tables in the last level.
pub(super) fn size_bytes(version: &Version) -> u64 {
    let tables = version.level(LAST_LEVEL).overlapping(KEYS.into()).iter();
    tables.filter(|table| contains(table)).map(|table| table.size_bytes()).sum()
}

/// True if `memtable` has at least `bytes_min` of append-only entries, and they can be flushed
/// directly to the last level. `version` must contain all older writes.
pub(super) fn can_append(memtable: &Memtable, version: &Version, bytes_min: u64) -> bool {
    let mut first = None;
    let mut bytes = 0;
    let counted = visit_live(memtable, &[], KEYS, |entry| {
        first.get_or_insert_with(|| entry.key.to_vec());
        bytes += (entry.key.len() + entry.value.len()) as u64;
        if bytes < bytes_min { Ok(()) } else { Err(()) }
    });
    let (Some(first), Err(())) = (first, counted) else { return false };
    let tail = Span::from(KeyRange::new(&first, Some(END)));

    // The memtable's range deletions go to level 0, where they would hide even newer entries.
    if memtable.range_deletions().iter().any(|run| tail.overlaps_any(run.fragments.fragments())) {
        return false;
    }

    // An unreadable table need not fail the flush, because level 0 is always a valid destination.
    let is_in_the_way = |(level, table): (usize, &Arc<TableFile>)| match level {
        LAST_LEVEL => tail.overlaps(Span::of(table)),
        _ => tail.has_writes_in(table).unwrap_or(true),
    };
    !version.tables().any(is_in_the_way)
}
