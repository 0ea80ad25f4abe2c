//! Updates the cluster-wide settings.

use futures::future::BoxFuture;

use super::{CallPolicy, Client, Failure, admin};
use crate::proto::admin::{UpdateClusterSettingsRequest, UpdateClusterSettingsResponse};

/// The cluster version that introduced leader zones.
const LEADER_ZONES_VERSION: u32 = 7;

impl Client {
    /// Updates the cluster-wide settings. A new backup schedule has a long deadline, because the nodes
    /// first check their target.
    pub fn update_cluster_settings(
        &self,
        request: UpdateClusterSettingsRequest,
    ) -> BoxFuture<'_, Result<UpdateClusterSettingsResponse, Failure>> {
        let policy = if request.backups.is_some() {
            CallPolicy::slow_write(self.timeout)
        } else {
            CallPolicy::mutation(self.timeout)
        };

        // An older node would ignore the leader zones.
        let version = if request.leader_zones.is_some() { LEADER_ZONES_VERSION } else { 0 };
        Box::pin(async move {
            self.call(policy.needs_version(version), &request, |channel, request| async move {
                admin(channel).update_cluster_settings(request).await
            })
            .await
        })
    }
}
