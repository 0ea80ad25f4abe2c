//! Distinguishes a default from a chosen value, for the settings in which that changes the behavior.
//!
//! A program that embeds the server can set a field without an origin, so a value that differs from
//! the default also counts as chosen.

use super::{NodeSettings, Origin};

impl NodeSettings {
    /// True unless a replication factor was chosen.
    pub fn has_default_replication_factor(&self) -> bool {
        self.base.hash_ring.replication_factor == Self::default().base.hash_ring.replication_factor
            && !self.is_given("kvstore.hash-ring.replication-factor")
    }

    /// True unless a shard count was chosen.
    pub fn has_default_shard_count(&self) -> bool {
        self.base.hash_ring.shards == Self::default().base.hash_ring.shards
            && !self.is_given("kvstore.hash-ring.shards")
    }

    /// True unless the mode or the delay of the automatic split was chosen.
    pub fn has_default_split_trigger(&self) -> bool {
        let default = Self::default().base.hash_ring;
        self.base.hash_ring.split == default.split
            && self.base.hash_ring.split_after == default.split_after
            && !self.is_given("kvstore.hash-ring.split")
            && !self.is_given("kvstore.hash-ring.split-after")
    }

    fn is_given(&self, key: &str) -> bool {
        self.listing.iter().any(|setting| setting.key == key && setting.origin != Origin::Default)
    }
}
