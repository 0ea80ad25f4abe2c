//! The catalog of quotas, and the list of tenants with their usage.

use std::sync::Arc;

use futures::future::BoxFuture;
use kvstore_core::cluster::{ClusterState, Quota, QuotaCatalog};
use kvstore_core::command::{Command, QuotaCommand};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use crate::node::quotas::ReachedLimits;
use crate::raft::Replica;
use crate::router::catalogs::Catalog;
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router, UsageReports};
use crate::shard::ReadHandle;
use crate::shard::tenant_reads::{PAGE_TENANTS_MAX, QuotaQuery, QuotaReading};
use crate::state_machine::quotas::rows::{TenantRow, Usage};

/// A tenant that has a quota and data.
pub struct ListedTenant<'a> {
    /// The prefix of its keys.
    pub prefix: String,
    /// The quota that applies.
    pub quota: &'a Quota,
    /// The sum of all shards' counters.
    pub usage: Usage,
    /// True if the usage has reached a limit.
    pub is_full: bool,
}

/// Consecutive tenants.
pub struct TenantPage<'a> {
    /// The tenants in order. There may be none, even if more pages follow.
    pub tenants: Vec<ListedTenant<'a>>,
    /// The start of the next page, or `None` after the last page.
    pub next: Option<String>,
    /// True if all shards have counted their keys.
    pub is_counted: bool,
}

/// Runs `query` on this node's replicas. Blocks on disk reads.
pub(in crate::router) fn local_reading(
    query: &QuotaQuery,
    handles: &[(ShardId, ReadHandle)],
) -> Result<QuotaReading> {
    let mut reading = QuotaReading::default();
    for (_, handle) in handles {
        reading.merge(handle.read_quotas(query)?, query);
    }
    Ok(reading)
}

/// Returns the first possible tenant after that of `row`.
pub(super) fn successor(row: &TenantRow) -> String {
    format!("{}\0", row.tenant)
}

impl Catalog for QuotaCatalog {
    fn of(state: &ClusterState) -> &Self {
        state.quotas()
    }

    fn of_replica(replica: &Replica) -> Option<Arc<Self>> {
        Some(Arc::clone(&replica.state().quotas()?.catalog))
    }

    async fn of_shards(router: &Router, deadline: Instant) -> Result<Vec<Self>> {
        let (_, readings) =
            router.catalogs().read_available(&Read::quotas(QuotaQuery::Catalog), deadline).await?;
        Ok(readings.into_iter().map(|reading| reading.catalog).collect())
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn adopt_into(&self, state: &mut ClusterState) {
        state.adopt_quotas(self);
    }

    fn command(&self) -> Command {
        QuotaCommand::SetCatalog(self.clone()).into()
    }
}

impl<'a> UsageReports<'a> {
    /// Runs `query` on each shard.
    fn read_quotas(
        self,
        query: QuotaQuery,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<QuotaReading>> {
        // Any replica may report the status, because a restore sets quotas in closed shards.
        let is_page = matches!(query, QuotaQuery::Page { .. });
        let freshness = if is_page { Freshness::Linearizable } else { Freshness::Stale };

        Box::pin(async move {
            let read = Read::quotas(query.clone());
            let parts = self.router.across_switches(async |slices| {
                let shards = (slices, slices.shards().collect());
                self.router.gather(&read, shards, freshness, deadline).await?.into_complete()
            });

            let mut reading = QuotaReading::default();
            for part in parts.await? {
                reading.merge(part, &query);
            }
            Ok(reading)
        })
    }

    /// True if every shard confirms in time that it has counted its keys for `catalog`.
    pub async fn has_counted(self, catalog: &QuotaCatalog, deadline: Instant) -> bool {
        let reading = self.read_quotas(QuotaQuery::Tenants(Vec::new()), deadline).await;
        reading.is_ok_and(|reading| reading.is_counted(catalog.generation))
    }

    /// Lists at most `limit` of the tenants that start with `prefix`, from the tenant `start`.
    ///
    /// # Errors
    ///
    /// The error of an unavailable shard.
    pub async fn tenant_page<'c>(
        self,
        catalog: &'c QuotaCatalog,
        prefix: &str,
        start: &str,
        limit: usize,
        deadline: Instant,
    ) -> Result<TenantPage<'c>> {
        let query = QuotaQuery::Page {
            prefix: prefix.to_owned(),
            start: start.max(prefix).to_owned(),
            limit: limit.min(PAGE_TENANTS_MAX),
        };
        let reading = self.read_quotas(query, deadline).await?;

        let list = |TenantRow { tenant, usage, .. }| {
            let quota = catalog.quota_of(tenant.as_bytes()).filter(|_| usage.bytes > 0)?;
            let is_full = ReachedLimits::of(quota, usage.into()).any();
            Some(ListedTenant { prefix: tenant, quota, usage, is_full })
        };
        Ok(TenantPage {
            next: reading.rows.last().filter(|_| reading.is_truncated).map(successor),
            is_counted: reading.is_counted(catalog.generation),
            tenants: reading.rows.into_iter().filter_map(list).collect(),
        })
    }
}
