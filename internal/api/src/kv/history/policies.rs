//! Enables, disables and lists history policies, and purges the history of a key.
//!
//! A change takes effect when the meta group commits it. The shards' leaders then apply the new
//! catalog and run the backfill, so nothing depends on the node that took the request.

use std::time::Duration;

use kvstore_internal_core::operations::Rpc;
use tokio::time::{Instant, timeout_at};

use crate::Api;
use crate::access::{Permission, allow};
use crate::call::Call;
use crate::cluster::{
    ClusterState, ClusterStateHistoryExt as _, HistoryCatalog, HistoryLimits, HistoryPolicy,
    TransitionError,
};
use crate::error::{Error, Kind, Reason, Result};
use crate::kv::query::{may_read_prefix, may_read_some};
use crate::kv::validate;
use crate::middleware::admin_call::{change_committed, describe_change};
use crate::node::Node;
use crate::node::events::{Event, EventKind};
use crate::prelude::*;
use crate::proto::v1::{
    self, DisableHistoryRequest, DisableHistoryResponse, EnableHistoryRequest,
    EnableHistoryResponse, ListHistoryPoliciesRequest, ListHistoryPoliciesResponse,
    PurgeHistoryRequest, PurgeHistoryResponse,
};
use crate::router::Router;

/// How long a call waits for shards that it can do without.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(2);

