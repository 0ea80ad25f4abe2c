//! Recovers a cluster that has permanently lost its quorum into a single standalone node.
//!
//! Data is read from the surviving nodes' directories (`node/recovery`), which are not modified,
//! and written to an empty data directory (`populate`). An interrupted recovery therefore loses
//! nothing and can be run again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_config::{Engine, NodeSettings};
use kvstore_core::cluster::{ClusterState, MembershipState, NodeName};
use kvstore_db::node::{self, Recovery};
use kvstore_storage::util::fs::FileSystem;
use uuid::Uuid;

use super::encryption::{encrypted_paths, has_keys, open_sources};
use super::identity::{self, ClusterRole, Identity};
use super::log::LOG;
use super::populate::{self, DirectoryState};
use super::{Error, recovered_settings};

/// A report of the data that can be recovered from a cluster's surviving data directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivingCluster {
    /// The nodes whose directories were given.
    pub nodes: Vec<NodeName>,
    /// The members of the cluster.
    pub members: Vec<NodeName>,
    /// The number of shards.
    pub shards: usize,
    /// The numbers of the shards that are lost with all their keys.
    pub lost: Vec<u32>,
    /// A description of each corrupt replica that was skipped.
    pub damaged: Vec<String>,
    /// The number of log entries that are not known to be committed. Recovery may apply these
    /// writes although they were never acknowledged.
    pub uncertain: u64,
}

/// The result of [`recover_cluster`].
pub struct RecoveryReport {
    /// The data that can be recovered.
    pub surviving: SurvivingCluster,
    /// The last known state of the old cluster.
    pub old_state: ClusterState,
    /// True if the old cluster was resharding, and its sources are recovered.
    pub abandons_split: bool,
    /// The effects of an interrupted resharding or restore on the data.
    pub warnings: Vec<String>,
}

/// Reports which data can be recovered from `directories`. If `is_confirmed` is set, also writes
/// that data to the configured data directory, under the node id of the first source directory.
/// Performs blocking I/O.
///
/// # Errors
///
/// When the directories belong to different clusters, are in use, or are corrupt; when the data
/// directory is not empty; or when a write fails. Nothing has changed in that case, except that the
/// data directory may be partially filled. The next call clears it.
pub fn recover_cluster(
    directories: &[PathBuf],
    settings: &NodeSettings,
    is_confirmed: bool,
) -> Result<RecoveryReport, Error> {
    let config = &settings.config;
    let failed = |error: kvstore_core::error::Error| Error::Foreign(error.to_string());
    let sources: Vec<_> = directories.iter().flat_map(|data| encrypted_paths(data)).collect();
    let fs = open_sources(settings, &sources)?;

    let mut first: Option<(Uuid, &Path, Identity)> = None;
    let mut nodes: Vec<node::SurvivingNode> = Vec::new();
    let mut layouts = Vec::new();
    for directory in directories {
        let (cluster, identity) = member(&*fs, directory)?;
        layouts.extend(identity.layout);
        let name = NodeName(identity.node.clone());
        let (known, other, _) = first.get_or_insert((cluster, directory.as_path(), identity));
        if *known != cluster {
            return Err(Error::Foreign(format!(
                "{} and {} belong to different clusters",
                other.display(),
                directory.display()
            )));
        }

        let parts = (directory.join(Engine::Lsm.as_str()), directory.join(LOG));
        nodes.push(node::SurvivingNode::open(&fs, directory, parts, name).map_err(failed)?);
    }
    let Some((_, _, identity)) = first else {
        return Err(Error::Unsupported(
            "no data directory to recover from was specified".to_owned(),
        ));
    };

    let recorded = layouts.into_iter().max_by_key(|groups| groups.generation());
    let recovery = Recovery::plan_with_layout(nodes, recorded).map_err(failed)?;
    if config.etcd.enabled && !recovery.is_etcd_mode() {
        let message = "the cluster was not in etcd mode, and a recovery cannot change the mode; remove --etcd (kvstore.etcd.enabled)";
        return Err(Error::Foreign(message.to_owned()));
    }

    let groups = recovery.groups();
    let surviving = SurvivingCluster {
        nodes: recovery.nodes().cloned().collect(),
        members: recovery.members().cloned().collect(),
        shards: recovery.count(),
        lost: recovery.lost().iter().filter_map(|shard| groups.position(*shard)).collect(),
        damaged: recovery.damaged(),
        uncertain: recovery.uncertain(),
    };

    let data = &config.storage.data_dir;
    let room = populate::classify(&*fs, data)?;
    if room == DirectoryState::Taken {
        return Err(Error::Foreign(format!(
            "{} is not empty; a cluster must be recovered into an empty data directory: set another kvstore.storage.data-dir",
            data.display()
        )));
    }

    if is_confirmed {
        if room == DirectoryState::Free {
            fill(&fs, &recovery, &identity, settings)?;
        }
        populate::finish(data)?;
    }

    let old_state = recovery.cluster_state().clone();
    let abandons_split = old_state.next_groups().is_some_and(|next| next != groups);
    Ok(RecoveryReport { surviving, old_state, abandons_split, warnings: recovery.warnings() })
}

/// Returns the cluster and the identity of a data directory.
fn member(fs: &dyn FileSystem, directory: &Path) -> Result<(Uuid, Identity), Error> {
    let shown = directory.display();
    let Some(identity) = Identity::read(fs, directory)? else {
        let message = format!("{shown} is not a data directory: it has no {}", identity::FILE);
        return Err(Error::Foreign(message));
    };
    let ClusterRole::Member(MembershipState::Formed(formed)) = &identity.place else {
        return Err(Error::Foreign(format!(
            "{shown} belongs to a node that is not a member of a cluster"
        )));
    };

    if formed.members.len() == 1 {
        return Err(Error::Foreign(format!(
            "{shown} belongs to node {}, the only member of its cluster: start that node with this directory",
            identity.node
        )));
    }
    if identity.engine != Engine::Lsm.as_str() {
        return Err(Error::Foreign(format!(
            "{shown} was written by the engine {}; only data of the engine lsm can be recovered",
            identity.engine
        )));
    }

    Ok((formed.cluster, identity))
}

fn fill(
    fs: &Arc<dyn FileSystem>,
    recovery: &Recovery,
    identity: &Identity,
    settings: &NodeSettings,
) -> Result<(), Error> {
    let mut config = settings.config.clone();
    config.storage.engine = Engine::Lsm;
    populate::fill(fs, &config, recovery.users(), |environment, scratch| {
        recovery.fill(environment, scratch).map_err(|error| error.to_string())
    })?;
    recovered_settings::write(&**fs, &config.storage.data_dir, recovery.cluster_state())?;

    let identity = Identity { is_encrypted: has_keys(settings), ..identity.clone() };
    let identity = identity.with_etcd_mode(recovery.is_etcd_mode());
    identity.recovered(&**fs, &config.storage.data_dir, recovery.custom_groups())
}
