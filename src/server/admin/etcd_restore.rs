//! The RPCs that load a backup or a live etcd into a cluster in etcd mode.

use kvstore_api::admin::changes;
use kvstore_api::admin::load::check_last_version;
use kvstore_core::error::Result;
use kvstore_net::proto::admin::{
    EndMigrationRequest, EndMigrationResponse, GetEtcdModeResponse, VerifyMigrationRequest,
    VerifyMigrationResponse,
};

use super::handlers::Handler;
use super::{AdminApi, CLUSTER};

impl AdminApi {
    pub(super) async fn describe_etcd_mode(&self) -> Result<GetEtcdModeResponse> {
        let mut response = GetEtcdModeResponse::default();
        if !self.api.is_etcd_mode() {
            return Ok(response);
        }
        let Some(target) = self.operations.agent.etcd_target().await? else { return Ok(response) };

        response.enabled = true;
        response.revision = target.revision;
        response.empty = target.is_empty;
        response.restoring = target.is_restoring;
        response.key_bytes_max = self.api.limits().key_bytes as u64;
        response.value_bytes_max = self.api.limits().value_bytes as u64;
        response.history_bytes_max = self.operations.agent.etcd_history_bytes();
        Ok(response)
    }

    pub(super) async fn compare_migration(
        &self,
        request: VerifyMigrationRequest,
    ) -> Result<VerifyMigrationResponse> {
        let VerifyMigrationRequest { run, revision, keys, .. } = request;
        let census = self.operations.agent.migration_census(run).await?;

        let response = VerifyMigrationResponse {
            difference: census.difference(revision, keys).unwrap_or_default(),
            digest: census.digest,
        };
        Ok(response)
    }
}

impl Handler<'_> {
    pub(super) async fn end_migration(
        &self,
        request: EndMigrationRequest,
    ) -> Result<EndMigrationResponse> {
        self.begin(CLUSTER, &changes::of_fields(None, &request)).map(drop)?;
        check_last_version(request.revision)?;

        let agent = &self.admin.operations.agent;
        if request.give_up {
            agent.abort_migration(request.run).await?;
            self.record_restore_step("aborted", "the migration from etcd was aborted");
        } else {
            agent.finish_migration(request.run, request.revision, request.skip_revisions).await?;
            let text = format!("the migration from etcd ended at revision {}", request.revision);
            self.record_restore_step("done", &text);
        }
        Ok(EndMigrationResponse::default())
    }
}
