//! Sets, deletes and lists quotas.
//!
//! A change takes effect when the meta group commits it. The shards' leaders then apply the catalog
//! and count their keys, so nothing depends on the node that took the request.

mod tenants;

use std::sync::Arc;
use std::time::Duration;

use kvstore_internal_core::operations::Rpc;
use tokio::time::{Instant, timeout_at};

use crate::Api;
use crate::access::{Caller, Permission, allow};
use crate::call::Call;
use crate::cluster::{
    Capability, ClusterState, ClusterStateQuotasExt as _, KeyPattern, Quota, QuotaCatalog,
    QuotaScope, TransitionError,
};
use crate::error::{Error, Reason, Result};
use crate::kv::query::may_read_some;
use crate::middleware::admin_call::{change_committed, describe_change};
use crate::node::Node;
use crate::prelude::*;
use crate::proto::v1::{
    self, DeleteQuotaRequest, DeleteQuotaResponse, ListQuotasRequest, ListQuotasResponse,
    SetQuotaRequest, SetQuotaResponse,
};
use crate::router::Router;

/// How long a call waits for shards that it can do without.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(2);

type Transition<'a> = dyn Fn(&mut ClusterState) -> Result<bool, TransitionError> + Sync + 'a;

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
            let scope =
                parse_scope(request.prefix.as_deref(), &request.pattern, &request.delimiter)?;
            if max_bytes.or(max_keys).is_none() {
                return Err(invalid("max_bytes", "a quota needs max_bytes, max_keys or both"));
            }

            let set = |state: &mut ClusterState| state.set_quota(&scope, max_bytes, max_keys);
            let change = change_quota(self.quota_node()?, router, &scope, &set, &call);
            let (created, catalog) = Box::pin(change).await?;
            let quota = catalog.find(&scope).expect("the transition has stored the quota");
            let is_ready = router.has_counted(&catalog, shard_deadline(&call)).await;

            let mut response = SetQuotaResponse::default();
            response.quota = Some(to_message(quota, is_ready));
            response.created = created;
            response.warning = request
                .prefix
                .as_deref()
                .and_then(KeyPattern::warning_for_prefix)
                .unwrap_or_default();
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

            // A pattern ends with its delimiter.
            let last = request.pattern.chars().last();
            let delimiter = last.filter(|it| it.is_ascii_punctuation() && *it != '*');
            let delimiter = delimiter.map(String::from).unwrap_or_default();
            let scope = parse_scope(request.prefix.as_deref(), &request.pattern, &delimiter)?;

            let delete = |state: &mut ClusterState| Ok(state.delete_quota(&scope));
            let change = change_quota(self.quota_node()?, router, &scope, &delete, &call);

            let mut response = DeleteQuotaResponse::default();
            response.deleted = Box::pin(change).await?.0;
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
            let state = self.state_with_quotas(call.deadline).await?;
            let catalog = state.quotas();

            let visible = catalog.quotas.iter().filter(|it| concerns(&call.caller, &it.scope));
            let mut visible: Vec<_> = visible.collect();
            visible.sort_by(|left, right| left.scope.as_str().cmp(right.scope.as_str()));
            let is_ready =
                !visible.is_empty() && router.has_counted(catalog, shard_deadline(&call)).await;

            let mut response = ListQuotasResponse::default();
            response.quotas = visible.into_iter().map(|it| to_message(it, is_ready)).collect();
            Ok(call.memory.hold(response))
        })
        .await
    }

    /// Returns the local node, if its cluster can have quotas.
    fn quota_node(&self) -> Result<&Node> {
        let Some(member) = self.0.cluster.as_member() else {
            return Err(Error::new(
                Reason::FailedPrecondition,
                "this server does not support quotas",
            ));
        };

        self.0.cluster.check_capability(Capability::Quotas)?;
        Ok(member.node()?)
    }

    /// Reads the cluster state linearizably, because a client takes a missing quota for a deleted one.
    async fn state_with_quotas(&self, deadline: Instant) -> Result<Arc<ClusterState>> {
        timeout_at(deadline, self.quota_node()?.meta().confirmed()).await.map_err(|_| {
            let message = "the deadline passed before a quorum confirmed the quotas";
            Error::new(Reason::DeadlineExceeded, message)
        })?
    }
}

