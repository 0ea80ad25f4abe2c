//! Derives a node's split policy and a new cluster's shard layout from the configuration.

use super::Error;
use super::identity::Identity;
use crate::cluster::{ShardLayout, SplitPreference};
use crate::config::{Config, SplitMode};
use crate::node::{self, SplitPolicy};
use crate::raft::types::GroupId;
use crate::storage::Environment;

/// Returns the node's settings for the split.
pub(super) fn split_policy(config: &Config) -> SplitPolicy {
    let ring = &config.hash_ring;
    let manual = ring.split == SplitMode::Manual;
    SplitPolicy {
        preference: SplitPreference { manual, key_groups: ring.key_groups() },
        grace_period: ring.split_after,
        starts_large: config.cluster.members.len() > ring.replication_factor as usize,
    }
}

/// Returns the layout of a cluster that this node bootstraps, or `None` for one unsplit shard.
/// Existing data, such as a restored backup, keeps its layout whatever the configuration says.
pub(super) fn initial_layout(
    config: &Config,
    identity: &Identity,
    environment: &dyn Environment,
) -> Result<Option<ShardLayout>, Error> {
    if identity.is_etcd_mode {
        return Ok(None);
    }

    let ring = &config.hash_ring;
    let shards = config.hash_ring.shards;
    let engines = environment.list().map_err(|error| Error::Storage(error.to_string()))?;
    let has_engine =
        |shard: u32| engines.iter().any(|name| node::is_engine_of(GroupId(shard), name));

    Ok(if identity.layout.is_some() {
        identity.layout
    } else if shards == 1 || (0..shards).any(has_engine) {
        Some(ShardLayout::ungrouped(shards))
    } else if ring.split_at_start && !has_engine(shards) {
        Some(ShardLayout { shards, key_groups: ring.key_groups() })
    } else {
        None
    })
}
