//! Reports whose data uses the space: the largest folders, and the tenants near their quotas.

use std::time::Duration;

use kvstore_net::Client;
use kvstore_net::proto::v1::{
    FolderUsage, GetUsageRequest, ListQuotasRequest, ListTenantsRequest, TenantUsage,
};
use kvstore_tools::args::Connection;
use kvstore_tools::output::{count, quoted, size};
use serde_json::Value;
use tokio::time::timeout;

use crate::admin::mark_estimate;
use crate::findings::Finding;
use crate::folder_usage;
use crate::shell::prefix_option;

/// The levels of folders to list, and the folders on each level.
const LEVELS_MAX: usize = 3;
const FOLDERS_SHOWN: u32 = 3;

const TENANTS_SHOWN: usize = 5;

/// A tenant is near its quota at this percentage of a limit.
const NEAR_PERCENT: u64 = 80;

/// The pages of tenants to check, and their size.
const PAGES_MAX: u32 = 20;
const PAGE_TENANTS: u32 = 10_000;

/// Timeout for listing the quotas, which needs a meta quorum and must not delay the report of an
/// outage. The tenants have the client's timeout, because a page can be large.
const QUOTAS_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest folders at the top, and within each folder that dominates its level.
#[derive(Default)]
pub(super) struct LargestFolders {
    folders: Vec<FolderUsage>,
    pub(super) lines: Vec<String>,
}

impl LargestFolders {
    /// Measures the folders if one of the `findings` is about disk space.
    pub(super) async fn explain(connection: &Connection, findings: &[Finding]) -> Self {
        let mut largest = Self::default();
        if !findings.iter().any(|it| matches!(it.name.as_str(), "disk_full" | "disk_filling")) {
            return largest;
        }

        let client = connection.client();
        let mut request = GetUsageRequest { limit: Some(FOLDERS_SHOWN), ..Default::default() };
        for _ in 0..LEVELS_MAX {
            let usage = match client.get_usage(request.clone()).await {
                Ok(usage) => usage,
                Err(failure) => {
                    largest.lines.push(format!("note: cannot list the largest folders: {failure}"));
                    break;
                }
            };
            let Some(first) = usage.folders.first() else { break };

            largest.add_level(&request.prefix, &usage.folders);
            if usage.total.is_some_and(|total| first.bytes < total.bytes / 2) {
                break;
            }
            request.prefix.clone_from(&first.prefix);
        }
        largest
    }

    fn add_level(&mut self, prefix: &str, folders: &[FolderUsage]) {
        let describe = |it: &FolderUsage| {
            format!("{} {}", quoted(&it.prefix), mark_estimate(size(it.bytes), !it.estimated))
        };
        let listed: Vec<_> = folders.iter().map(describe).collect();
        let within =
            if prefix.is_empty() { String::new() } else { format!(" in {}", quoted(prefix)) };

        self.lines.push(format!("largest folders{within}: {}", listed.join(", ")));
        self.folders.extend_from_slice(folders);
    }

    pub(super) fn to_json(&self) -> Value {
        self.folders.iter().map(folder_usage::to_json).collect()
    }
}

