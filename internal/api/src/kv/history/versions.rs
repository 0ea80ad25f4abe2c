//! ListVersions, GetVersion and PlanRollback. They need the permission to read all requested keys.

use kvstore_internal_core::operations::Rpc;
use tokio::time::Instant;

use super::errors::{missing_version, no_policy, too_early, unexpected_item};
use crate::access::{Caller, Permission, allow};
use crate::cluster::{ClusterStateHistoryExt as _, HistoryCatalog};
use crate::command::TtlSeconds;
use crate::error::{Error, Reason, Result};
use crate::kv::{json_text, validate};
use crate::prelude::*;
use crate::proto::v1::{
    GetVersionRequest, GetVersionResponse, HistoryOperation, KeyVersion, ListVersionsRequest,
    ListVersionsResponse, PlanRollbackRequest, PlanRollbackResponse, RollbackStep, key_version,
};
use crate::router::{Router, VersionTokens};
use crate::shard::key_history::query::{
    RetainedVersion, VersionDetail, VersionFilter, VersionItem, VersionPage, VersionQuery,
    VersionScope, VersionTask, VersionedKey,
};
use crate::state_machine::key_history::rows::VersionOperation;
use crate::types::{Key, LeaseId, Value, Version};
use crate::util::time::Timestamp;
use crate::{Api, call::Call};

const PAGE_ITEMS_DEFAULT: usize = 100;
pub(super) const PAGE_ITEMS_MAX: usize = 1_000;

/// Maximum size of a page, unless it has a single version.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;

/// Maximum size of the transaction that applies one page of a plan.
const PLAN_BYTES_MAX: usize = 2 * PAGE_BYTES_MAX;

