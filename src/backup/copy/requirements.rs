//! What a copy requires of the node into which it is restored.

use kvstore_core::cluster::ShardLayout;

use super::Manifest;

impl Manifest {
    pub fn is_etcd_mode(&self) -> bool {
        self.etcd
    }

    pub fn layout(&self) -> ShardLayout {
        ShardLayout { shards: self.shards, key_groups: self.key_groups }
    }

    /// Returns the generation of the shard ids, if it is above 0.
    pub fn generation(&self) -> Option<u32> {
        self.generation
    }
}
