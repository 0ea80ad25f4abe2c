//! Keeps backups and node copies from taking the disk reserve, which would make puts fail.
//!
//! Device numbers do not show whether a directory shares its space with the data directory, for
//! example on btrfs or ZFS. Two directories count as sharing their space if they report about the same
//! amount of it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_storage::util::fs::FileSystem;

use super::disk_space::AMPLE_BYTES;

/// Writes between two queries of one volume change its free space by less than this part of the reserve.
const TOLERANCE_DIVISOR: u64 = 8;

/// Admits files that a node writes outside its engines and its log.
#[derive(Debug, Clone)]
pub struct ReserveGuard {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) data: PathBuf,
    pub(super) free_min: u64,
}

impl ReserveGuard {
    /// Returns the free space that a bulk copy leaves. The margin above the reserve is for the puts
    /// that arrive during the copy.
    pub fn bulk_floor(&self) -> u64 {
        self.free_min.saturating_add(self.free_min.min(AMPLE_BYTES))
    }

    /// True if a bulk copy may write another `bytes` to the existing `directory`.
    pub fn admits_bulk(&self, directory: &Path, bytes: u64) -> bool {
        self.leaves(directory, bytes, self.bulk_floor())
    }

    /// True if a small file of `bytes` may be written. It may use the margin, so that restore points
    /// continue for as long as puts do.
    pub fn admits_small(&self, directory: &Path, bytes: u64) -> bool {
        self.leaves(directory, bytes, self.free_min)
    }

    /// Unknown free space counts as unlimited, because the write itself then reports any error.
    fn leaves(&self, directory: &Path, bytes: u64, floor: u64) -> bool {
        let (Ok(data), Ok(target)) = (self.fs.space(&self.data), self.fs.space(directory)) else {
            return true;
        };

        let is_shared =
            data.available.abs_diff(target.available) <= self.free_min / TOLERANCE_DIVISOR;
        !is_shared || data.available >= floor.saturating_add(bytes)
    }
}
