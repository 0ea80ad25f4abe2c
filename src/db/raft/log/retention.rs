//! Translates a size limit for the shared WAL into the entries that each group must purge.
//!
//! Space is freed in whole segments, oldest first. A limit therefore becomes a **cutoff**: the
//! number of the oldest segment to keep.

use super::LogStore;
use crate::raft::types::GroupId;

impl LogStore {
    /// Returns the number of the segment that receives new records.
    pub(crate) fn active_segment(&self) -> u32 {
        self.shared.wal.end().segment()
    }

    /// Returns the size of the WAL's files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.wal.status().disk_bytes
    }

    /// Returns the size of a full segment.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.shared.options.segment_bytes.into()
    }

    /// Returns the cutoff that shrinks the WAL to about `bytes_max`, or 0 if the WAL is small
    /// enough. The active segment is always kept.
    pub(crate) fn cutoff(&self, bytes_max: u64) -> u32 {
        let wal = self.shared.wal.status();
        if wal.disk_bytes <= bytes_max {
            return 0;
        }

        let kept = (wal.segments as u64).saturating_mul(bytes_max) / wal.disk_bytes;
        let older = u32::try_from(kept.saturating_sub(1)).unwrap_or(u32::MAX);
        wal.end.segment().saturating_sub(older)
    }

    /// Returns the index of the last entry of `group` in a segment before `cutoff`.
    pub(crate) fn last_before(&self, group: GroupId, cutoff: u32) -> Option<u64> {
        self.shared.groups.read().get(&group)?.lock().index.last_before(cutoff)
    }

    /// Returns the number of the segment with the oldest entry of `group`.
    pub(crate) fn oldest_segment(&self, group: GroupId) -> Option<u32> {
        Some(self.shared.groups.read().get(&group)?.lock().index.oldest()?.segment())
    }

    /// Rewrites the state record of each group that has no entries before `cutoff`. Such a group
    /// has nothing to purge, but an old vote may still pin a segment. Returns false on failure.
    pub(crate) fn release_before(&self, cutoff: u32) -> bool {
        self.shared
            .renew(|state| state.state_at.is_some() && state.index.last_before(cutoff).is_none())
    }
}
