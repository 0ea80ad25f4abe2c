//! Reads and changes the cluster-wide settings. The released `ClusterAdmin` has no leader zones, so
//! a node's own member is used directly.

use crate::api::ClusterAdmin;
use crate::api::admin::preconditions::Precondition;
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::proto::admin::{
    ClusterSettings, GetClusterSettingsResponse, UpdateClusterSettingsRequest,
    UpdateClusterSettingsResponse,
};

pub(crate) fn current(cluster: &dyn ClusterAdmin) -> Result<GetClusterSettingsResponse> {
    if let Some(member) = cluster.as_member() {
        return member.settings_snapshot();
    }
    let settings = Some(cluster.settings()?.into());
    Ok(GetClusterSettingsResponse { settings, ..GetClusterSettingsResponse::default() })
}

/// Like [`change`], but only if the settings satisfy `precondition`.
pub(crate) async fn change_if(
    cluster: &dyn ClusterAdmin,
    request: UpdateClusterSettingsRequest,
    precondition: &Precondition,
) -> Result<UpdateClusterSettingsResponse> {
    if let Some(member) = cluster.as_member() {
        return member.update_settings(request, precondition).await;
    }
    let settings = Some(change(cluster, request).await?);
    Ok(UpdateClusterSettingsResponse { settings, revision: 0 })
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
