//! Derives a node's split policy and a new cluster's shard layout from the configuration.

use std::time::Duration;

use kvstore_config::{Config, NodeSettings, SplitMode, cores};
use kvstore_core::cluster::{ShardGroups, ShardLayout, SplitPreference};
use kvstore_db::node::{self, AdaptivePolicy, CpuMeter, SplitPolicy};
use kvstore_db::raft::types::GroupId;
use kvstore_storage::engine::Environment;
use rustix::time::{ClockId, clock_gettime};

use super::Error;
use super::identity::Identity;

/// Returns the node's settings for the split.
pub(super) fn split_policy(settings: &NodeSettings) -> SplitPolicy {
    let config = &settings.config;
    let ring = &config.hash_ring;
    let manual = ring.split == SplitMode::Manual;
    SplitPolicy {
        preference: SplitPreference { manual, key_groups: ring.key_groups() },
        grace_period: ring.split_after,
        starts_large: config.cluster.members.len() > ring.replication_factor as usize,
        adaptive: Some(AdaptivePolicy {
            has_explicit_trigger: !settings.is_default("kvstore.hash-ring.split")
                || !settings.is_default("kvstore.hash-ring.split-after"),
            has_explicit_count: !settings.is_default("kvstore.hash-ring.shards"),
            ..AdaptivePolicy::default()
        }),
    }
}

/// Measures this process against the cores of its machine, or against its cgroup's limit.
pub(super) fn cpu_meter() -> CpuMeter {
    let cores = cores();
    Box::new(move || {
        let used = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
        used.unwrap_or_default().div_f64(cores)
    })
}

/// Returns the layout of a cluster that this node bootstraps, or `None` for one unsplit shard.
/// Existing data, such as a restored backup, keeps its layout whatever the configuration says.
pub(super) fn initial_layout(
    config: &Config,
    identity: &Identity,
    environment: &dyn Environment,
) -> Result<Option<ShardGroups>, Error> {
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
        Some(ShardGroups::of_generation(0, ShardLayout::ungrouped(shards)))
    } else if ring.split_at_start && !has_engine(shards) {
        Some(ShardGroups::of_generation(0, ShardLayout { shards, key_groups: ring.key_groups() }))
    } else {
        None
    })
}
