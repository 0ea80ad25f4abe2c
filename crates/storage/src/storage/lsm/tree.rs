//! The memtables and tables that a read of an engine may have to ask, at one moment.
//!
//! A [`Tree`] never changes, except for its active memtable. The engine has one current tree. A
//! reader loads that tree first, and only then the moment to read at, from its active memtable. In
//! the other order, a flush or a compaction could remove entries that the moment needs.
//!
//! A view keeps its tree, and with it memtables and tables. So flushes and compactions need not
//! know of views.

use std::sync::Arc;

use super::deleted_ranges::DeletedRanges;
use super::memtable::{Memtable, ReadPoint};
use super::version::Version;
use crate::storage::Seqno;
use crate::wal::Position;

/// A memtable that takes no more writes and waits for its flush.
#[derive(Debug)]
pub(super) struct SealedMemtable {
    pub(super) memtable: Arc<Memtable>,
    /// Everything in the memtable lies before this position of the log.
    pub(super) log_end: Position,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Tree {
    pub(super) active: Arc<Memtable>,
    /// From the newest to the oldest.
    pub(super) sealed: Vec<Arc<SealedMemtable>>,
    pub(super) version: Arc<Version>,
    /// Shared by all trees of an engine.
    pub(super) deleted_ranges: Arc<DeletedRanges>,
}

impl Tree {
    /// Returns the first tree of an engine that is opened.
    pub(super) fn new(active: Arc<Memtable>, version: Arc<Version>) -> Self {
        Self { active, sealed: Vec::new(), version, deleted_ranges: Arc::default() }
    }

    /// The memtables, from the newest to the oldest.
    #[inline]
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(self.sealed.iter().map(|sealed| &sealed.memtable))
    }

    /// Returns the moment at which reads happen.
    #[inline]
    pub(super) fn moment(&self) -> ReadPoint {
        self.active.moment()
    }

    /// Returns the tree after its active memtable was sealed.
    pub(super) fn with_active(&self, active: Arc<Memtable>, log_end: Position) -> Self {
        let sealed = Arc::new(SealedMemtable { memtable: Arc::clone(&self.active), log_end });
        let sealed = std::iter::once(sealed).chain(self.sealed.iter().cloned()).collect();
        let (version, deleted_ranges) =
            (Arc::clone(&self.version), Arc::clone(&self.deleted_ranges));
        Self { active, sealed, version, deleted_ranges }
    }

    /// Returns the tree over another version, without the memtables that this version holds
    /// completely.
    pub(super) fn with_version(&self, version: Arc<Version>) -> Self {
        let flushed = version.flushed().seqno;
        let waits = |sealed: &&Arc<SealedMemtable>| sealed.memtable.moment().seqno > flushed;
        let sealed = self.sealed.iter().filter(waits).cloned().collect();
        let (active, deleted_ranges) = (Arc::clone(&self.active), Arc::clone(&self.deleted_ranges));
        Self { active, sealed, version, deleted_ranges }
    }

    /// Returns the newest write in the tree.
    pub(super) fn seqno(&self) -> Seqno {
        self.moment().seqno
    }

    pub(super) fn memtable_bytes(&self) -> usize {
        self.memtables().map(|memtable| memtable.memory_bytes()).sum()
    }
}