impl Api {
    /// Creates a policy or changes its limits, and waits briefly for its backfill.
    pub async fn enable_history(
        &self,
        request: EnableHistoryRequest,
        call: Call,
    ) -> Result<EnableHistoryResponse> {
        let prefix = request.prefix.as_deref().unwrap_or_default();
        self.observed(Rpc::EnableHistory, call.subject(prefix), async {
            let limits =
                HistoryLimits { versions: request.versions, keep_seconds: request.keep_seconds };
            let requested = describe_request(limits);
            let granted = self.begin_cluster_change(&call.caller, prefix, &requested).await?;
            let router = self.router(granted);
            check_prefix(request.prefix.as_deref())?;
            check_limits(limits)?;

            let node = self.history_member()?.node()?;
            let enable =
                |state: &mut ClusterState| state.enable_history(prefix, limits, now_ms(node));
            let (created, catalog) = change_policy(node, router, prefix, enable, &call).await?;
            let policy = catalog.find(prefix).expect("the transition has stored the policy");

            // The policy exists, so an unavailable shard must not fail the call.
            let deadline = shard_deadline(&call);
            router.publish_history(&catalog, deadline).await;
            let ready = timeout_at(deadline, until_ready(node, policy.id, catalog.generation));
            let ready = ready.await.ok().flatten();
            let sizes = router.history_sizes(&[policy.id], shard_deadline(&call)).await;

            let policy = ready.as_ref().unwrap_or(policy);
            let mut response = EnableHistoryResponse::default();
            response.policy = Some(to_message(policy, sizes.get(&policy.id).copied(), node));
            response.created = created;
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
        let prefix = request.prefix.as_deref().unwrap_or_default();
        self.observed(Rpc::DisableHistory, call.subject(prefix), async {
            let router = self.router(self.begin_cluster_change(&call.caller, prefix, "").await?);
            check_prefix(request.prefix.as_deref())?;

            let node = self.history_member()?.node()?;
            let disable = |state: &mut ClusterState| Ok(state.disable_history(prefix));
            let (disabled, catalog) = change_policy(node, router, prefix, disable, &call).await?;
            router.publish_history(&catalog, shard_deadline(&call)).await;

            let mut response = DisableHistoryResponse::default();
            response.disabled = disabled;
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
            let mut policies = self.confirmed_history(call.deadline).await?.policies;
            policies.retain(|policy| may_read_some(caller, &policy.prefix));

            // The size of a shared policy would reveal the activity of other users.
            let readable = |it: &&HistoryPolicy| may_read_prefix(caller, it.prefix.as_bytes());
            let measured: Vec<_> = policies.iter().filter(readable).map(|it| it.id).collect();
            let sizes = router.history_sizes(&measured, shard_deadline(&call)).await;

            let mut response = ListHistoryPoliciesResponse::default();
            for policy in &policies {
                response.policies.push(to_message(policy, sizes.get(&policy.id).copied(), node));
            }
            Ok(call.memory.hold(response))
        })
        .await
    }

    /// Deletes the past versions of one key.
    pub async fn purge_history(
        &self,
        request: PurgeHistoryRequest,
        call: Call,
    ) -> Result<PurgeHistoryResponse> {
        self.observed(Rpc::PurgeHistory, call.subject(&request.key), async {
            let granted = self.begin_cluster_change(&call.caller, &request.key, "").await?;
            let router = self.router(granted);
            let key = validate::key(request.key.clone(), self.limits())?;
            describe_change(format!("key {:?}", key.as_str()));

            let node = self.history_member()?.node()?;
            if self.confirmed_history(call.deadline).await?.covering(key.as_bytes()).is_none() {
                let message = "no history policy covers the key, so it has no versions to purge";
                return Err(Error::new(Reason::FailedPrecondition, message));
            }

            let result = router.purge_history(&key, call.deadline).await;
            if let Some(event) = purge_event(&result) {
                node.events().record(event.with_restricted("key", key.as_str()));
            }

            let mut response = PurgeHistoryResponse::default();
            response.purged = result?;
            describe_change(format!("key {:?}: purged {}", key.as_str(), response.purged));
            Ok(response)
        })
        .await
    }
}

/// Commits and audits a `transition` of the policy of `prefix`. Returns its result with the
/// resulting catalog.
async fn change_policy(
    node: &Node,
    router: &Router,
    prefix: &str,
    transition: impl Fn(&mut ClusterState) -> Result<bool, TransitionError> + Send + Sync,
    call: &Call,
) -> Result<(bool, HistoryCatalog)> {
    // After a recovery, only the shards have the policies. Adopt them first, because the shards
    // would ignore a catalog with a lower generation.
    let inherited = if node.meta().state().is_none_or(|state| state.key_history().is_unused()) {
        router.newest_history_catalog(call.deadline).await?
    } else {
        HistoryCatalog::default()
    };

    let change = |state: &mut ClusterState| {
        state.adopt_history(&inherited);
        let before = describe_policy(state.key_history().find(prefix));
        Ok((before, transition(state)?, state.key_history().clone()))
    };
    let (before, result, catalog) = node.meta().change(change).await?;

    let after = describe_policy(catalog.find(prefix));
    describe_change(format!("prefix {prefix:?}: {before} -> {after}"));
    change_committed();
    Ok((result, catalog))
}

/// Waits until the policy `id` of the catalog `generation` is ready. Returns `None` if it is removed.
async fn until_ready(node: &Node, id: u64, generation: u64) -> Option<HistoryPolicy> {
    loop {
        let version = node.meta().version();
        let state = node.meta().state()?;
        let catalog = state.key_history();
        if catalog.generation >= generation && catalog.get(id)?.is_ready() {
            return catalog.get(id).cloned();
        }
        node.meta().changed(version).await;
    }
}

/// Returns the event of a purge, unless the purge has certainly failed.
fn purge_event(result: &Result<u32>) -> Option<Event> {
    let event = |text| Event::new(EventKind::History, text).with("change", "purged");
    match result {
        Ok(count) => Some(event("the history of a key was purged").with("purged", count)),
        Err(error) if error.kind() == Kind::Unknown => {
            Some(event("the history of a key may have been purged").with("outcome", "unknown"))
        }
        Err(_) => None,
    }
}

fn invalid(field: &'static str, problem: &str) -> Error {
    Error::new(Reason::InvalidRequest, format!("{field} {problem}")).with("field", field)
}

fn check_prefix(prefix: Option<&str>) -> Result<()> {
    let most = HistoryPolicy::PREFIX_BYTES_MAX;
    match prefix.map(str::len) {
        None => Err(invalid("prefix", "is required; the empty prefix covers all keys")),
        Some(bytes) if bytes > most => {
            Err(invalid("prefix", &format!("has {bytes} bytes; a policy allows at most {most}")))
        }
        Some(_) => Ok(()),
    }
}

fn check_limits(limits: HistoryLimits) -> Result<()> {
    if let Some(versions) = limits.versions.filter(|it| !HistoryPolicy::VERSIONS.contains(it)) {
        let (least, most) = HistoryPolicy::VERSIONS.into_inner();
        let problem = format!("is {versions}; a key keeps {least} to {most}, including the newest");
        return Err(invalid("versions", &problem));
    }
    if limits.keep_seconds == Some(0) {
        return Err(invalid("keep_seconds", "is 0; it must be at least 1"));
    }
    Ok(())
}

fn describe_request(limits: HistoryLimits) -> String {
    let versions = limits.versions.map(|count| format!("versions {count}"));
    let keep = limits.keep_seconds.map(|seconds| format!("keep_seconds {seconds}"));
    versions.into_iter().chain(keep).collect::<Vec<_>>().join(", ")
}

fn describe_policy(policy: Option<&HistoryPolicy>) -> String {
    match policy {
        Some(policy) => {
            format!("versions {}, keep_seconds {}", policy.versions, policy.keep_seconds)
        }
        None => "no policy".to_owned(),
    }
}

fn to_message(policy: &HistoryPolicy, size_bytes: Option<u64>, node: &Node) -> v1::HistoryPolicy {
    let mut message = v1::HistoryPolicy::default();
    message.prefix.clone_from(&policy.prefix);
    message.versions = policy.versions;
    message.keep_seconds = policy.keep_seconds;
    message.ready = policy.is_ready();
    message.earliest_ms = policy.earliest_ms(now_ms(node));
    message.size_bytes = size_bytes;
    message
}

fn now_ms(node: &Node) -> u64 {
    node.events().now().as_millis()
}

/// Returns when to stop waiting for shards, early enough to respond before the call's deadline.
fn shard_deadline(call: &Call) -> Instant {
    let now = Instant::now();
    now + SHARD_WAIT_MAX.min(call.deadline.saturating_duration_since(now) / 2)
}
