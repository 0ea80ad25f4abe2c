//! Finds the newest data of a cluster by its version counters, because clocks may be wrong.
//!
//! After a clock was set back, the newest point does not have the highest time. Reading every manifest
//! would take minutes, so the writer names its last point in the file `head`, and only a few
//! candidates are compared.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use kvstore_core::error::{Error, Result};
use kvstore_core::types::ShardId;

use super::format::{PointManifest, PointName, PointShard};
use super::index::{CLOCK_TOLERANCE_MS, PointIndex, last_until};
use crate::{BackupManifest, BackupTarget};

/// A summary of the shards' version counters, which never decreases within one cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataVersion {
    /// Compared first, because it also orders the states before and after a split.
    highest: u64,
    /// Compared before the sum, which falls when shards are merged.
    generation: u32,
    sum: u128,
}

/// The restorable point with the newest data.
#[derive(Debug)]
pub struct LatestPoint(PointManifest);

impl DataVersion {
    pub fn of_backup(backup: &BackupManifest) -> Self {
        Self::new(backup.shards.iter().map(|shard| (shard.shard, shard.last_version)))
    }

    pub(super) fn of_point(point: &PointManifest) -> Self {
        Self::of_shards(&point.shards)
    }

    pub(super) fn of_shards(shards: &[PointShard]) -> Self {
        Self::new(shards.iter().map(|shard| (shard.shard, shard.summary.last_version)))
    }

    /// True if this data has a version or a layout that `other` has not reached.
    pub(super) const fn exceeds(self, other: Self) -> bool {
        self.highest > other.highest || self.generation > other.generation
    }

    fn new(counters: impl Iterator<Item = (u32, u64)>) -> Self {
        counters.fold(Self::default(), |version, (shard, counter)| Self {
            highest: version.highest.max(counter),
            generation: ShardId(shard).generation(),
            sum: version.sum + u128::from(counter),
        })
    }
}

impl LatestPoint {
    pub const fn name(&self) -> PointName {
        self.0.name
    }

    /// True if the point is newer than `backup`, which must belong to the same cluster.
    pub fn follows(&self, backup: &BackupManifest) -> bool {
        match DataVersion::of_point(&self.0).cmp(&DataVersion::of_backup(backup)) {
            // Some changes, such as a new TTL, assign no version. A point always follows its base.
            Ordering::Equal => {
                let anchor = self.0.base.as_ref().map(|base| base.anchor);
                anchor == backup.anchor || self.0.name.time_ms > backup.made_ms
            }
            order => order.is_gt(),
        }
    }
}

impl PointIndex {
    /// Returns the restorable point with the newest data, if any point is restorable.
    pub async fn latest(&self, target: &BackupTarget, now_ms: u64) -> Result<Option<LatestPoint>> {
        let Some(last) = self.restorable.last() else { return Ok(None) };
        let head = PointName::published_head(target, self.cluster).await.map_err(|error| {
            let advice = "select a point by its time with --at instead";
            Error::new(error.reason(), format!("{}; {advice}", error.message()))
        })?;

        let mut names = BTreeSet::from([*last]);
        names.extend(head.filter(|head| self.restorable.binary_search(head).is_ok()));
        // Release 0.4.0 publishes no head, and may have left points from a clock that was ahead.
        names.extend(last_until(&self.restorable, now_ms + CLOCK_TOLERANCE_MS));

        let mut candidates = Vec::new();
        for name in names {
            candidates.push(PointManifest::read(target, self.cluster, name).await?);
        }

        let order = |point: &PointManifest| {
            let changes = point.shards.iter().map(|it| u128::from(it.summary.position.next));
            (DataVersion::of_point(point), changes.sum::<u128>(), point.name)
        };
        Ok(candidates.into_iter().max_by_key(order).map(LatestPoint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_data_is_newer_even_without_a_write() {
        let before = DataVersion::new([(0, 7), (1, 9)].into_iter());
        let after = DataVersion::new([(10_000, 9)].into_iter());
        assert!(after > before && after.exceeds(before) && !before.exceeds(after));
    }
}
