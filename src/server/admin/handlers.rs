//! The handlers of `AdminService` that authorize their own callers, mostly for audited changes.

use http::HeaderMap;
use kvstore_api::admin::preconditions::Precondition;
use kvstore_api::admin::{changes, users};
use kvstore_api::call;
use kvstore_api::kv::validate;
use kvstore_api::memory::CallMemory;
use kvstore_api::middleware::admin_call::{begin_change, describe_change};
use kvstore_core::access::Permission::Admin;
use kvstore_core::access::{Caller, Grant, Permission};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::admin::{
    AddNodeRequest, AddNodeResponse, AddTokenRequest, AddTokenResponse, CompactRequest,
    CompactResponse, CreateBackupRequest, CreateBackupResponse, DeleteRoleRequest,
    DeleteRoleResponse, DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest,
    DeleteUserResponse, DrainNodeRequest, DrainNodeResponse, EndRestoreRequest, EndRestoreResponse,
    FinishUpgradeRequest, FinishUpgradeResponse, FlushRequest, FlushResponse, GetAccessRequest,
    GetAccessResponse, MoveLeaderRequest, MoveLeaderResponse, RemoveNodeRequest,
    RemoveNodeResponse, RenewNodeRequest, RenewNodeResponse, ReplaceNodeRequest,
    ReplaceNodeResponse, SetRoleRequest, SetRoleResponse, SetUserRequest, SetUserResponse,
    SplitClusterRequest, SplitClusterResponse, StartBackupRequest, StartBackupResponse,
    StartCheckRequest, StartCheckResponse, UpdateClusterSettingsRequest,
    UpdateClusterSettingsResponse, WhoAmIRequest, WhoAmIResponse,
};
use tonic::Request;

use super::{AdminApi, CLUSTER, backups, settings};

/// Handles one call, whose caller has yet to be authorized.
pub(super) struct Handler<'a> {
    pub(super) admin: &'a AdminApi,
    pub(super) caller: Caller,
    pub(super) headers: HeaderMap,
    pub(super) memory: CallMemory,
}

impl<'a> Handler<'a> {
    /// Splits a request into its handler and its message.
    pub(super) fn split<T>(admin: &'a AdminApi, request: Request<T>) -> (Self, T) {
        let (metadata, extensions, message) = request.into_parts();
        let caller = call::caller(&extensions);
        let memory = CallMemory::of(&extensions);
        (Self { admin, caller, headers: metadata.into_headers(), memory }, message)
    }

    pub(super) async fn add_node(&self, request: AddNodeRequest) -> Result<AddNodeResponse> {
        let AddNodeRequest { id, address } = request;
        self.begin_cluster_change(&id, &changes::of_field("address", &address)).await?;
        let node = validate::node("id", id)?;
        let start_command = self.admin.cluster().add(node, validate::address(address)?).await?;
        Ok(AddNodeResponse { start_command })
    }

    pub(super) async fn remove_node(
        &self,
        request: RemoveNodeRequest,
    ) -> Result<RemoveNodeResponse> {
        let RemoveNodeRequest { id, force } = request;
        self.begin_cluster_change(&id, &format!("force {force}")).await?;
        self.admin.cluster().remove(validate::node("id", id)?, force).await?;
        Ok(RemoveNodeResponse {})
    }

    pub(super) async fn drain_node(&self, request: DrainNodeRequest) -> Result<DrainNodeResponse> {
        self.begin_cluster_change(&request.id, "").await?;
        self.admin.cluster().drain(validate::node("id", request.id)?).await?;
        Ok(DrainNodeResponse {})
    }

    pub(super) async fn replace_node(
        &self,
        request: ReplaceNodeRequest,
    ) -> Result<ReplaceNodeResponse> {
        self.begin_cluster_change(&request.id, &changes::of_field("by", &request.by)).await?;
        let (node, by) = validate::replacement(request)?;
        self.admin.cluster().replace(node, by).await?;
        Ok(ReplaceNodeResponse {})
    }

    pub(super) async fn renew_node(&self, request: RenewNodeRequest) -> Result<RenewNodeResponse> {
        self.begin_cluster_change(&request.id, "").await?;
        self.admin.cluster().renew(validate::node("id", request.id)?).await?;
        Ok(RenewNodeResponse {})
    }

    pub(super) async fn update_cluster_settings(
        &self,
        request: UpdateClusterSettingsRequest,
    ) -> Result<UpdateClusterSettingsResponse> {
        self.begin_cluster_change(CLUSTER, &changes::of_fields(None, &request)).await?;
        let change = validate::settings_change(request)?;
        self.admin.check_schedule(&self.caller, change.backups).await?;

        let before = settings::current(self.admin.cluster()).ok().and_then(|it| it.settings);
        let precondition = Precondition::read(&self.headers);
        let response = settings::change_if(self.admin.cluster(), change, &precondition).await?;
        if let Some(settings) = &response.settings {
            describe_change(changes::of_fields(before.as_ref(), settings));
        }
        Ok(response)
    }

    pub(super) async fn split_cluster(
        &self,
        request: SplitClusterRequest,
    ) -> Result<SplitClusterResponse> {
        self.begin_cluster_change(CLUSTER, &changes::of_fields(None, &request)).await?;
        self.admin.cluster().split(request).await
    }

