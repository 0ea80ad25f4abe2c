//! Measures the work of a query, for its budgets, its planner and its report.
//!
//! The unit of **cost** is one step over an index entry. Costs are counts and not times, so the same
//! stored data always gives the same plan.

use std::cell::Cell;

/// The cost of reading and testing a small document.
pub(crate) const DOCUMENT_COST: u64 = 4;

/// The cost of starting a scan, which searches every level of the engine.
pub(crate) const SEEK_COST: u64 = 16;

/// A document costs [`DOCUMENT_COST`] once more for each this many bytes.
const DOCUMENT_BYTES: usize = 2 << 10;

/// The work that all scans and lookups of one page have done.
#[derive(Default)]
pub(crate) struct Meter {
    cost: Cell<u64>,
    documents: Cell<u64>,
    document_bytes: Cell<u64>,
    entries: Cell<u64>,
    skipped: Cell<u64>,
}

impl Meter {
    pub(crate) const fn cost(&self) -> u64 {
        self.cost.get()
    }

    pub(crate) const fn documents(&self) -> u64 {
        self.documents.get()
    }

    pub(crate) const fn document_bytes(&self) -> u64 {
        self.document_bytes.get()
    }

    pub(crate) const fn entries(&self) -> u64 {
        self.entries.get()
    }

    /// Returns the number of deleted, expired and overwritten rows.
    pub(crate) const fn skipped(&self) -> u64 {
        self.skipped.get()
    }

    /// Counts a document whose key and value have `bytes`.
    pub(crate) fn count_document(&self, bytes: usize) {
        self.documents.update(|count| count + 1);
        self.document_bytes.update(|total| total + bytes as u64);
        self.charge(DOCUMENT_COST * (1 + bytes / DOCUMENT_BYTES) as u64);
    }

    #[inline]
    pub(super) fn count_entry(&self) {
        self.entries.update(|count| count + 1);
        self.charge(1);
    }

    #[inline]
    pub(super) fn count_skipped(&self, rows: u64) {
        self.skipped.update(|count| count + rows);
        self.charge(rows);
    }

    #[inline]
    pub(super) fn charge(&self, cost: u64) {
        self.cost.update(|total| total + cost);
    }
}
