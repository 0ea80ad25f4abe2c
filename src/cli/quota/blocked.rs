//! Finds the tenants that a new limit would stop, because their existing data has reached it.

use kvstore_core::cluster::KeyPattern;
use kvstore_net::proto::v1::{
    GetUsageRequest, ListQuotasRequest, ListTenantsRequest, SetQuotaRequest,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{count, size};
use serde_json::{Value, json};

use crate::confirmation::Preview;

/// The highest limit of `GetUsage` and `ListTenants`.
const PAGE_ITEMS_MAX: u32 = 10_000;

/// The usage of a tenant.
struct Usage {
    prefix: String,
    keys: u64,
    bytes: u64,
}

/// The tenants at or above the limits of a request.
#[derive(Default)]
pub(super) struct BlockedTenants {
    count: u64,
    largest: Option<Usage>,
}

impl BlockedTenants {
    fn add(&mut self, request: &SetQuotaRequest, usage: Usage) {
        if reaches_limit(request, usage.keys, usage.bytes) {
            self.count += 1;
            if self.largest.as_ref().is_none_or(|largest| largest.bytes < usage.bytes) {
                self.largest = Some(usage);
            }
        }
    }
}

impl Preview<BlockedTenants> {
    /// Examines the tenants of `request`. The index rows and the history of a tenant are known only
    /// if it already has a quota.
    pub(super) async fn of_quota(
        client: &Client,
        request: &SetQuotaRequest,
        pattern: Option<&KeyPattern>,
    ) -> Result<Self, Failure> {
        Self::collect(async |blocked| {
            if let Some(pattern) = pattern {
                return search_pattern(client, request, pattern, blocked).await;
            }
            blocked.add(request, prefix_usage(client, request.prefix()).await?);
            Ok(())
        })
        .await
    }

    /// Returns the action to confirm, or `None` if no tenant is known to be blocked.
    pub(super) fn action(&self, notation: Notation) -> Option<String> {
        let Usage { prefix, keys, bytes } = self.found.largest.as_ref()?;
        let name = if prefix.is_empty() {
            "the entire cluster".to_owned()
        } else {
            notation.quoted_key(prefix)
        };
        let tenants = match self.found.count {
            1 if self.is_complete => name,
            number => format!("{}, such as {name}", self.amount(number, "tenant", "tenants")),
        };
        Some(format!(
            "block the writes that add data to {tenants}, which has reached the limit with {} and {}",
            count(*keys, "key", "keys"),
            size(*bytes)
        ))
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "blockedTenants": self.found.count, "complete": self.is_complete })
    }
}

fn reaches_limit(request: &SetQuotaRequest, keys: u64, bytes: u64) -> bool {
    request.max_keys.is_some_and(|max| keys >= max)
        || request.max_bytes.is_some_and(|max| bytes >= max)
}

async fn prefix_usage(client: &Client, prefix: &str) -> Result<Usage, Failure> {
    let mut request = ListTenantsRequest::default();
    prefix.clone_into(&mut request.prefix);
    request.limit = Some(1);
    let first = client.list_tenants(request).await?.tenants.pop();
    if let Some(tenant) = first.filter(|tenant| tenant.prefix == prefix) {
        return Ok(Usage { prefix: tenant.prefix, keys: tenant.keys, bytes: tenant.bytes });
    }

    let mut request = GetUsageRequest::default();
    prefix.clone_into(&mut request.prefix);
    request.limit = Some(1);
    let total = client.get_usage(request).await?.total.unwrap_or_default();
    Ok(Usage { prefix: prefix.to_owned(), keys: total.keys, bytes: total.bytes })
}

async fn search_pattern(
    client: &Client,
    request: &SetQuotaRequest,
    pattern: &KeyPattern,
    blocked: &mut BlockedTenants,
) -> Result<(), Failure> {
    let quotas = client.list_quotas(ListQuotasRequest::default()).await?.quotas;
    if quotas.iter().any(|quota| quota.pattern == pattern.as_str() && quota.ready) {
        return search_tenants(client, request, pattern, blocked).await;
    }

    // A depth-first search of the folders. One below the limits cannot contain a tenant above them.
    let mut pending = vec![pattern.literal_prefix().to_owned()];
    while let Some(prefix) = pending.pop() {
        let listing = GetUsageRequest {
            prefix,
            delimiter: pattern.delimiter().to_string(),
            limit: Some(PAGE_ITEMS_MAX),
        };

        for folder in client.get_usage(listing).await?.folders {
            let usage = Usage { prefix: folder.prefix, keys: folder.keys, bytes: folder.bytes };
            let name = usage.prefix.as_bytes();
            if pattern.scope(name).is_some() {
                // A quota on the tenant's prefix replaces the limits of the pattern.
                if quotas.iter().all(|quota| quota.prefix.as_ref() != Some(&usage.prefix)) {
                    blocked.add(request, usage);
                }
            } else if pattern.overlaps_prefix(name)
                && reaches_limit(request, usage.keys, usage.bytes)
            {
                pending.push(usage.prefix);
            }
        }
    }
    Ok(())
}

/// Examines the exact usage of the tenants of an existing pattern.
async fn search_tenants(
    client: &Client,
    request: &SetQuotaRequest,
    pattern: &KeyPattern,
    blocked: &mut BlockedTenants,
) -> Result<(), Failure> {
    let mut listing = ListTenantsRequest::default();
    pattern.literal_prefix().clone_into(&mut listing.prefix);
    listing.limit = Some(PAGE_ITEMS_MAX);
    loop {
        let page = client.list_tenants(listing.clone()).await?;
        for tenant in page.tenants {
            if tenant.quota.is_some_and(|quota| quota.pattern == pattern.as_str()) {
                blocked.add(
                    request,
                    Usage { prefix: tenant.prefix, keys: tenant.keys, bytes: tenant.bytes },
                );
            }
        }

        if page.next_page_token.is_empty() {
            return Ok(());
        }
        listing.page_token = page.next_page_token;
    }
}