    pub(super) async fn finish_upgrade(
        &self,
        _: FinishUpgradeRequest,
    ) -> Result<FinishUpgradeResponse> {
        self.begin_cluster_change(CLUSTER, "").await?;
        let before = self.admin.cluster().nodes().version;
        let version = self.admin.cluster().finish_upgrade().await?;
        describe_change(format!("version {before} -> {version}"));
        Ok(FinishUpgradeResponse { version })
    }

    pub(super) async fn start_check(
        &self,
        request: StartCheckRequest,
    ) -> Result<StartCheckResponse> {
        self.begin(&shard_or(request.shard, CLUSTER), "").map(drop)?;
        self.admin.api.check_serving()?;
        self.admin.cluster().start_check(request.shard.map(ShardId)).await
    }

    pub(super) async fn move_leader(
        &self,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse> {
        let MoveLeaderRequest { shard, node } = request;
        self.begin(&ShardId(shard).to_string(), &changes::of_field("leader", &node)).map(drop)?;
        self.admin.cluster().move_leader(ShardId(shard), validate::node("node", node)?).await?;
        Ok(MoveLeaderResponse {})
    }

    pub(super) async fn compact(&self, request: CompactRequest) -> Result<CompactResponse> {
        let granted = self.begin(&shard_or(request.shard, self.admin.node_id()), "")?;
        self.blocking(move |admin| {
            let shards = admin.api.router(granted).compact(request.shard.map(ShardId))?;
            Ok(CompactResponse { shards })
        })
        .await
    }

    pub(super) async fn flush(&self, _: FlushRequest) -> Result<FlushResponse> {
        let granted = self.begin(self.admin.node_id(), "")?;
        self.blocking(|admin| admin.api.router(granted).flush().map(|()| FlushResponse {})).await
    }

    pub(super) async fn create_backup(
        &self,
        request: CreateBackupRequest,
    ) -> Result<CreateBackupResponse> {
        let granted = self.begin(self.admin.node_id(), "")?;
        let made = self.blocking(|admin| admin.create_backup_now(granted, request.name)).await?;
        describe_change(changes::of_field("path", &made.path));
        Ok(made)
    }

    pub(super) async fn start_backup(&self, _: StartBackupRequest) -> Result<StartBackupResponse> {
        self.begin_cluster_change(CLUSTER, "").await?;
        self.admin.api.check_serving()?;

        let authorize = || self.admin.api.authorize(&self.caller, Admin).map(drop);
        let response = self.admin.operations.agent.start_job(authorize).await?;
        if response.already_running {
            describe_change("none; a backup is already running".to_owned());
        }
        Ok(response)
    }

    pub(super) async fn end_restore(
        &self,
        request: EndRestoreRequest,
    ) -> Result<EndRestoreResponse> {
        self.begin(CLUSTER, &changes::of_fields(None, &request)).map(drop)?;
        let is_aborted = request.give_up;
        backups::end_restore(&self.admin.operations.agent, request).await?;
        self.record_restore_end(is_aborted);
        Ok(EndRestoreResponse {})
    }

    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    pub(super) async fn who_am_i(&self, _: WhoAmIRequest) -> Result<WhoAmIResponse> {
        let mut caller = self.caller.clone();
        self.admin.api.renew(&mut caller).map(|()| users::describe(&caller))
    }

    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    pub(super) async fn get_access(&self, _: GetAccessRequest) -> Result<GetAccessResponse> {
        self.admin.api.users(&self.caller)
    }

    pub(super) async fn set_role(&self, request: SetRoleRequest) -> Result<SetRoleResponse> {
        self.admin.api.set_role(request, &self.headers, &self.caller).await
    }

    pub(super) async fn delete_role(
        &self,
        request: DeleteRoleRequest,
    ) -> Result<DeleteRoleResponse> {
        self.admin.api.delete_role(request, &self.headers, &self.caller).await
    }

    pub(super) async fn set_user(&self, request: SetUserRequest) -> Result<SetUserResponse> {
        self.admin.api.set_user(request, &self.headers, &self.caller).await
    }

    pub(super) async fn delete_user(
        &self,
        request: DeleteUserRequest,
    ) -> Result<DeleteUserResponse> {
        self.admin.api.delete_user(request, &self.headers, &self.caller).await
    }

    pub(super) async fn add_token(&self, request: AddTokenRequest) -> Result<AddTokenResponse> {
        self.admin.api.add_token(request, &self.caller).await
    }

    pub(super) async fn delete_token(
        &self,
        request: DeleteTokenRequest,
    ) -> Result<DeleteTokenResponse> {
        self.admin.api.delete_token(request, &self.caller).await
    }

    /// Runs `work` on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&AdminApi) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let admin = self.admin.clone();
        let done = spawn_blocking(move || {
            admin.api.check_running()?;
            work(&admin)
        });
        done.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())))
    }
}

/// Returns the resource name for the audit log: the shard's name if a shard is given, and otherwise
/// the fallback name in the `whole` argument.
fn shard_or(shard: Option<u32>, whole: &str) -> String {
    shard.map_or_else(|| whole.to_owned(), |shard| ShardId(shard).to_string())
}

impl Handler<'_> {
    /// Authorizes a change of `target`, and registers it for the audit log.
    pub(super) fn begin(&self, target: &str, changes: &str) -> Result<Grant> {
        begin_change(target, changes);
        self.admin.api.authorize(&self.caller, Permission::Admin)
    }

    /// Like [`Self::begin`], for a change that the meta group commits.
    pub(super) async fn begin_cluster_change(&self, target: &str, changes: &str) -> Result<()> {
        self.admin.api.begin_cluster_change(&self.caller, target, changes).await.map(drop)
    }
}
