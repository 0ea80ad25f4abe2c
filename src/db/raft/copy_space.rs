//! Admission control for the rows that a resharding copies.
//!
//! The copy leaves a **margin** above the reserve to the clients. Leaders and followers reject its
//! rows within the margin, which pauses the copy until the node has freed space, or has cancelled the
//! resharding (`node/controller/resharding/disk_guard.rs`).

use std::time::Duration;

use kvstore_core::cluster::ShardGroups;
use kvstore_core::command::{Change, Command, Reshard, Split};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::Instant;

use super::disk_space::{AMPLE_BYTES, DiskSpace};
use super::types::GroupId;

/// With a small reserve, the margin is still one part in this many of the volume, which the memtables
/// can fill by default, up to [`VOLUME_MARGIN_BYTES_MAX`].
const VOLUME_MARGIN_DIVISOR: u64 = 16;
const VOLUME_MARGIN_BYTES_MAX: u64 = 256 << 20;

/// How long a rejection counts as a shortage. Copiers and leaders retry sooner.
const REJECTION_TTL: Duration = Duration::from_secs(2);

/// How long after a shortage the node keeps its Raft log short.
const RECLAIM_PERIOD: Duration = Duration::from_secs(30);

/// Whether a disk has space for a resharding's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopySpace {
    Sufficient,
    /// Less than the margin is free, or the next rows do not fit.
    Short,
    /// Less than half of the margin is free.
    Critical,
}

/// The state of the admission control on one disk.
#[derive(Default)]
pub(super) struct CopyAdmission {
    targets: Option<ShardGroups>,
    margin_bytes: u64,
    /// When rows were rejected, unless later rows were admitted.
    rejected_at: Option<Instant>,
    /// When the space was last found to be insufficient.
    short_at: Option<Instant>,
}

impl DiskSpace {
    /// Queries the size of the margin. It includes the space in which the pressure is
    /// [`Low`](super::DiskPressure::Low), because that pressure shortens the change logs.
    pub(crate) fn copy_margin(&self) -> u64 {
        let of_volume = (self.volume_bytes() / VOLUME_MARGIN_DIVISOR).min(VOLUME_MARGIN_BYTES_MAX);
        self.free_min.min(AMPLE_BYTES).max(of_volume)
    }

    /// Applies the margin to `targets` until [`Self::end_copy`], and queries the free space.
    pub(crate) fn guard_copy(&self, targets: ShardGroups) -> CopySpace {
        let margin = self.copy_margin();
        let spare = self.free_bytes().saturating_sub(self.free_min);

        let mut copy = self.copy.lock();
        copy.targets = Some(targets);
        copy.margin_bytes = margin;
        if spare >= margin && copy.rejected_at.is_none_or(|at| at.elapsed() >= REJECTION_TTL) {
            return CopySpace::Sufficient;
        }

        copy.short_at = Some(Instant::now());
        if spare < margin / 2 { CopySpace::Critical } else { CopySpace::Short }
    }

    pub(crate) fn end_copy(&self) {
        let mut copy = self.copy.lock();
        copy.targets = None;
        copy.rejected_at = None;
    }

    /// True if the disk holds a copy that the node erases when space is short.
    pub(super) fn holds_copy(&self) -> bool {
        self.copy.lock().targets.is_some()
    }

    /// True if a copy has recently lacked space. Its entries stay in the shared Raft log even after the
    /// targets are erased, until the other groups have purged their older entries.
    pub(crate) fn copy_lacked_space(&self) -> bool {
        self.copy.lock().short_at.is_some_and(|at| at.elapsed() < RECLAIM_PERIOD)
    }

    pub(super) fn is_copy_target(&self, group: GroupId) -> bool {
        let targets = self.copy.lock().targets;
        targets.is_some_and(|it| (it.first..it.first + it.layout.shards).contains(&group.0))
    }

    /// Returns true if a target may store rows that take at most `bytes`. That bound is far above their
    /// usual size, so it may reach into the first half of the margin.
    pub(super) fn admit_copy(&self, bytes: u64) -> bool {
        let margin = self.copy.lock().margin_bytes;
        let is_admitted = self.take_space(0, self.free_min.saturating_add(margin))
            && self.take_space(bytes, self.free_min.saturating_add(margin / 2));

        self.copy.lock().rejected_at = (!is_admitted).then(Instant::now);
        is_admitted
    }

    /// As [`Self::admit_copy`], but returns DISK_FULL.
    pub(super) fn check_copy(&self, bytes: u64) -> Result<()> {
        if self.admit_copy(bytes) {
            return Ok(());
        }
        let message = "the leader of a new shard leaves its remaining disk space to the clients";
        Err(Error::new(Reason::DiskFull, message))
    }
}

pub(super) const fn carries_rows(command: &Command) -> bool {
    matches!(
        command.change,
        Change::Split(Split::Rows { .. }) | Change::Reshard(Reshard::Rows { .. })
    )
}
