//! Reads and changes the cluster-wide settings. The released `ClusterAdmin` has no leader zones, so
//! a node's own member is used directly.

use crate::api::ClusterAdmin;
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::proto::admin::{ClusterSettings, UpdateClusterSettingsRequest};

pub(crate) fn current(cluster: &dyn ClusterAdmin) -> Result<ClusterSettings> {
    match cluster.as_member() {
        Some(member) => member.cluster_settings(),
        None => cluster.settings().map(Into::into),
    }
}

pub(crate) async fn change(
    cluster: &dyn ClusterAdmin,
    change: UpdateClusterSettingsRequest,
) -> Result<ClusterSettings> {
    if let Some(member) = cluster.as_member() {
        return member.change_cluster_settings(change).await;
    }
    if change.leader_zones.is_some() {
        let message = "this server does not support leader zones";
        return Err(Error::new(Reason::FailedPrecondition, message));
    }
    cluster.change_settings(change.into_released()).await.map(Into::into)
}
