//! A consistent set of an engine's memtables and tables, like RocksDB's `SuperVersion`.
//!
//! A [`Tree`] is immutable except for its active memtable, and each engine has one current tree. A
//! reader must load the tree first, and then take the read point from the tree's active memtable.
//! In the opposite order, a flush or compaction in between could drop entries that the read point
//! needs.
//!
//! A view pins its tree, including the memtables and tables, so flushes and compactions do not need
//! to track views.

use std::sync::Arc;

use super::files::TableFile;
use super::level::Span;
use super::memtable::{Memtable, ReadPoint};
use super::sparse_ranges::SparseRanges;
use super::table::{Access, Table, TableCursor};
use super::version::Version;
use crate::engine::{KeyRange, RangeSize, Result, Seqno};
use crate::wal::Position;

/// An immutable memtable that is waiting to be flushed.
#[derive(Debug)]
pub(super) struct SealedMemtable {
    pub(super) memtable: Arc<Memtable>,
    /// All of the memtable's log records are before this position.
    pub(super) log_end: Position,
}

/// The memtables and tables that a read searches.
#[derive(Debug)]
pub(super) struct Tree {
    pub(super) active: Arc<Memtable>,
    /// The immutable memtables that are waiting to be flushed, newest first.
    pub(super) sealed: Vec<Arc<SealedMemtable>>,
    pub(super) version: Arc<Version>,
    /// The cache of ranges with few live keys, shared by all `Tree` values of an engine.
    pub(super) sparse_ranges: Arc<SparseRanges>,
}

impl Tree {
    /// Creates the initial tree of a newly opened engine.
    pub(super) fn new(active: Arc<Memtable>, version: Arc<Version>) -> Self {
        Self { active, sealed: Vec::new(), version, sparse_ranges: Arc::default() }
    }

    /// The memtables, from the newest to the oldest.
    #[inline]
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(self.sealed.iter().map(|sealed| &sealed.memtable))
    }

    /// Returns the newest seqno that readers can see, and the time that they use for TTL checks.
    #[inline]
    pub(super) fn read_point(&self) -> ReadPoint {
        self.active.read_point()
    }

    /// Returns a tree in which the current memtable is sealed and `active` replaces it.
    pub(super) fn with_active(&self, active: Arc<Memtable>, log_end: Position) -> Self {
        let sealed = Arc::new(SealedMemtable { memtable: Arc::clone(&self.active), log_end });
        let sealed = std::iter::once(sealed).chain(self.sealed.iter().cloned()).collect();
        let (version, sparse_ranges) = (Arc::clone(&self.version), Arc::clone(&self.sparse_ranges));
        Self { active, sealed, version, sparse_ranges }
    }

    /// Returns a tree that uses the tables of `version`, and omits the immutable memtables that
    /// have been flushed to those tables.
    pub(super) fn with_version(&self, version: Arc<Version>) -> Self {
        let flushed = version.flushed().seqno;
        let waits = |sealed: &&Arc<SealedMemtable>| sealed.memtable.read_point().seqno > flushed;
        let sealed = self.sealed.iter().filter(waits).cloned().collect();
        let (active, sparse_ranges) = (Arc::clone(&self.active), Arc::clone(&self.sparse_ranges));
        Self { active, sealed, version, sparse_ranges }
    }

    /// Returns the seqno of the last write in the tree.
    pub(super) fn seqno(&self) -> Seqno {
        self.read_point().seqno
    }

    /// Estimates the stored size of the entries of all kinds in `range`.
    pub(super) fn approximate_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.estimate_size(range, TableFile::size_bytes, TableCursor::approximate_size)
    }

    /// As [`Self::approximate_size`], but for the bytes before compression.
    pub(super) fn approximate_uncompressed_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        let table_bytes = |file: &TableFile| file.properties().raw_bytes();
        self.estimate_size(range, table_bytes, TableCursor::approximate_uncompressed_size)
    }

    /// Adds up the memtables, the `table_bytes` of the tables within `range`, and the `part_size` of
    /// the tables that contain a bound of the range. Reads only from the latter tables.
    fn estimate_size<'t>(
        &'t self,
        range: KeyRange<'_>,
        table_bytes: fn(&TableFile) -> u64,
        part_size: fn(TableCursor<&'t Table>) -> Result<RangeSize>,
    ) -> Result<RangeSize> {
        let mut size = RangeSize::default();
        if range.is_empty() {
            return Ok(size);
        }

        for memtable in self.memtables() {
            size.add(memtable.approximate_size(range));
        }
        for (_, file) in self.version.tables() {
            let properties = file.properties();
            if range.contains(&properties.smallest) && range.contains(&properties.largest.key) {
                size.add(RangeSize { entries: properties.entries, bytes: table_bytes(file) });
            } else if Span::of(file).overlaps(range.into()) {
                size.add(part_size(Table::cursor(&**file.table()?, Access::Point, range))?);
            }
        }
        Ok(size)
    }

    pub(super) fn memtable_bytes(&self) -> usize {
        self.memtables().map(|memtable| memtable.memory_bytes()).sum()
    }
}
