//! ListTenants. It reads only below the prefixes that the caller may read, so neither a page token nor
//! the length of a page reveals another tenant.

use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_core::types::KEY_BYTES_MAX;
use kvstore_db::router::{ListedTenant, PageTokens, Router, TokenLayout};
use kvstore_net::proto::v1::{ListTenantsRequest, ListTenantsResponse, TenantUsage};
use prost::Message as _;
use tokio::time::Instant;

use super::{invalid, to_message};
use crate::Api;
use crate::call::Call;
use crate::kv::query::may_read_prefix;

const LIMIT_DEFAULT: u32 = 1_000;
const LIMIT_MAX: u32 = 10_000;

/// A page ends with the read that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

impl Api {
    /// Reads one page of the tenants whose keys the caller may read.
    pub async fn list_tenants(
        &self,
        request: ListTenantsRequest,
        call: Call,
    ) -> Result<ListTenantsResponse> {
        let prefix = request.prefix.as_str();
        self.observed(Rpc::ListTenants, call.subject(prefix), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            let limit = request.limit.unwrap_or(LIMIT_DEFAULT);
            if !(1..=LIMIT_MAX).contains(&limit) {
                return Err(invalid(
                    "limit",
                    &format!("limit is {limit}; it must be 1 to {LIMIT_MAX}"),
                ));
            }
            if prefix.len() > KEY_BYTES_MAX {
                let message =
                    format!("prefix has {} bytes; the maximum is {KEY_BYTES_MAX}", prefix.len());
                return Err(invalid("prefix", &message));
            }
            let read_start = |position: &[u8]| String::from_utf8(position.to_vec()).ok();
            let start = tokens(prefix).decode(&request.page_token, read_start)?.unwrap_or_default();

            let state = self.confirmed_state(call.deadline).await?;
            if state.quotas().quotas.is_empty() {
                return Ok(ListTenantsResponse::default());
            }

            call.memory.reserve_response(3 * PAGE_BYTES, call.deadline).await?;
            let page = read_page(router, state.quotas(), prefix, start, limit as usize, &call);
            Ok(call.memory.settle(Box::pin(page).await?))
        })
        .await
    }
}

async fn read_page(
    router: &Router,
    catalog: &QuotaCatalog,
    prefix: &str,
    start: String,
    limit: usize,
    call: &Call,
) -> Result<ListTenantsResponse> {
    let now = Instant::now();
    let halfway = now + call.deadline.saturating_duration_since(now) / 2;
    let mut parts = readable_parts(&call.caller, prefix);
    parts.retain(|part| start < *part || start.starts_with(part));

    let mut response = ListTenantsResponse::default();
    let mut is_finished = false;
    for part in &parts {
        let mut next = Some(part.max(&start).clone());
        while let Some(start) = next {
            if is_finished {
                response.next_page_token = tokens(prefix).encode(start.as_bytes());
                return Ok(response);
            }

            let wanted = limit - response.tenants.len();
            let page =
                router.usage().tenant_page(catalog, part, &start, wanted, call.deadline).await?;
            response
                .tenants
                .extend(page.tenants.into_iter().map(|it| describe(it, page.is_counted)));

            next = page.next;
            is_finished = response.tenants.len() >= limit
                || response.encoded_len() >= PAGE_BYTES
                || Instant::now() >= halfway;
        }
    }
    Ok(response)
}

/// Returns the disjoint prefixes below `prefix` that `caller` may read, in order.
fn readable_parts(caller: &Caller, prefix: &str) -> Vec<String> {
    match caller.rights() {
        Some(rights) if !may_read_prefix(caller, prefix.as_bytes()) => {
            rights.read.prefixes().iter().filter(|own| own.starts_with(prefix)).cloned().collect()
        }
        _ => vec![prefix.to_owned()],
    }
}

fn describe(tenant: ListedTenant<'_>, is_counted: bool) -> TenantUsage {
    TenantUsage {
        prefix: tenant.prefix,
        quota: Some(to_message(tenant.quota, is_counted)),
        keys: tenant.usage.keys,
        bytes: tenant.usage.bytes,
        index_bytes: tenant.usage.index_bytes,
        history_bytes: tenant.usage.history_bytes,
        full: tenant.is_full,
    }
}

/// Returns the codec of the tokens, which have the first tenant of the next page.
fn tokens(prefix: &str) -> PageTokens {
    PageTokens::new(TokenLayout::ChecksumFirst, prefix, &[])
}
