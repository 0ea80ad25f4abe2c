//! Sets, deletes and lists quotas.

mod tenants;

use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::{ClusterState, KeyScope, Quota, QuotaCatalog, TransitionError};
use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_db::router::Router;
use kvstore_db::router::catalogs::shard_deadline;
use kvstore_net::proto::v1::{
    self, DeleteQuotaRequest, DeleteQuotaResponse, ListQuotasRequest, ListQuotasResponse,
    SetQuotaRequest, SetQuotaResponse,
};

use crate::Api;
use crate::admin::preconditions::revision_of;
use crate::call::Call;
use crate::kv::catalogs::CatalogEntry;
use crate::kv::scopes::{
    concerns, describe_scope_change, invalid, parse_scope, stored_scope, warning,
};

impl Api {
    /// Creates a quota, or replaces its limits.
    pub async fn set_quota(
        &self,
        request: SetQuotaRequest,
        call: Call,
    ) -> Result<SetQuotaResponse> {
        let SetQuotaRequest { max_bytes, max_keys, .. } = request;
        let name = request.prefix.as_deref().unwrap_or(&request.pattern);
        self.observed(Rpc::SetQuota, call.subject(name), async {
            let limits = describe_limits(max_bytes, max_keys);
            let router = self.router(self.begin_cluster_change(&call.caller, name, &limits).await?);
            let scope = parse_scope(
                request.prefix.as_deref(),
                &request.pattern,
                &request.delimiter,
                Quota::SCOPE_BYTES_MAX,
            )?;
            if max_bytes.or(max_keys).is_none() {
                return Err(invalid("max_bytes", "a quota needs max_bytes, max_keys or both"));
            }

            let set = |state: &mut ClusterState| state.set_quota(&scope, max_bytes, max_keys);
            let (created, catalog) = self.change_quota(router, &scope, &set, &call).await?;
            let quota = catalog.find(&scope).expect("the transition has stored the quota");
            let is_ready =
                router.usage().has_counted(&catalog, shard_deadline(call.deadline)).await;

            let response = SetQuotaResponse {
                quota: Some(to_message(quota, is_ready)),
                created,
                warning: warning(request.prefix.as_deref()),
            };
            Ok(response)
        })
        .await
    }

    /// Removes a quota.
    pub(crate) async fn delete_quota(
        &self,
        request: DeleteQuotaRequest,
        call: Call,
    ) -> Result<DeleteQuotaResponse> {
        let name = request.prefix.as_deref().unwrap_or(&request.pattern);
        self.observed(Rpc::DeleteQuota, call.subject(name), async {
            let router = self.router(self.begin_cluster_change(&call.caller, name, "").await?);
            let scope =
                stored_scope(request.prefix.as_deref(), &request.pattern, Quota::SCOPE_BYTES_MAX)?;

            let delete = |state: &mut ClusterState| Ok(state.delete_quota(&scope));
            let (deleted, _) = self.change_quota(router, &scope, &delete, &call).await?;

            let response = DeleteQuotaResponse { deleted };
            Ok(response)
        })
        .await
    }

    /// Lists the quotas that concern the caller.
    pub async fn list_quotas(
        &self,
        _: ListQuotasRequest,
        call: Call,
    ) -> Result<ListQuotasResponse> {
        self.observed(Rpc::ListQuotas, call.subject(""), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            let state = self.confirmed_state(call.deadline).await?;
            let catalog = state.quotas();

            let visible = catalog.quotas.iter().filter(|it| concerns(&call.caller, &it.scope));
            let mut visible: Vec<_> = visible.collect();
            visible.sort_by(|left, right| left.scope.as_str().cmp(right.scope.as_str()));
            let is_ready = !visible.is_empty()
                && router.usage().has_counted(catalog, shard_deadline(call.deadline)).await;

            let response = ListQuotasResponse {
                quotas: visible.into_iter().map(|it| to_message(it, is_ready)).collect(),
            };
            Ok(call.memory.hold(response))
        })
        .await
    }

    async fn change_quota(
        &self,
        router: &Router,
        scope: &KeyScope,
        transition: &(dyn Fn(&mut ClusterState) -> Result<bool, TransitionError> + Sync),
        call: &Call,
    ) -> Result<(bool, QuotaCatalog)> {
        let revision = |catalog: &QuotaCatalog| catalog.find(scope).map(quota_revision);
        let entry = CatalogEntry { kind: "quota", revision: &revision };
        self.change_catalog_entry(router, entry, transition, &audit(scope), call).await
    }
}

fn quota_revision(quota: &Quota) -> u64 {
    let limits = [quota.max_bytes, quota.max_keys].map(|limit| limit.map_or(u128::MAX, u128::from));
    revision_of(limits.map(u128::to_le_bytes).as_flattened())
}

/// Describes a change of the quota of `scope` for the audit log.
fn audit(scope: &KeyScope) -> impl Fn(&QuotaCatalog, &QuotaCatalog, bool) -> String {
    let describe = move |catalog: &QuotaCatalog| match catalog.find(scope) {
        Some(quota) => describe_limits(quota.max_bytes, quota.max_keys),
        None => "no quota".to_owned(),
    };
    move |before, after, _| describe_scope_change(scope, &describe(before), &describe(after))
}

fn describe_limits(max_bytes: Option<u64>, max_keys: Option<u64>) -> String {
    let bytes = max_bytes.map(|limit| format!("max_bytes {limit}"));
    let keys = max_keys.map(|limit| format!("max_keys {limit}"));
    bytes.into_iter().chain(keys).collect::<Vec<_>>().join(", ")
}

fn to_message(quota: &Quota, is_ready: bool) -> v1::Quota {
    let mut message = v1::Quota::default();
    match &quota.scope {
        KeyScope::Prefix(prefix) => message.prefix = Some(prefix.clone()),
        KeyScope::Pattern(pattern) => {
            message.pattern = pattern.to_string();
            message.delimiter = pattern.delimiter().into();
        }
    }

    message.max_bytes = quota.max_bytes;
    message.max_keys = quota.max_keys;
    message.ready = is_ready;
    message.revision = quota_revision(quota);
    message
}
