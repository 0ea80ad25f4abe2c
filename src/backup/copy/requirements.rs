//! What a copy requires of the node into which it is restored.

use kvstore_core::cluster::{Capability, ShardLayout};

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

    /// Returns the cluster versions that the rows need, each with its reason for an error message.
    pub fn required_versions(&self) -> Vec<(u32, &'static str)> {
        let index_version = self.index_version.unwrap_or(Capability::Indexes.since());
        let features = [
            (self.has_leases, Capability::Leases.since(), "has leases, which need"),
            (self.etcd, Capability::EtcdMode.since(), "is in etcd mode, which needs"),
            (self.has_indexes, index_version, "has indexes, which need"),
            (
                self.has_key_history,
                Capability::KeyHistory.since(),
                "has the history of keys, which needs",
            ),
            (
                self.has_history_times,
                Capability::ConsistentHistory.since(),
                "has a history with clock epochs, which needs",
            ),
            (self.has_quotas, Capability::Quotas.since(), "has quotas, which need"),
        ];

        let used = features.into_iter().filter(|(is_used, ..)| *is_used);
        used.map(|(_, version, reason)| (version, reason)).collect()
    }
}
