//! Scans the entries of an access path.

use std::ops::Range;

use kvstore_core::error::Result;
use kvstore_storage::engine::Direction;

use super::context::Context;
use crate::router::plan::{AccessPath, Entry, EntryRange};
use crate::shard::{MeteredScan, ScannedRow};
use crate::state_machine::record::RowKey;

/// A scan of one range of a path.
pub(super) struct RangeScan<'a> {
    pub(super) path: &'a AccessPath<'a>,
    pub(super) range: &'a EntryRange,
    rows: MeteredScan<'a>,
    section_prefix_bytes: usize,
}

/// A forward scan of all ranges of a path, one after another.
pub(super) struct PathScan<'a> {
    context: &'a Context<'a>,
    pub(super) path: &'a AccessPath<'a>,
    unread: &'a [EntryRange],
    current: Option<RangeScan<'a>>,
}

impl<'a> RangeScan<'a> {
    /// Starts a scan of `rows`, which are part of `range`.
    pub(super) fn open(
        context: &'a Context<'a>,
        path: &'a AccessPath<'a>,
        range: &'a EntryRange,
        rows: &Range<RowKey>,
        direction: Direction,
    ) -> Result<Self> {
        debug_assert!(path.index.is_ready(), "only a complete index finds all documents");

        let rows = context.reader.scan_rows(rows, direction, context.meter)?;
        Ok(Self { path, range, rows, section_prefix_bytes: path.section_prefix(range).len() })
    }

    /// Returns the next entry. After many dead entries, returns the last of them, which never passes.
    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<Entry<'_>>> {
        let (row_key, is_live) = match self.rows.next_entry()? {
            Some(ScannedRow::Live(row_key)) => (row_key, true),
            Some(ScannedRow::Dead(row_key)) => (row_key, false),
            None => return Ok(None),
        };

        let entry = self.path.entry(self.range, &row_key[self.section_prefix_bytes..]);
        let entry = entry.ok_or_else(|| self.path.corruption())?;
        Ok(Some(Entry { passes: entry.passes && is_live, ..entry }))
    }
}

impl<'a> PathScan<'a> {
    pub(super) fn new(context: &'a Context<'a>, path: &'a AccessPath<'a>) -> Self {
        Self { context, path, unread: &path.ranges, current: None }
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.current.is_none() && self.unread.is_empty()
    }

    /// Does a bounded amount of work. If that finds an entry that passes, calls `visit` with it,
    /// and with true if its document certainly passes the filter.
    #[inline]
    pub(super) fn step(&mut self, visit: impl FnOnce(Entry<'_>, bool) -> Result<()>) -> Result<()> {
        let Some(scan) = &mut self.current else { return self.open_next_range() };

        let is_exact = scan.range.is_exact;
        match scan.next()? {
            Some(entry) if entry.passes => visit(entry, is_exact)?,
            Some(_) => {}
            None => self.current = None,
        }
        Ok(())
    }

    fn open_next_range(&mut self) -> Result<()> {
        let Some(range) = self.unread.split_off_first() else { return Ok(()) };

        let rows = self.path.rows(range);
        let scan = RangeScan::open(self.context, self.path, range, &rows, Direction::Forward)?;
        self.current = Some(scan);
        Ok(())
    }
}