/// Returns findings for the readable tenants that are near or at their quotas.
pub(super) async fn check_tenants(client: &Client, nodes: &[&str]) -> Vec<Finding> {
    match timeout(QUOTAS_TIMEOUT, client.list_quotas(ListQuotasRequest::default())).await {
        Ok(Ok(listed)) if listed.quotas.is_empty() => return Vec::new(),
        Ok(Ok(_)) => {}
        Ok(Err(failure)) => return vec![tenants_unchecked(&failure.to_string(), nodes)],
        Err(_) => {
            let cause = format!("no response within {QUOTAS_TIMEOUT:?}");
            return vec![tenants_unchecked(&cause, nodes)];
        }
    }

    let mut full = FullestTenants::default();
    let mut near = FullestTenants::default();
    let mut request = ListTenantsRequest { limit: Some(PAGE_TENANTS), ..Default::default() };
    let mut unchecked = None;
    for _ in 0..PAGES_MAX {
        let page = match client.list_tenants(request.clone()).await {
            Ok(page) => page,
            Err(failure) => {
                unchecked = Some(tenants_unchecked(&failure.to_string(), nodes));
                break;
            }
        };

        for tenant in &page.tenants {
            let group = if tenant.full { &mut full } else { &mut near };
            group.add(tenant);
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }

    let full = full.finding("tenant_full", "at the quota, and cannot add data", nodes);
    let near = near.finding("tenant_filling", "near the quota", nodes);
    [full, near, unchecked].into_iter().flatten().collect()
}

fn tenants_unchecked(cause: &str, nodes: &[&str]) -> Finding {
    let text = format!("cannot check the quotas of the tenants: {cause}");
    let remedy = "when the meta group and all shards have a leader, run kvstore quota tenants";
    Finding::warn("tenants_unchecked", nodes, text, remedy)
}

/// Counts tenants that use much of their quotas, and describes the fullest.
#[derive(Default)]
struct FullestTenants {
    count: u64,
    /// Descriptions, by descending percentage.
    shown: Vec<(u64, String)>,
    /// The percentage of bytes and the prefix of the fullest tenant that a purge would help.
    fullest_with_history: Option<(u64, String)>,
}

impl FullestTenants {
    fn add(&mut self, tenant: &TenantUsage) {
        let Some(quota) = &tenant.quota else { return };
        let percent =
            |used: u64, max: u64| used.saturating_mul(100).checked_div(max).unwrap_or(100);
        let bytes = quota.max_bytes.map(|max| (percent(tenant.bytes, max), size(max)));
        let keys = quota.max_keys.map(|max| (percent(tenant.keys, max), count(max, "key", "keys")));
        let bytes_percent = bytes.as_ref().map_or(0, |(percent, _)| *percent);
        let Some((percent, limit)) = bytes.max(keys) else { return };
        if percent < NEAR_PERCENT && !tenant.full {
            return;
        }

        let mut history = String::new();
        if bytes_percent >= NEAR_PERCENT && tenant.history_bytes > 0 {
            history = format!(
                "; {} of its {} are history",
                size(tenant.history_bytes),
                size(tenant.bytes)
            );
            let candidate = Some((bytes_percent, tenant.prefix.clone()));
            self.fullest_with_history = self.fullest_with_history.take().max(candidate);
        }

        let text = format!("{} ({percent} % of {limit}{history})", quoted(&tenant.prefix));
        let position = self.shown.partition_point(|(other, _)| *other >= percent);
        self.shown.insert(position, (percent, text));
        self.shown.truncate(TENANTS_SHOWN);
        self.count += 1;
    }

    fn finding(self, name: &str, state: &str, nodes: &[&str]) -> Option<Finding> {
        let shown: Vec<_> = self.shown.into_iter().map(|(_, text)| text).collect();
        let tenants = count(self.count, "tenant is", "tenants are");
        let text = format!("{tenants} {state}: {}", shown.join(", "));
        let purge = self.fullest_with_history.map(|(_, prefix)| {
            format!(
                " and then their history with `kvstore history purge {}`",
                prefix_option(&prefix)
            )
        });
        let remedy = format!(
            "delete keys{}, or raise the limit with kvstore quota set; kvstore quota tenants lists all tenants",
            purge.unwrap_or_default()
        );
        (self.count > 0).then(|| Finding::warn(name, nodes, text, &remedy))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use kvstore_net::Endpoint;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unresponsive_cluster_is_reported_early() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let client = Client::new([url.parse::<Endpoint>().expect("a URL")], Client::TIMEOUT);
        let started = Instant::now();

        let findings = check_tenants(&client, &["n1"]).await;
        let names: Vec<_> = findings.iter().map(|finding| finding.name.as_str()).collect();
        assert_eq!(names, ["tenants_unchecked"]);
        assert!(started.elapsed() < Client::TIMEOUT);
    }
}
