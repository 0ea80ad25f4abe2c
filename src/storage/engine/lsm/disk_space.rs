//! Rejects writes before the disk is completely full, because flushes, compactions and the log need
//! some free space in order to reclaim more.
//!
//! To avoid a system call per write, each free-space query grants a **credit**: the number of bytes
//! that may be written before the next query. The credit is a fraction of the free space that
//! exceeds the configured reserve. On a nearly full disk, the credit is too small for any write, so
//! every write queries the file system.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::limits::reserve_for;
use crate::engine::{Error, Result, WriteBatch};
use crate::util::fs::{FileSystem, Operation};

/// Each written byte uses this many bytes on disk, because it is stored both in the log and in a
/// table until the log is truncated.
const DISK_BYTES_PER_BYTE: u64 = 2;

/// After each free-space query, writes may use 1/`CREDIT_PARTS` of the free space above the reserve
/// before the next query. They get only a fraction because other processes use the disk too.
const CREDIT_PARTS: u64 = 8;

/// Maximum number of disk bytes that writes may use between two free-space queries.
const CREDIT_BYTES_MAX: u64 = 64 << 20;

/// Every write counts as at least this many bytes, so that free space is queried again after at
/// most about a thousand writes.
const COST_BYTES_MIN: u64 = 64 << 10;

/// Checks that writes leave a reserve of free disk space.
#[derive(Debug)]
pub(super) struct DiskSpaceGuard {
    reserve_bytes: u64,
    credit_bytes: AtomicU64,
    /// The disk space that the running merges of all engines may need.
    merge_space: AtomicU64,
}

impl DiskSpaceGuard {
    /// Creates a guard that keeps `reserve_bytes` of disk space free.
    pub(super) const fn new(reserve_bytes: u64) -> Self {
        Self { reserve_bytes, credit_bytes: AtomicU64::new(0), merge_space: AtomicU64::new(0) }
    }

    /// Returns the disk space that another merge may use. Merges leave twice the reserve free, or
    /// else half of the free space, because a merge that fills the disk would make the log fail.
    pub(super) fn merge_budget(&self, fs: &dyn FileSystem, directory: &Path) -> u64 {
        let available = fs.space(directory).map_or(u64::MAX, |space| space.available);
        let kept = self.reserve_bytes.saturating_mul(2).min(available / 2);
        (available - kept).saturating_sub(self.merge_space.load(Ordering::Acquire))
    }

    /// Deducts `bytes` from the merge budget until [`Self::end_merge`] is called.
    pub(super) fn begin_merge(&self, bytes: u64) {
        self.merge_space.fetch_add(bytes, Ordering::AcqRel);
    }

    pub(super) fn end_merge(&self, bytes: u64) {
        self.merge_space.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// True if any engine is running a merge.
    pub(super) fn is_merging(&self) -> bool {
        self.merge_space.load(Ordering::Acquire) > 0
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
        if credit.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok() {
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