/// Commits, audits and publishes a `transition` of the quota of `scope`. Returns its result with the
/// resulting catalog.
async fn change_quota(
    node: &Node,
    router: &Router,
    scope: &QuotaScope,
    transition: &Transition<'_>,
    call: &Call,
) -> Result<(bool, QuotaCatalog)> {
    // After a recovery, only the shards have the quotas. Adopt them first, because the shards would
    // ignore a catalog with a lower generation.
    let inherited = if node.meta().state().is_none_or(|state| state.quotas().is_unused()) {
        router.newest_quota_catalog(call.deadline).await?
    } else {
        QuotaCatalog::default()
    };

    let describe = |catalog: &QuotaCatalog| match catalog.find(scope) {
        Some(quota) => describe_limits(quota.max_bytes, quota.max_keys),
        None => "no quota".to_owned(),
    };
    let change = |state: &mut ClusterState| {
        state.adopt_quotas(&inherited);
        let before = describe(state.quotas());
        Ok((before, transition(state)?, state.quotas().clone()))
    };
    let (before, result, catalog) = node.meta().change(change).await?;

    let after = describe(&catalog);
    describe_change(format!("{} {:?}: {before} -> {after}", scope.kind(), scope.as_str()));
    change_committed();

    router.publish_quotas(&catalog, shard_deadline(call)).await;
    Ok((result, catalog))
}

fn parse_scope(prefix: Option<&str>, pattern: &str, delimiter: &str) -> Result<QuotaScope> {
    if prefix.is_some() != pattern.is_empty() {
        return Err(invalid(
            "prefix",
            "set either prefix or pattern; the empty prefix covers all keys",
        ));
    }

    let (field, bytes) = prefix.map_or(("pattern", pattern.len()), |it| ("prefix", it.len()));
    let most = QuotaScope::BYTES_MAX;
    if bytes > most {
        return Err(invalid(
            field,
            &format!("{field} has {bytes} bytes; a quota allows at most {most}"),
        ));
    }

    match prefix {
        Some(_) if !delimiter.is_empty() => Err(invalid("delimiter", "delimiter needs a pattern")),
        Some(prefix) => Ok(QuotaScope::Prefix(prefix.to_owned())),
        None => KeyPattern::new(pattern, delimiter)
            .map(QuotaScope::Pattern)
            .map_err(|problem| invalid(field, &problem)),
    }
}

fn invalid(field: &'static str, message: &str) -> Error {
    Error::new(Reason::InvalidRequest, message.to_owned()).with("field", field)
}

/// True if `caller` may read some key in `scope`.
fn concerns(caller: &Caller, scope: &QuotaScope) -> bool {
    match scope {
        QuotaScope::Prefix(prefix) => may_read_some(caller, prefix),
        QuotaScope::Pattern(pattern) => caller.rights().is_none_or(|rights| {
            rights.read.prefixes().iter().any(|own| pattern.overlaps_prefix(own.as_bytes()))
        }),
    }
}

fn describe_limits(max_bytes: Option<u64>, max_keys: Option<u64>) -> String {
    let bytes = max_bytes.map(|limit| format!("max_bytes {limit}"));
    let keys = max_keys.map(|limit| format!("max_keys {limit}"));
    bytes.into_iter().chain(keys).collect::<Vec<_>>().join(", ")
}

fn to_message(quota: &Quota, is_ready: bool) -> v1::Quota {
    let mut message = v1::Quota::default();
    match &quota.scope {
        QuotaScope::Prefix(prefix) => message.prefix = Some(prefix.clone()),
        QuotaScope::Pattern(pattern) => {
            message.pattern = pattern.to_string();
            message.delimiter = pattern.delimiter().into();
        }
    }

    message.max_bytes = quota.max_bytes;
    message.max_keys = quota.max_keys;
    message.ready = is_ready;
    message
}

/// Returns when to stop waiting for shards, early enough to respond before the call's deadline.
fn shard_deadline(call: &Call) -> Instant {
    let now = Instant::now();
    now + SHARD_WAIT_MAX.min(call.deadline.saturating_duration_since(now) / 2)
}
