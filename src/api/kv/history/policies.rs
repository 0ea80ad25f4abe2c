//! Enables, disables and lists history policies.

use kvstore_backup::points::format_time;
use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::{
    ClusterState, HistoryCatalog, HistoryLimits, HistoryPolicy, KeyScope, TransitionError,
};
use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_db::node::Node;
use kvstore_db::router::Router;
use kvstore_db::router::catalogs::shard_deadline;
use kvstore_net::proto::v1::{
    self, DisableHistoryRequest, DisableHistoryResponse, EnableHistoryRequest,
    EnableHistoryResponse, ListHistoryPoliciesRequest, ListHistoryPoliciesResponse,
};
use tokio::time::timeout_at;

use crate::Api;
use crate::admin::preconditions::revision_of;
use crate::call::Call;
use crate::kv::catalogs::CatalogEntry;
use crate::kv::query::may_read_prefix;
use crate::kv::scopes::{
    concerns, describe_scope_change, invalid, parse_scope, stored_scope, warning,
};

impl Api {
    /// Creates a policy or changes its limits, and waits briefly for its backfill.
    pub async fn enable_history(
        &self,
        request: EnableHistoryRequest,
        call: Call,
    ) -> Result<EnableHistoryResponse> {
        let EnableHistoryRequest { versions, keep_seconds, grace_seconds, .. } = request;
        let prefix = request.prefix.as_deref();
        let name = prefix.unwrap_or(&request.pattern);
        self.observed(Rpc::EnableHistory, call.subject(name), async {
            let limits = HistoryLimits { versions, keep_seconds, grace_seconds };
            let requested = describe_request(limits);
            let router =
                self.router(self.begin_cluster_change(&call.caller, name, &requested).await?);
            let scope = parse_scope(
                prefix,
                &request.pattern,
                &request.delimiter,
                HistoryPolicy::SCOPE_BYTES_MAX,
            )?;
            check_limits(limits)?;

            let node = self.history_member()?.node()?;
            let enable =
                |state: &mut ClusterState| state.enable_history(&scope, limits, now_ms(node));
            let (created, catalog) = self.change_policy(router, &scope, &enable, &call).await?;
            let id = catalog.find(&scope).expect("the transition has stored the policy").id;

            // The policy exists, so an unavailable shard must not fail the call.
            let ready = timeout_at(
                shard_deadline(call.deadline),
                until_ready(node, id, catalog.generation),
            );
            let catalog = ready.await.ok().flatten().unwrap_or(catalog);
            let sizes = router.history_sizes(&[id], shard_deadline(call.deadline)).await;

            let response = EnableHistoryResponse {
                policy: catalog
                    .get(id)
                    .map(|it| to_message(&catalog, it, sizes.get(&id).copied(), node)),
                created,
                warning: warning(prefix),
            };
            Ok(response)
        })
        .await
    }

    /// Removes a policy with its history.
    pub async fn disable_history(
        &self,
        request: DisableHistoryRequest,
        call: Call,
    ) -> Result<DisableHistoryResponse> {
        let prefix = request.prefix.as_deref();
        let name = prefix.unwrap_or(&request.pattern);
        self.observed(Rpc::DisableHistory, call.subject(name), async {
            let router = self.router(self.begin_cluster_change(&call.caller, name, "").await?);
            let scope = stored_scope(prefix, &request.pattern, HistoryPolicy::SCOPE_BYTES_MAX)?;

            self.history_member()?;
            let disable = |state: &mut ClusterState| Ok(state.disable_history(&scope));
            let (disabled, _) = self.change_policy(router, &scope, &disable, &call).await?;

            let response = DisableHistoryResponse { disabled };
            Ok(response)
        })
        .await
    }

    /// Lists the policies that concern the caller. The list is linearizable, because a client that
    /// waits for a backfill takes a missing policy for a disabled one.
    pub async fn list_history_policies(
        &self,
        _: ListHistoryPoliciesRequest,
        call: Call,
    ) -> Result<ListHistoryPoliciesResponse> {
        self.observed(Rpc::ListHistoryPolicies, call.subject(""), async {
            let caller = &call.caller;
            let router = self.router(allow(caller, Permission::Known)?);
            let node = self.history_member()?.node()?;
            let catalog = self.confirmed_history(call.deadline).await?;
            let mut policies: Vec<_> =
                catalog.policies.iter().filter(|it| concerns(caller, &it.scope)).collect();
            policies.sort_by_key(|policy| policy.scope.as_str());

            // The size of a shared policy would reveal the activity of other users.
            let readable = policies
                .iter()
                .filter(|it| may_read_prefix(caller, it.scope.literal_prefix().as_bytes()));
            let measured: Vec<_> = readable.map(|it| it.id).collect();
            let sizes = router.history_sizes(&measured, shard_deadline(call.deadline)).await;

            let mut response = ListHistoryPoliciesResponse::default();
            for policy in policies {
                response.policies.push(to_message(
                    &catalog,
                    policy,
                    sizes.get(&policy.id).copied(),
                    node,
                ));
            }
            Ok(call.memory.hold(response))
        })
        .await
    }

