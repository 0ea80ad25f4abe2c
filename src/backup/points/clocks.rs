//! Computes the remaining TTLs at a restore point, for rows that were stored in any earlier layout.
//!
//! An expiry time refers to the clock of one shard, and a resharding converts it without logging a
//! change. A restore repeats that conversion: the time that a key had left when its source closed
//! runs from when the last source closed, on its target's clock. That can extend a TTL slightly.
//! An expired key still cannot reappear, because its expiry is a logged change.

use kvstore_core::cluster::{ShardGroups, SwitchRecord};
use kvstore_core::types::ShardId;
use kvstore_db::injected_bugs::{self, Bug};
use serde::{Deserialize, Serialize};

use super::format::PointShard;

/// A switch between a restore point and its predecessor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PointSwitch {
    pub(super) sources: ShardGroups,
    pub(super) targets: ShardGroups,
    /// The clock of each source when it closed.
    closed_ms: Vec<u64>,
    /// The time to which each target aligned its clock before it opened.
    opened_ms: Vec<u64>,
}

/// The clocks of all layouts between an anchor and a restore point.
#[derive(Debug)]
pub(super) struct PointClocks {
    /// Oldest first.
    switches: Vec<PointSwitch>,
    /// The shards of the point, ordered by id.
    shards: Vec<PointShard>,
}

impl From<&SwitchRecord> for PointSwitch {
    fn from(record: &SwitchRecord) -> Self {
        Self {
            sources: record.sources,
            targets: record.targets,
            closed_ms: record.end_clocks_ms.clone(),
            opened_ms: record.start_clocks_ms.clone(),
        }
    }
}

impl PointSwitch {
    fn is_valid(&self) -> bool {
        let has_clocks = |groups: ShardGroups, clocks: &[u64]| {
            !clocks.is_empty()
                && clocks.len() == groups.layout.shards as usize
                && groups.first.checked_add(groups.layout.shards).is_some()
        };
        has_clocks(self.sources, &self.closed_ms) && has_clocks(self.targets, &self.opened_ms)
    }
}

impl PointClocks {
    /// Returns `None` unless the `switches` are valid, follow each other, and lead to `shards`.
    pub(super) fn new(switches: &[PointSwitch], shards: &[PointShard]) -> Option<Self> {
        let is_valid = switches.iter().all(PointSwitch::is_valid)
            && switches.windows(2).all(|pair| pair[0].targets.ids().eq(pair[1].sources.ids()))
            && switches.last().is_none_or(|last| last.targets.ids().eq(PointShard::ids(shards)));
        is_valid.then(|| Self { switches: switches.to_vec(), shards: shards.to_vec() })
    }

    /// True if `ids` are the shards of one of the layouts.
    pub(super) fn has_layout(&self, ids: &[ShardId]) -> bool {
        PointShard::ids(&self.shards).eq(ids.iter().copied())
            || self.switches.iter().any(|switch| switch.sources.ids().eq(ids.iter().copied()))
    }

    /// Returns the time that `key` has left at the point, if it expires at `expires_ms` on the clock
    /// of `shard`. Returns `None` if no layout has that shard.
    pub(super) fn lives_ms(&self, shard: u32, key: &str, mut expires_ms: u64) -> Option<u64> {
        let mut shard = ShardId(shard);
        for switch in &self.switches {
            let Some(source) = switch.sources.position(shard) else { continue };
            let left_ms = expires_ms.saturating_sub(switch.closed_ms[source as usize]);
            if left_ms == 0 {
                return Some(0);
            }

            let target = switch.targets.layout.slice_of(key.as_bytes());
            shard = switch.targets.id(target);
            if !injected_bugs::is(Bug::UnconvertedExpiry) {
                expires_ms = switch.opened_ms[target as usize].saturating_add(left_ms);
            }
        }

        let position = self.shards.binary_search_by_key(&shard.0, |it| it.shard).ok()?;
        Some(expires_ms.saturating_sub(self.shards[position].summary.now_ms))
    }
}
