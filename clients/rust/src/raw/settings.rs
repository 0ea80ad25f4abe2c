//! Updates the cluster-wide settings.

use futures::future::BoxFuture;

use super::{CallPolicy, Client, Failure, admin};
use crate::proto::admin::{UpdateClusterSettingsRequest, UpdateClusterSettingsResponse};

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

        Box::pin(async move {
            self.call(policy, &request, |channel, request| async move {
                admin(channel).update_cluster_settings(request).await
            })
            .await
        })
    }
}