impl Api {
    /// Reads one page of the versions of a key or a prefix.
    pub async fn list_versions(
        &self,
        request: ListVersionsRequest,
        call: Call,
    ) -> Result<ListVersionsResponse> {
        let keys = request.key.as_deref().or(request.prefix.as_deref()).unwrap_or_default();
        self.observed(Rpc::ListVersions, call.subject(keys), async {
            if request.key.is_some() == request.prefix.is_some() {
                let message = "set either key or prefix; the empty prefix lists all keys";
                return Err(Error::new(Reason::InvalidRequest, message).with("field", "key"));
            }

            let key =
                request.key.clone().map(|key| validate::key(key, self.limits())).transpose()?;
            let router = match &key {
                Some(key) => self.router(allow(&call.caller, Permission::Read(key))?),
                None => self.prefix_router(keys, &call.caller)?,
            };

            let ListVersionsRequest { deleted_only, omit_values, .. } = request;
            let since = Timestamp::from_millis(request.since_ms.unwrap_or(0));
            let task = VersionTask::List(VersionFilter { since, deleted_only, omit_values });
            let options = [key.is_some().into(), since.as_millis(), deleted_only.into()];
            let tokens = VersionTokens::new(keys, &options);
            let after = tokens.decode(&request.page_token)?;
            let items_max = page_items(request.limit)?;

            let bytes_max = PAGE_BYTES_MAX.min(self.limits().page_bytes);
            let reserved = bytes_max.max(self.read_bytes(1, omit_values));
            call.memory.reserve_response(reserved, call.deadline).await?;

            let query = |catalog: &HistoryCatalog| {
                let scope = match &key {
                    Some(key) => VersionScope::Keys(vec![locate(catalog, key, Version::ABSENT)?]),
                    None => prefix_scope(catalog, keys)?,
                };
                Ok(VersionQuery { scope, task, after: after.clone(), items_max, bytes_max })
            };
            let page = self.read_history(router, query, call.deadline).await?;

            let mut response = ListVersionsResponse::default();
            response.next_page_token = tokens.encode(page.resume_after.as_ref());
            response.versions = page.items.into_iter().map(describe).collect::<Result<_>>()?;
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Reads one version of a key.
    pub async fn get_version(
        &self,
        request: GetVersionRequest,
        call: Call,
    ) -> Result<GetVersionResponse> {
        self.observed(Rpc::GetVersion, call.subject(&request.key), async {
            let key = validate::key(request.key, self.limits())?;
            let router = self.router(allow(&call.caller, Permission::Read(&key))?);
            call.memory.reserve_response(self.read_bytes(1, false), call.deadline).await?;

            let version = Version(request.version);
            let query =
                |catalog: &HistoryCatalog| Ok(lookup(vec![locate(catalog, &key, version)?]));
            let mut page = self.read_history(router, query, call.deadline).await?;

            let mut response = GetVersionResponse::default();
            response.version = Some(describe(page.items.pop().ok_or_else(unexpected_item)?)?);
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Computes one page of the steps that return a prefix to its state at a time.
    pub async fn plan_rollback(
        &self,
        request: PlanRollbackRequest,
        call: Call,
    ) -> Result<PlanRollbackResponse> {
        let prefix = request.prefix.as_deref().unwrap_or_default();
        self.observed(Rpc::PlanRollback, call.subject(prefix), async {
            if request.prefix.is_none() {
                let message = "prefix is missing; the empty prefix stands for all keys";
                return Err(Error::new(Reason::InvalidRequest, message).with("field", "prefix"));
            }

            let router = self.prefix_router(prefix, &call.caller)?;
            let tokens = VersionTokens::new(prefix, &[request.time_ms]);
            let after = tokens.decode(&request.page_token)?;
            call.memory.reserve_response(PAGE_BYTES_MAX, call.deadline).await?;

            let query = |catalog: &HistoryCatalog| {
                Ok(VersionQuery {
                    scope: self.plan_scope(catalog, prefix, request.time_ms)?,
                    task: VersionTask::Plan(Timestamp::from_millis(request.time_ms)),
                    after: after.clone(),
                    items_max: PAGE_ITEMS_MAX.min(self.limits().batch_entries),
                    bytes_max: PLAN_BYTES_MAX.min(self.limits().batch_bytes),
                })
            };
            let page = self.read_history(router, query, call.deadline).await?;

            let mut response = describe_plan(page.items)?;
            response.next_page_token = tokens.encode(page.resume_after.as_ref());
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Reads a page with optimistic concurrency control over the policies. The read uses this node's
    /// catalog, and is repeated unless a quorum's catalog gives the same query afterwards. A page thus
    /// never lacks versions because its policy was dropped, or because its time has just become too old.
    pub(super) async fn read_history(
        &self,
        router: &Router,
        query_for: impl Fn(&HistoryCatalog) -> Result<VersionQuery>,
        deadline: Instant,
    ) -> Result<VersionPage> {
        let state = self.history_member()?.state()?;
        let mut query = match query_for(state.key_history()) {
            Ok(query) => query,
            Err(_) => query_for(&self.confirmed_history(deadline).await?)?,
        };

        // Each repetition needs another change of the policies before the deadline.
        loop {
            let page = router.read_versions(&query, deadline).await?;
            let confirmed = query_for(&self.confirmed_history(deadline).await?)?;
            if confirmed == query {
                return Ok(page);
            }
            query = confirmed;
        }
    }

    fn prefix_router(&self, prefix: &str, caller: &Caller) -> Result<&Router> {
        let query = self.key_query("", "", Some(prefix), false, true)?;
        Ok(self.router(allow(caller, Permission::ReadRange(query.range()))?))
    }

    /// Returns the scope of a plan, if one policy knows all keys of `prefix` at `time_ms`.
    fn plan_scope(
        &self,
        catalog: &HistoryCatalog,
        prefix: &str,
        time_ms: u64,
    ) -> Result<VersionScope> {
        let policy = catalog.covering(prefix.as_bytes());
        let policy = policy.ok_or_else(|| no_policy("the entire prefix"))?;
        let now = self.history_member()?.node()?.settings().clock.now();

        match policy.earliest_ms(now.as_millis()) {
            Some(earliest_ms) if time_ms < earliest_ms => Err(too_early(time_ms, earliest_ms)),
            Some(_) => Ok(VersionScope::Prefixes(vec![(policy.id, prefix.to_owned())])),
            None => {
                let message = "the history policy is still recording the existing values; a prefix can only return to a time after that has finished";
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }
}

/// Finds the policy of `key`.
pub(super) fn locate(
    catalog: &HistoryCatalog,
    key: &Key,
    version: Version,
) -> Result<VersionedKey> {
    let policy = catalog.covering(key.as_bytes()).ok_or_else(|| no_policy("the key"))?;
    Ok(VersionedKey::new(policy.id, key.clone(), version))
}

/// Returns the query for one version of each key.
pub(super) const fn lookup(keys: Vec<VersionedKey>) -> VersionQuery {
    VersionQuery {
        scope: VersionScope::Keys(keys),
        task: VersionTask::Get,
        after: None,
        items_max: PAGE_ITEMS_MAX,
        bytes_max: PAGE_BYTES_MAX,
    }
}

/// Intersects `prefix` with each policy.
fn prefix_scope(catalog: &HistoryCatalog, prefix: &str) -> Result<VersionScope> {
    let policies = catalog.policies.iter().filter(|policy| policy.overlaps(prefix.as_bytes()));
    let parts: Vec<_> =
        policies.map(|it| (it.id, prefix.max(it.prefix.as_str()).to_owned())).collect();
    if parts.is_empty() {
        return Err(no_policy("any key of the prefix"));
    }
    Ok(VersionScope::Prefixes(parts))
}

fn page_items(limit: Option<u32>) -> Result<usize> {
    let items = limit.map_or(PAGE_ITEMS_DEFAULT, |limit| limit as usize);
    if (1..=PAGE_ITEMS_MAX).contains(&items) {
        return Ok(items);
    }

    let message = format!("limit is {items}; it must be 1 to {PAGE_ITEMS_MAX}");
    Err(Error::new(Reason::InvalidLimit, message).with("max", PAGE_ITEMS_MAX))
}

/// Unpacks the result of a lookup of `version`.
pub(super) fn retained(version: Version, detail: VersionDetail) -> Result<RetainedVersion> {
    match detail {
        VersionDetail::Retained(retained) => Ok(retained),
        VersionDetail::Missing(others) => Err(missing_version(version, &others)),
        _ => Err(unexpected_item()),
    }
}

fn describe(VersionItem { position, detail }: VersionItem) -> Result<KeyVersion> {
    let RetainedVersion { row, is_removal, previous, is_truncated } =
        retained(position.version, detail)?;
    let attribution = row.attribution.fields();

    let mut version = KeyVersion::default();
    version.key = position.key.into_string();
    version.version = position.version.0;
    version.previous_version = previous.map(|previous| previous.0);
    version.truncated = is_truncated;

    version.time_ms = attribution.time.as_millis();
    attribution.user.clone_into(&mut version.user);
    attribution.comment.clone_into(&mut version.comment);
    version.restored_version = attribution.restored_version.map(|restored| restored.0);
    version.set_operation(match row.operation {
        VersionOperation::Put | VersionOperation::Delete if attribution.is_rollback => {
            HistoryOperation::Rollback
        }
        VersionOperation::Existing => HistoryOperation::Existing,
        VersionOperation::Put => HistoryOperation::Put,
        VersionOperation::Patch => HistoryOperation::Patch,
        VersionOperation::Add => HistoryOperation::Add,
        VersionOperation::Delete => HistoryOperation::Delete,
        VersionOperation::Expire => HistoryOperation::Expire,
        VersionOperation::LeaseEnd => HistoryOperation::LeaseEnd,
    });

    version.deleted = is_removal;
    version.ttl = row.ttl.map(TtlSeconds::get);
    version.lease = row.lease.map(LeaseId::get);
    version.content = match row.value {
        Some(Value::Json(text)) => Some(key_version::Content::Value(json_text(text)?)),
        Some(Value::Raw(bytes)) => Some(key_version::Content::Raw(bytes)),
        None => None,
    };
    Ok(version)
}

fn describe_plan(items: Vec<VersionItem>) -> Result<PlanRollbackResponse> {
    let mut plan = PlanRollbackResponse::default();
    for VersionItem { position, detail } in items {
        let key = position.key.into_string();
        match detail {
            VersionDetail::Step { current, .. } => {
                let mut step = RollbackStep::default();
                step.key = key;
                step.to_version = Some(position.version.0);
                step.if_version = Some(current.0);
                plan.steps.push(step);
            }
            VersionDetail::Unreachable => plan.unreachable_keys.push(key),
            VersionDetail::Leased => plan.leased_keys.push(key),
            VersionDetail::Retained(_) | VersionDetail::Missing(_) => return Err(unexpected_item()),
        }
    }
    Ok(plan)
}
