//! Rejects writes before the disk is completely full, because flushes, compactions and the log need
//! some free space in order to reclaim more.
//!
//! To avoid a system call per write, each free-space query grants a **credit**: a fraction of the
//! space above the reserve, which writes consume. Close to the reserve the credit is too small, and
//! every write queries the file system.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::storage::limits::reserve_for;
use crate::storage::{Error, Result, WriteBatch};
use crate::util::fs::{FileSystem, Operation};

/// Disk bytes used per batch byte (log plus table) until the log is truncated.
const DISK_BYTES_PER_BYTE: u64 = 2;

/// The credit is the free space divided by this number, because other processes use the disk too.
const CREDIT_PARTS: u64 = 8;

/// Maximum credit.
const CREDIT_BYTES_MAX: u64 = 64 << 20;

/// Minimum credit charged per write, so that one query covers at most about a thousand writes.
const COST_BYTES_MIN: u64 = 64 << 10;

/// Checks that writes leave a reserve of free disk space.
#[derive(Debug)]
pub(super) struct DiskSpaceGuard {
    reserve_bytes: u64,
    credit_bytes: AtomicU64,
}

impl DiskSpaceGuard {
    /// Keeps `reserve_bytes` free.
    pub(super) const fn new(reserve_bytes: u64) -> Self {
        Self { reserve_bytes, credit_bytes: AtomicU64::new(0) }
    }

    /// Returns [`Error::DiskFull`] if there is not enough free space for `batch`. A delete-only
    /// batch may use part of the reserve.
    #[inline]
    pub(super) fn check(
        &self,
        fs: &dyn FileSystem,
        directory: &Path,
        batch: &WriteBatch,
    ) -> Result<()> {
        let cost = (batch.size_bytes() as u64 * DISK_BYTES_PER_BYTE).max(COST_BYTES_MIN);
        let spend = |credit: u64| credit.checked_sub(cost);
        let credit = &self.credit_bytes;
        if credit.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok() {
            return Ok(());
        }
        self.query_free_space(fs, directory, cost, reserve_for(batch, self.reserve_bytes))
    }

    /// Like [`Self::check`], but for new data other than a batch, such as a new engine.
    pub(super) fn check_any(&self, fs: &dyn FileSystem, directory: &Path) -> Result<()> {
        self.query_free_space(fs, directory, 0, self.reserve_bytes)
    }

    #[cold]
    fn query_free_space(
        &self,
        fs: &dyn FileSystem,
        directory: &Path,
        cost: u64,
        reserve: u64,
    ) -> Result<()> {
        let failed = |error| Error::io(Operation::Space, directory, error);
        let available = fs.space(directory).map_err(failed)?.available;
        let room = available.saturating_sub(self.reserve_bytes.saturating_add(cost));
        let credit = (room / CREDIT_PARTS).min(CREDIT_BYTES_MAX);
        self.credit_bytes.store(credit, Ordering::Relaxed);
        if available >= reserve.saturating_add(cost) {
            return Ok(());
        }
        Err(Error::DiskFull { path: directory.to_owned() })
    }
}
