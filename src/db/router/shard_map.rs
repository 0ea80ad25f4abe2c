//! The mapping from keys to shards.
//!
//! Each shard of a layout owns one equal slice of the hash space. No two layouts have the same first
//! id, even if they have the same shard count. With key groups, only the group of a key is hashed.

use std::collections::BTreeSet;

use kvstore_core::cluster::{KeyGroups, ShardGroups, placement_hash, slice_of};
use kvstore_core::command::lease_hash;
use kvstore_core::types::{Key, LeaseId, ShardId};
use kvstore_storage::engine::KeyRange;

/// The consecutive range of shards of one layout, one shard per hash slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardMap {
    /// The id of the shard that owns the first slice of the hash space.
    pub(super) first: u32,
    /// The number of equal slices into which the hash space is divided.
    pub(super) count: u32,
    /// The key group rule, or `None` if whole keys are hashed.
    pub(super) key_groups: Option<KeyGroups>,
}

impl From<ShardGroups> for ShardMap {
    fn from(ShardGroups { first, layout }: ShardGroups) -> Self {
        Self { first, count: layout.shards, key_groups: layout.key_groups }
    }
}

impl ShardMap {
    /// Returns a map that hashes whole keys.
    pub const fn ungrouped(first: u32, count: u32) -> Self {
        Self { first, count, key_groups: None }
    }

    /// Returns the index of the hash slice that contains `key`.
    pub fn position(self, key: &[u8]) -> usize {
        self.slice_of(key) as usize
    }

    /// Returns the shard that has `key`.
    pub(super) fn shard_of(self, key: &[u8]) -> ShardId {
        ShardId(self.first + self.slice_of(key))
    }

    /// Returns the shard that stores a lease.
    pub fn home_of(self, id: LeaseId) -> ShardId {
        ShardId(self.first + slice_of(lease_hash(id), self.count))
    }

    /// True if one shard has all of `keys`.
    pub(super) fn is_one_shard<'k>(self, keys: impl IntoIterator<Item = &'k Key>) -> bool {
        let mut slices = keys.into_iter().map(|key| self.slice_of(key.as_bytes()));
        let first = slices.next();
        slices.all(|other| Some(other) == first)
    }

    /// Returns the shard that has all keys of `range`, if the range lies within one key group.
    pub(super) fn shard_of_group(self, range: KeyRange<'_>) -> Option<ShardId> {
        let group = self.key_groups?.group_of_range(range.start, range.end?)?;
        Some(self.shard_of(group))
    }

    /// As [`Self::shard_of_group`], but also returns the shard of a map that has only one.
    pub(super) fn only_shard_in(self, range: KeyRange<'_>) -> Option<ShardId> {
        if self.count == 1 { Some(ShardId(self.first)) } else { self.shard_of_group(range) }
    }

    /// Returns the shards that can have keys in any of `ranges`. Without key groups that is always
    /// every shard, because the watch tokens of earlier releases have a position for each.
    pub(super) fn shards_in<'k>(
        self,
        ranges: impl IntoIterator<Item = KeyRange<'k>>,
    ) -> BTreeSet<ShardId> {
        let only_shard = |range: KeyRange<'_>| {
            let is_one_key = range.end?.strip_suffix(&[0]) == Some(range.start);
            if is_one_key && self.key_groups.is_some() {
                Some(self.shard_of(range.start))
            } else {
                self.shard_of_group(range)
            }
        };
        let shards: Option<_> = ranges.into_iter().map(only_shard).collect();
        shards.unwrap_or_else(|| self.shards().collect())
    }

    /// Returns the shard at position 0.
    pub(super) const fn first_shard(self) -> ShardId {
        ShardId(self.first)
    }

    /// True if `shard` belongs to this layout.
    pub(super) fn contains(self, shard: ShardId) -> bool {
        (self.first..self.first + self.count).contains(&shard.0)
    }

    /// Returns all shards in order.
    pub(super) fn shards(self) -> impl Iterator<Item = ShardId> {
        (self.first..self.first + self.count).map(ShardId)
    }

    fn slice_of(self, key: &[u8]) -> u32 {
        // A single shard does not need to hash the key.
        if self.count == 1 { 0 } else { slice_of(placement_hash(key, self.key_groups), self.count) }
    }
}
