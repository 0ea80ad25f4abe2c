//! Finds the largest folders of the cluster with a two-round distributed top-k query.
//!
//! In the first round, each node reports the folders that it can isolate within its work limit
//! (`shard/usage`). If that leaves keys unassigned, a folder's sum may lack some shards, so a second
//! round measures the most promising folders in all shards.

use futures::future::BoxFuture;
use kvstore_core::error::Result;
use tokio::time::Instant;

use super::typed_read::Read;
use super::{Freshness, Router};
use crate::shard::usage::{UsageQuery, UsageReport};

/// Reports the usage of folders and tenants.
#[derive(Clone, Copy)]
pub struct UsageReports<'a> {
    pub(super) router: &'a Router,
}

impl<'a> UsageReports<'a> {
    /// Runs `query` on one current replica of every shard.
    async fn usage_reports(self, query: UsageQuery, deadline: Instant) -> Result<Vec<UsageReport>> {
        let read = &Read::usage(query);
        self.router
            .across_switches(|slices| async move {
                let shards = (slices, slices.shards().collect());
                self.router
                    .gather(read, shards, Freshness::Linearizable, deadline)
                    .await?
                    .into_complete()
            })
            .await
    }

    /// Measures the keys with `prefix`, and lists the `limit` largest folders.
    pub fn folder_usage(
        self,
        prefix: String,
        delimiter: u8,
        limit: usize,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<UsageReport>> {
        Box::pin(async move {
            let mut query = UsageQuery { prefix, delimiter, candidates: Vec::new() };
            let mut report = UsageReport::default();
            for part in self.usage_reports(query.clone(), deadline).await? {
                report.merge(part);
            }
            report.compact();

            query.candidates = report.candidates(limit);
            if !query.candidates.is_empty() {
                report.correct(&self.usage_reports(query, deadline).await?);
            }

            report.keep_largest(limit);
            Ok(report)
        })
    }
}
