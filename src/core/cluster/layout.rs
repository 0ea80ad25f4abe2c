//! The shard layout: the two parameters that map a key to its shard, and the shards' group ids.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{KeyGroups, placement_hash, slice_of};
use crate::types::{GENERATION_STRIDE, ShardId};

/// How a cluster divides its keys among shards. Only a resharding changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLayout {
    /// The number of shards.
    pub shards: u32,
    /// The key group rule, or `None` if whole keys are hashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_groups: Option<KeyGroups>,
}

impl ShardLayout {
    /// Returns the layout that hashes whole keys to `shards` shards.
    pub const fn ungrouped(shards: u32) -> Self {
        Self { shards, key_groups: None }
    }

    /// Returns the number of the shard that owns `key`.
    pub fn slice_of(self, key: &[u8]) -> u32 {
        slice_of(placement_hash(key, self.key_groups), self.shards)
    }

    /// Describes what a split into this layout changes, for the log and the command line.
    pub fn split_effects(self) -> [&'static str; 5] {
        const REVERSIBLE: &str = "`kvstore cluster split --shards N` changes the count again, at the cost of another copy of all data";
        const COST: &str = "all data is on disk twice until the split ends";

        if self.shards == 1 {
            return [
                REVERSIBLE,
                "each replica holds all data, and one node leads all writes",
                "batches, transactions and range reads stay within one shard, which is fastest",
                "every read of several keys sees one point in time",
                COST,
            ];
        }
        [
            REVERSIBLE,
            "data and single-key requests are spread over the nodes that hold the shards",
            if self.key_groups.is_some() {
                "across key groups, batches and transactions need two-phase commit and range reads query every shard, which costs several times as much"
            } else {
                "batches and transactions need two-phase commit and range reads query every shard, which costs several times as much; key groups avoid that for related keys"
            },
            "a read across shards sees one point in time only with SNAPSHOT consistency",
            COST,
        ]
    }
}

impl fmt::Display for ShardLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.shards == 1 { "" } else { "s" };
        write!(f, "{} shard{plural} with {}", self.shards, describe_key_groups(self.key_groups))
    }
}

/// The Raft groups of one layout, which have consecutive ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardGroups {
    /// The id of the group at position 0.
    pub first: u32,
    /// How keys are divided among the groups.
    pub layout: ShardLayout,
}

impl ShardGroups {
    /// Returns the initial shard of a cluster with this value of `kvstore.hash-ring.shards`.
    pub const fn initial(configured_shards: u32) -> Self {
        Self { first: configured_shards, layout: ShardLayout::ungrouped(1) }
    }

    /// Returns the groups of `layout` in `generation`.
    pub const fn of_generation(generation: u32, layout: ShardLayout) -> Self {
        Self { first: generation * GENERATION_STRIDE, layout }
    }

    /// True for the initial shard, which has never been split.
    pub const fn is_initial(self) -> bool {
        !self.first.is_multiple_of(GENERATION_STRIDE)
    }

    /// Returns the ids in the order of their positions.
    pub fn ids(self) -> impl ExactSizeIterator<Item = ShardId> + Clone {
        (self.first..self.first + self.layout.shards).map(ShardId)
    }

    /// Returns the id of the group at `position`, which must be below the shard count.
    pub const fn id(self, position: u32) -> ShardId {
        debug_assert!(position < self.layout.shards, "the position is within the layout");
        ShardId(self.first + position)
    }

    /// Returns the position of `id`, or `None` if it belongs to another layout.
    pub fn position(self, id: ShardId) -> Option<u32> {
        id.0.checked_sub(self.first).filter(|position| *position < self.layout.shards)
    }

    /// True if `id` is one of these groups.
    pub fn contains(self, id: ShardId) -> bool {
        self.position(id).is_some()
    }

    /// Returns the generation of the ids.
    pub fn generation(self) -> u32 {
        ShardId(self.first).generation()
    }
}

/// Describes a rule for messages, for example `2-segment key groups (delimiter '/')`.
pub fn describe_key_groups(rule: Option<KeyGroups>) -> String {
    match rule {
        Some(KeyGroups { delimiter, segments }) => {
            format!("{segments}-segment key groups (delimiter '{delimiter}')")
        }
        None => "no key groups".to_owned(),
    }
}
