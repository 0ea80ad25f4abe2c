//! The mapping from keys to shards.
//!
//! Normally each shard owns one equal slice of the hash space. A small cluster starts with a single
//! unsplit shard that owns all keys, whose id follows the ids of the regular shards. The mapping
//! changes once, when that shard is split.

use crate::cluster::{key_hash, slice_of};
use crate::types::{Key, ShardId};

/// The consecutive range of shards that currently own the keys, one shard per hash slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShardMap {
    /// The id of the shard that owns the first slice of the hash space.
    pub(super) first: u32,
    /// The number of equal slices into which the hash space is divided.
    pub(super) count: u32,
}

impl ShardMap {
    /// Returns the index of the hash slice that contains `key`.
    pub(super) fn position(self, key: &[u8]) -> usize {
        self.slice_of(key) as usize
    }

    /// Returns the shard that has `key`.
    pub(super) fn shard_of(self, key: &[u8]) -> ShardId {
        ShardId(self.first + self.slice_of(key))
    }

    /// True if one shard has all of `keys`.
    pub(super) fn is_one_shard<'k>(self, keys: impl IntoIterator<Item = &'k Key>) -> bool {
        let mut slices = keys.into_iter().map(|key| self.slice_of(key.as_bytes()));
        let first = slices.next();
        slices.all(|other| Some(other) == first)
    }

    /// True for the single shard of a cluster that has not been split yet.
    pub(super) const fn may_split(self) -> bool {
        self.first > 0
    }

    /// Returns all shards in order.
    pub(super) fn shards(self) -> impl Iterator<Item = ShardId> {
        (self.first..self.first + self.count).map(ShardId)
    }

    fn slice_of(self, key: &[u8]) -> u32 {
        // An unsplit cluster does not need to hash the key.
        if self.count == 1 { 0 } else { slice_of(key_hash(key), self.count) }
    }
}