    async fn change_policy(
        &self,
        router: &Router,
        scope: &KeyScope,
        transition: &(dyn Fn(&mut ClusterState) -> Result<bool, TransitionError> + Sync),
        call: &Call,
    ) -> Result<(bool, HistoryCatalog)> {
        let revision = |catalog: &HistoryCatalog| catalog.find(scope).map(policy_revision);
        let entry = CatalogEntry { kind: "history policy", revision: &revision };
        self.change_catalog_entry(router, entry, transition, &audit(scope), call).await
    }
}

/// Covers the limits that apply and the limits that were requested, but not the backfill's progress.
fn policy_revision(policy: &HistoryPolicy) -> u64 {
    let (versions, keep_seconds) = policy.requested_limits();
    let limits = [policy.versions, policy.keep_seconds, versions, keep_seconds];
    revision_of(limits.map(u32::to_le_bytes).as_flattened())
}

/// Describes a change of the policy of `scope` for the audit log.
fn audit(scope: &KeyScope) -> impl Fn(&HistoryCatalog, &HistoryCatalog, bool) -> String {
    let describe = move |catalog: &HistoryCatalog| describe_policy(catalog.find(scope));
    move |before, after, _| describe_scope_change(scope, &describe(before), &describe(after))
}

/// Waits until the policy `id` of the catalog `generation` is ready, and returns the catalog of that
/// moment. Returns `None` if the policy is removed.
async fn until_ready(node: &Node, id: u64, generation: u64) -> Option<HistoryCatalog> {
    loop {
        let version = node.meta().version();
        let state = node.meta().state()?;
        let catalog = state.key_history();
        if catalog.generation >= generation && catalog.get(id)?.is_ready() {
            return Some(catalog.clone());
        }
        node.meta().changed(version).await;
    }
}

pub(super) fn check_limits(limits: HistoryLimits) -> Result<()> {
    if let Some(versions) = limits.versions.filter(|it| !HistoryPolicy::VERSIONS.contains(it)) {
        let (least, most) = HistoryPolicy::VERSIONS.into_inner();
        let message =
            format!("versions is {versions}; a key keeps {least} to {most}, including the newest");
        return Err(invalid("versions", &message));
    }
    if limits.keep_seconds == Some(0) {
        return Err(invalid("keep_seconds", "keep_seconds is 0; it must be at least 1"));
    }
    Ok(())
}

fn describe_request(limits: HistoryLimits) -> String {
    let versions = limits.versions.map(|count| format!("versions {count}"));
    let keep = limits.keep_seconds.map(|seconds| format!("keep_seconds {seconds}"));
    versions.into_iter().chain(keep).collect::<Vec<_>>().join(", ")
}

fn describe_policy(policy: Option<&HistoryPolicy>) -> String {
    let Some(policy) = policy else { return "no policy".to_owned() };
    let (versions, keep_seconds) = policy.requested_limits();
    let delay = policy.pending.map(|it| format!(" from {}", format_time(it.from_ms)));
    format!("versions {versions}, keep_seconds {keep_seconds}{}", delay.unwrap_or_default())
}

fn to_message(
    catalog: &HistoryCatalog,
    policy: &HistoryPolicy,
    size_bytes: Option<u64>,
    node: &Node,
) -> v1::HistoryPolicy {
    let mut message = v1::HistoryPolicy::default();
    policy.scope.as_str().clone_into(&mut message.prefix);
    if let KeyScope::Pattern(pattern) = &policy.scope {
        message.pattern = pattern.to_string();
        message.delimiter = pattern.delimiter().into();
    }

    (message.versions, message.keep_seconds) = policy.requested_limits();
    message.grace_until_ms = policy.pending.map(|pending| pending.from_ms);
    message.ready = policy.is_ready();
    message.earliest_ms = catalog.earliest_ms(policy, now_ms(node));
    message.consistent_since_ms = message
        .earliest_ms
        .zip(catalog.times.consistent_since_ms())
        .map(|(earliest_ms, since_ms)| earliest_ms.max(since_ms));
    message.size_bytes = size_bytes;
    message.revision = policy_revision(policy);
    message
}

fn now_ms(node: &Node) -> u64 {
    node.cluster_time().as_millis()
}
