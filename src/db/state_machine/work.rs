//! The work budget, which bounds the time and memory that small commands on large documents take in
//! one log entry.
//!
//! Parsing a document costs much more than reading it, so each has its own limit. An operation may
//! start while any budget is left, so that a single operation works on a document of any size. An
//! operation that fails is charged too. Changing a limit or a charge needs a new cluster version.

use std::cell::Cell;

use super::EntryLimit;
use super::memory::MemoryMeter;

/// The bytes of documents that one log entry may process for updates, field conditions and lease
/// conditions, or examine in the ranges of etcd mode.
pub(super) const ENTRY_WORK_BYTES_MAX: usize = 32 << 20;

/// The bytes of documents that the transactions of one log entry may read for any purpose. This is
/// enough for a Prepare step that rewrites as many values as an entry may write.
pub(super) const ENTRY_READ_BYTES_MAX: usize = 512 << 20;

/// The bytes of records that the transactions of etcd mode may return from one log entry, whose
/// outcomes must fit into a message between nodes.
pub(super) const ENTRY_RETURNED_BYTES_MAX: usize = 24 << 20;

#[cfg(any(test, feature = "simulation"))]
thread_local! {
    /// The sum of all charges on this thread.
    pub(crate) static CHARGED: Cell<usize> = const { Cell::new(0) };
}

#[derive(Default)]
pub(super) struct WorkBudget {
    processed: Cell<usize>,
    read: Cell<usize>,
    returned: Cell<usize>,
    /// True if the reads of the current command are charged.
    pub(super) meters_reads: bool,
    exceeded_limit: Cell<Option<EntryLimit>>,
    /// Unlike the other charges, memory never affects a result.
    pub(super) memory: MemoryMeter,
}

impl WorkBudget {
    /// Returns true if another operation may process a document. Otherwise the caller may return
    /// any result, because `apply_entry` discards the current command.
    pub(super) fn admit(&self) -> bool {
        self.admit_if(self.processed.get() < ENTRY_WORK_BYTES_MAX, EntryLimit::Processing)
    }

    /// As [`Self::admit`], for reading a document.
    pub(super) fn admit_read(&self) -> bool {
        !self.meters_reads
            || self.admit_if(self.read.get() < ENTRY_READ_BYTES_MAX, EntryLimit::Reads)
    }

    fn admit_if(&self, has_budget: bool, limit: EntryLimit) -> bool {
        if !has_budget && !self.is_exceeded() {
            self.exceeded_limit.set(Some(limit));
        }
        !self.is_exceeded()
    }

    /// Records that the current command has stopped for lack of budget.
    pub(super) fn exceed(&self) {
        let can_read = self.read.get() < ENTRY_READ_BYTES_MAX;
        let limit = if can_read { EntryLimit::Processing } else { EntryLimit::Reads };
        self.admit_if(false, limit);
    }

    /// True if nothing has been charged.
    pub(super) fn is_unused(&self) -> bool {
        self.processed.get() == 0 && self.read.get() == 0 && self.returned.get() == 0
    }

    /// True if no further metered command may start.
    pub(super) fn is_spent(&self) -> bool {
        self.processed.get() >= ENTRY_WORK_BYTES_MAX || self.read.get() >= ENTRY_READ_BYTES_MAX
    }

    /// True if an operation was not admitted.
    pub(super) fn is_exceeded(&self) -> bool {
        self.exceeded_limit().is_some()
    }

    /// Returns the first limit that kept an operation from being admitted.
    pub(super) fn exceeded_limit(&self) -> Option<EntryLimit> {
        self.exceeded_limit.get()
    }

    /// Charges for processing `bytes` of a document.
    pub(super) fn charge(&self, bytes: usize) {
        add(&self.processed, bytes);
    }

    /// Charges for returning `bytes` of records. Returns false if the budget is exceeded.
    pub(super) fn admit_returned(&self, bytes: usize) -> bool {
        add(&self.returned, bytes);
        self.admit_if(self.returned.get() <= ENTRY_RETURNED_BYTES_MAX, EntryLimit::Response)
    }

    /// Charges for reading a document of `bytes` bytes.
    pub(super) fn charge_read(&self, bytes: usize) {
        if self.meters_reads {
            add(&self.read, bytes);
        }
    }
}

fn add(counter: &Cell<usize>, bytes: usize) {
    #[cfg(any(test, feature = "simulation"))]
    CHARGED.set(CHARGED.get().saturating_add(bytes));
    counter.set(counter.get().saturating_add(bytes));
}
