//! Keeps an engine without a WAL writable while its memtables do not fit on the disk.
//!
//! Such an engine applies a Raft log. Rejecting a committed batch would also block the deletes that
//! follow it, so the batch goes into the memtable whatever the free space. If a flush does not fit:
//!
//! * It is not attempted, because it would take the last free space from the Raft log.
//! * Writes do not stall, and the active memtable grows instead of being sealed.
//! * Once later writes have deleted or replaced enough entries, all memtables are flushed in one
//!   manifest edit, without those entries.

use super::engine::Engine;
use super::flush::visit_live;
use super::memtable::Memtable;
use super::tree::SealedMemtable;
use crate::engine::{BATCH_BYTES_MAX, Error, KeyRange, Result, WriteBatch};

/// While flushes lack space, the memtables of all engines may exceed their limit by this much.
const OVERFLOW_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

/// Maximum number of sealed memtables while flushes lack space, because reads search all of them.
const SEALED_MAX: usize = 32;

/// The estimated size of an entry's header, seqno and filter bits in a table.
const ENTRY_OVERHEAD_BYTES: usize = 16;

impl Engine {
    /// Returns [`Error::DiskFull`] if `batch` must be rejected for lack of disk space.
    pub(super) fn check_write_space(&self, batch: &WriteBatch) -> Result<()> {
        let shared = &self.shared;
        if self.flush_lacks_space() {
            self.want_flush();
            let bytes_max = shared.options.memtables_bytes_max.saturating_add(OVERFLOW_BYTES_MAX);
            if shared.memtable_bytes() > bytes_max {
                return Err(self.disk_full());
            }
        }

        if batch.is_committed() && shared.log().is_none() {
            return Ok(());
        }
        shared.disk_space.check(&*shared.fs, &shared.directory, batch)
    }

    /// Fails if sealing the active memtable would only add to the memtables that cannot be flushed.
    pub(super) fn check_seal_space(&self) -> Result<()> {
        if !self.flush_lacks_space() {
            return Ok(());
        }

        let tree = self.tree_owned();
        let memtables: Vec<_> = tree.memtables().map(|memtable| &**memtable).collect();
        if tree.sealed.len() < SEALED_MAX && self.fits_on_disk(&memtables) {
            return Ok(());
        }
        self.check_alive()?;
        self.flush_sealed()
    }

    /// Returns the memtables to flush next: the oldest of `due` if it fits, or else all of them.
    /// Both lists are ordered newest first.
    pub(super) fn select_for_flush<'a>(
        &self,
        due: &'a [&'a SealedMemtable],
    ) -> Result<&'a [&'a SealedMemtable]> {
        let memtables: Vec<_> = due.iter().map(|sealed| &*sealed.memtable).collect();
        let oldest = due.len() - 1;

        if self.shared.log().is_some() || self.fits_on_disk(&memtables[oldest..]) {
            Ok(&due[oldest..])
        } else if oldest > 0 && self.fits_on_disk(&memtables) {
            Ok(due)
        } else {
            Err(self.disk_full())
        }
    }

    /// True if the disk has space for the live entries of `memtables`, which are newest first.
    pub(super) fn fits_on_disk(&self, memtables: &[&Memtable]) -> bool {
        let shared = &self.shared;
        let Ok(space) = shared.fs.space(&shared.directory) else { return true };
        // A small flush may use the reserve, because tombstones free nothing until they are flushed.
        let budget = space.available - shared.options.disk_reserve_bytes.min(space.available / 2);
        let mut budget = usize::try_from(budget).unwrap_or(usize::MAX);
        if memtables.iter().map(|memtable| memtable.memory_bytes()).sum::<usize>() <= budget {
            return true;
        }

        let mut previous = Vec::new();
        memtables.iter().enumerate().all(|(position, memtable)| {
            let counted = visit_live(memtable, &memtables[..position], KeyRange::ALL, |entry| {
                let prefix = entry.key.iter().zip(&previous).take_while(|(a, b)| a == b).count();
                entry.key.clone_into(&mut previous);
                let bytes = entry.key.len() - prefix + entry.value.len() + ENTRY_OVERHEAD_BYTES;
                budget.checked_sub(bytes).map(|left| budget = left).ok_or(())
            });
            counted.is_ok()
        })
    }

    pub(super) fn disk_full(&self) -> Error {
        Error::DiskFull { path: self.shared.directory.clone() }
    }
}
