//! Refuses to start a rolling upgrade of a cluster whose version is too old for one.
//!
//! The check runs before the node writes to its data directory, so the operator can start the
//! previous release again. It cannot find a node that is down or starts later. The handshake rejects
//! such a node, and the shards stay closed until a quorum has migrated the cluster (`node/migration`).

use std::sync::Arc;

use futures::future::join_all;
use kvstore_api::connections::tls::Tls;
use kvstore_config::{Engine, NodeSettings};
use kvstore_core::cluster::{
    ClusterState, MembershipState, NodeName, OLDEST_VERSION, Release, list,
};
use kvstore_db::node::SurvivingNode;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Endpoint;
use kvstore_net::peers::older_node_at;
use kvstore_storage::util::fs::RealFileSystem;

use super::encryption::{encrypted_paths, open_sources};
use super::identity::{ClusterRole, Identity};
use super::log::LOG;
use super::{Error, bootstrap};

/// Why a node is not ready while it waits for the migration.
pub(super) const PENDING: &str = "the cluster's version is too old for a rolling upgrade, so this node serves only once a majority runs its release; stop all nodes, and start them with this release";

/// Fails if the data directory needs a migration while another member runs an older release.
pub(super) async fn check_full_stop(
    settings: &Arc<NodeSettings>,
    tls: Option<&Tls>,
) -> Result<(), Error> {
    let shared = Arc::clone(settings);
    let inspected = spawn_blocking(move || {
        let identity = unmigrated_member(&shared)?;
        Some((identity, stored_state(&shared)))
    });
    let Ok(Some((identity, state))) = inspected.await else { return Ok(()) };

    let config = &settings.config;
    let local = bootstrap::local(&identity, config)?;
    if let Some(tls) = tls {
        local.secure_with(Arc::clone(tls.security()));
    }

    let mut endpoints = bootstrap::seeds(config)?;
    endpoints.extend(local.addresses().values().cloned());
    let members = state.iter().flat_map(|state| state.members.values());
    endpoints.extend(members.filter_map(|member| member.address.parse::<Endpoint>().ok()));

    let found = join_all(endpoints.iter().map(|endpoint| older_node_at(&local, endpoint))).await;
    let mut older: Vec<NodeName> = found.into_iter().flatten().collect();
    older.sort();
    older.dedup();
    if older.is_empty() {
        return Ok(());
    }

    Err(Error::Foreign(format!(
        "{} has cluster version {}, but a rolling upgrade to release {} needs version {OLDEST_VERSION}, and an older release still runs on {}; nothing was changed. Stop all nodes, and then start them with this release. To avoid the downtime, start this node with its previous release, upgrade to 0.7.0 one release at a time, and run `kvstore cluster upgrade --now` while all nodes are up",
        config.storage.data_dir.display(),
        identity.cluster_version,
        Release::this(None).release,
        list(&older)
    )))
}

/// Returns the identity of the data directory, if it has other members and needs a migration.
fn unmigrated_member(settings: &NodeSettings) -> Option<Identity> {
    let identity = Identity::inspect(&RealFileSystem, &settings.config.storage.data_dir)?;
    let ClusterRole::Member(MembershipState::Formed(formed)) = &identity.place else { return None };
    (formed.members.len() > 1 && identity.awaits_migration()).then_some(identity)
}

/// Reads the cluster state without writing, because the configuration may list no addresses. Errors
/// are left to the start, which opens the same files.
fn stored_state(settings: &NodeSettings) -> Option<ClusterState> {
    let directory = &settings.config.storage.data_dir;
    let fs = open_sources(settings, &encrypted_paths(directory)).ok()?;

    let parts = (directory.join(Engine::Lsm.as_str()), directory.join(LOG));
    let name = NodeName(settings.config.node.id.clone());
    SurvivingNode::open(&fs, directory, parts, name).ok()?.cluster_state().ok()
}
