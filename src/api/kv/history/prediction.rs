//! Predicts which tenants a new history policy blocks. The policy records a version of every existing
//! key, which about doubles the bytes that a quota counts.

use kvstore_core::cluster::{HistoryPolicy, KeyScope, QuotaCatalog};
use kvstore_core::error::Result;
use kvstore_db::state_machine::quotas::backfill_bytes;
use kvstore_net::proto::admin::{BlockedTenant, PredictHistoryRequest, PredictHistoryResponse};
use kvstore_net::proto::v1::{GetUsageRequest, ListTenantsRequest, TenantUsage};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio::time::{Instant, timeout_at};

use crate::Api;
use crate::call::Call;
use crate::kv::scopes::parse_scope;

/// The number of tenants that a response names.
const LISTED_MAX: usize = 100;

/// The highest limit of `GetUsage` and `ListTenants`.
const PAGE_ITEMS_MAX: u32 = 10_000;

impl Api {
    /// Finds the tenants that the policy of `request` would bring to their byte limit.
    pub async fn predict_history(
        &self,
        request: PredictHistoryRequest,
        call: Call,
    ) -> Result<PredictHistoryResponse> {
        let PredictHistoryRequest { prefix, pattern, delimiter, .. } = &request;
        let scope =
            parse_scope(prefix.as_deref(), pattern, delimiter, HistoryPolicy::SCOPE_BYTES_MAX)?;
        self.history_member()?;
        let state = self.confirmed_state(call.deadline).await?;

        let mut response = PredictHistoryResponse::default();
        let mut quotas = state.quotas().quotas.iter();
        let is_limited = quotas.any(|it| it.max_bytes.is_some() && it.scope.overlaps(&scope));
        if !is_limited || state.key_history().find(&scope).is_some() {
            response.complete = true;
            return Ok(response);
        }

        // A partial result must reach the client before its deadline.
        let now = Instant::now();
        let end = now + call.deadline.saturating_duration_since(now) * 3 / 4;
        let search = Search { api: self, scope: &scope, call: &call };
        let outcome = timeout_at(end, Box::pin(search.run(state.quotas(), &mut response))).await;
        response.complete = outcome.ok().transpose()?.is_some();
        Ok(response)
    }
}

/// A search for the tenants that a policy for `scope` blocks.
struct Search<'a> {
    api: &'a Api,
    scope: &'a KeyScope,
    call: &'a Call,
}

impl Search<'_> {
    async fn run(&self, quotas: &QuotaCatalog, found: &mut PredictHistoryResponse) -> Result<()> {
        let start = self.scope.literal_prefix();
        let mut request = ListTenantsRequest::default();

        // The tenants that enclose the scope.
        let mut lengths: Vec<_> =
            quotas.tenants(start.as_bytes()).map(|(it, _)| it.len()).collect();
        lengths.retain(|length| *length < start.len());
        request.limit = Some(1);
        for length in lengths {
            start[..length].clone_into(&mut request.prefix);
            let first =
                self.api.list_tenants(request.clone(), self.call.clone()).await?.tenants.pop();
            if let Some(tenant) = first.filter(|tenant| tenant.prefix == request.prefix) {
                self.examine(tenant, found).await?;
            }
        }

        // The tenants within it.
        start.clone_into(&mut request.prefix);
        request.limit = Some(PAGE_ITEMS_MAX);
        loop {
            let page = self.api.list_tenants(request.clone(), self.call.clone()).await?;
            for tenant in page.tenants {
                self.examine(tenant, found).await?;
            }
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }

    async fn examine(&self, tenant: TenantUsage, found: &mut PredictHistoryResponse) -> Result<()> {
        let Some(max_bytes) = tenant.quota.and_then(|it| it.max_bytes) else { return Ok(()) };
        let name = tenant.prefix.as_bytes();
        let now = SystemClock.now();

        // Most tenants stay below their limit even if the policy covers all of their keys.
        let documents = tenant.bytes.saturating_sub(tenant.index_bytes + tenant.history_bytes);
        let mut added = backfill_bytes(tenant.keys, documents, now);
        if tenant.bytes + added < max_bytes || !self.scope.overlaps_prefix(name) {
            return Ok(());
        }
        if !self.scope.contains(name) {
            let (keys, bytes) = self.covered_size(&tenant.prefix).await?;
            added = added.min(backfill_bytes(keys, bytes, now));
        }
        if added == 0 || tenant.bytes + added < max_bytes {
            return Ok(());
        }

        found.count += 1;
        if found.tenants.len() < LISTED_MAX {
            let blocked = BlockedTenant {
                prefix: tenant.prefix,
                bytes: tenant.bytes,
                predicted_bytes: tenant.bytes + added,
                max_bytes,
            };
            found.tenants.push(blocked);
        }
        Ok(())
    }

    /// Returns the keys and bytes of `tenant` that are in the scope, by a depth-first search of its
    /// folders. Folders that a listing omits count as covered.
    async fn covered_size(&self, tenant: &str) -> Result<(u64, u64)> {
        let mut request = GetUsageRequest { limit: Some(PAGE_ITEMS_MAX), ..Default::default() };
        if let KeyScope::Pattern(pattern) = self.scope {
            request.delimiter = pattern.delimiter().into();
        }

        // One of the two prefixes starts with the other, because the tenant overlaps the scope.
        let start = std::cmp::max_by_key(tenant, self.scope.literal_prefix(), |it| it.len());
        let mut pending = vec![start.to_owned()];
        let (mut keys, mut bytes) = (0, 0);
        while let Some(prefix) = pending.pop() {
            request.prefix = prefix;
            let usage = self.api.get_usage(request.clone(), self.call.clone()).await?;

            let mut covered = Vec::new();
            if self.scope.contains(request.prefix.as_bytes()) {
                covered.extend(usage.total);
            } else {
                covered.extend(usage.other);
                for folder in usage.folders {
                    if self.scope.contains(folder.prefix.as_bytes()) {
                        covered.push(folder);
                    } else if self.scope.overlaps_prefix(folder.prefix.as_bytes()) {
                        pending.push(folder.prefix);
                    }
                }
            }
            keys += covered.iter().map(|folder| folder.keys).sum::<u64>();
            bytes += covered.iter().map(|folder| folder.bytes).sum::<u64>();
        }
        Ok((keys, bytes))
    }
}
