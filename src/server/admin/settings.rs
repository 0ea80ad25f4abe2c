//! Reads and changes the cluster-wide settings.

use kvstore_api::ClusterAdmin;
use kvstore_api::admin::preconditions::Precondition;
use kvstore_core::error::Result;
use kvstore_net::proto::admin::{
    GetClusterSettingsResponse, UpdateClusterSettingsRequest, UpdateClusterSettingsResponse,
};

pub(crate) fn current(cluster: &dyn ClusterAdmin) -> Result<GetClusterSettingsResponse> {
    if let Some(member) = cluster.as_member() {
        return member.settings_snapshot();
    }
    let settings = Some(cluster.settings()?);
    Ok(GetClusterSettingsResponse { settings, ..GetClusterSettingsResponse::default() })
}

/// Changes the settings if they satisfy `precondition`.
pub(crate) async fn change_if(
    cluster: &dyn ClusterAdmin,
    request: UpdateClusterSettingsRequest,
    precondition: &Precondition,
) -> Result<UpdateClusterSettingsResponse> {
    if let Some(member) = cluster.as_member() {
        return member.update_settings(request, precondition).await;
    }
    let settings = Some(cluster.change_settings(request).await?);
    Ok(UpdateClusterSettingsResponse { settings, revision: 0 })
}
