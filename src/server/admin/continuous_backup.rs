//! The RPCs of continuous backup.

use kvstore_api::admin::changes;
use kvstore_api::admin::preconditions::Precondition;
use kvstore_core::access::Permission;
use kvstore_core::error::Result;
use kvstore_net::proto::admin::{
    GetContinuousBackupRequest, GetContinuousBackupResponse, SetContinuousBackupRequest,
    SetContinuousBackupResponse,
};

use super::handlers::Handler;
use super::{AdminApi, CLUSTER};

impl AdminApi {
    pub(super) async fn continuous_backup(
        &self,
        request: GetContinuousBackupRequest,
    ) -> Result<GetContinuousBackupResponse> {
        self.operations.agent.continuous_backup(request).await
    }
}

impl Handler<'_> {
    pub(super) async fn set_continuous_backup(
        &self,
        request: SetContinuousBackupRequest,
    ) -> Result<SetContinuousBackupResponse> {
        let description = match &request.settings {
            Some(settings) => changes::of_fields(None, settings),
            None => "disabled".to_owned(),
        };
        self.begin_cluster_change(CLUSTER, &description).await?;

        let authorize = || self.admin.api.authorize(&self.caller, Permission::Admin).map(drop);
        let precondition = Precondition::read(&self.headers);
        let check = |before: &_, after: &_| precondition.check_settings(before, after);
        let agent = &self.admin.operations.agent;
        let result = agent.set_continuous_backup(request.settings, authorize, &check).await;
        result.map_err(|error| precondition.explain(error))?;
        Ok(SetContinuousBackupResponse::default())
    }
}
