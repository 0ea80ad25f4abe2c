//! The shard layout: the two parameters that map a key to its shard once a cluster is split.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{KeyGroups, placement_hash, slice_of};

/// How a cluster divides its keys among shards. It is chosen at the split, and never changes.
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
        [
            "the split cannot be undone, and the shard count and key groups are fixed afterwards",
            "data and single-key requests are spread over all nodes",
            if self.key_groups.is_some() {
                "across key groups, batches and transactions need two-phase commit and range reads query every shard, which costs several times as much"
            } else {
                "batches and transactions need two-phase commit and range reads query every shard, which costs several times as much; key groups avoid that for related keys"
            },
            "a read across shards sees one point in time only with SNAPSHOT consistency",
            "watches are reset once, and all data is on disk twice until the split ends",
        ]
    }
}

impl fmt::Display for ShardLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.shards == 1 { "" } else { "s" };
        write!(f, "{} shard{plural} with {}", self.shards, describe_key_groups(self.key_groups))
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
