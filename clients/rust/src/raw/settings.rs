//! The calls for the cluster-wide settings, whose released message types lack the leader zones.

use futures::future::BoxFuture;
use prost::Message;

use super::compat::transcode;
use super::{CallPolicy, Client, Failure, admin};
use crate::proto::admin::{
    BackupSchedule, GetClusterSettingsRequest, GetClusterSettingsResponse,
    UpdateClusterSettingsRequest, UpdateClusterSettingsResponse,
};
use crate::proto::working::admin as working;

/// The cluster version that introduced leader zones.
const LEADER_ZONES_VERSION: u32 = 7;

impl Client {
    /// Returns the cluster-wide settings.
    pub fn get_cluster_settings(
        &self,
        request: GetClusterSettingsRequest,
    ) -> BoxFuture<'_, Result<GetClusterSettingsResponse, Failure>> {
        Box::pin(async move { Ok(self.send_get_settings(request).await?.into_released()) })
    }

    /// Like [`Self::get_cluster_settings`], but returns a `GetClusterSettingsResponse` that was
    /// generated from the current `admin.proto`, and so has the leader zones.
    pub async fn get_cluster_settings_message<Response: Message + Default>(
        &self,
    ) -> Result<Response, Failure> {
        transcode(&self.send_get_settings(GetClusterSettingsRequest {}).await?)
    }

    /// Updates the cluster-wide settings.
    pub fn update_cluster_settings(
        &self,
        request: UpdateClusterSettingsRequest,
    ) -> BoxFuture<'_, Result<UpdateClusterSettingsResponse, Failure>> {
        let policy = CallPolicy::mutation(self.timeout);
        Box::pin(
            async move { Ok(self.send_settings(policy, request.into()).await?.into_released()) },
        )
    }

    /// Like [`Self::update_cluster_settings`], but with messages that were generated from the current
    /// `admin.proto`, and so can have leader zones.
    pub async fn update_cluster_settings_message<Response: Message + Default>(
        &self,
        request: &impl Message,
    ) -> Result<Response, Failure> {
        let policy = CallPolicy::mutation(self.timeout);
        transcode(&self.send_settings(policy, transcode(request)?).await?)
    }

    /// Sets the backup schedule. Has a long deadline, because the nodes first check their target.
    #[doc(hidden)]
    pub async fn schedule_backups<Response: Message + Default>(
        &self,
        schedule: BackupSchedule,
    ) -> Result<Response, Failure> {
        let request =
            working::UpdateClusterSettingsRequest { backups: Some(schedule), ..Default::default() };
        transcode(&self.send_settings(CallPolicy::slow_write(self.timeout), request).await?)
    }

    fn send_get_settings(
        &self,
        request: GetClusterSettingsRequest,
    ) -> BoxFuture<'_, Result<working::GetClusterSettingsResponse, Failure>> {
        Box::pin(async move {
            self.call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
                admin(channel).get_cluster_settings(request).await
            })
            .await
        })
    }

    fn send_settings(
        &self,
        policy: CallPolicy,
        request: working::UpdateClusterSettingsRequest,
    ) -> BoxFuture<'_, Result<working::UpdateClusterSettingsResponse, Failure>> {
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
