//! Sends the catalog of history policies to the shards, collects their sizes, and purges keys.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::cluster::HistoryCatalog;
use crate::command::{KeyHistoryCommand, Outcome};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router, rejection_error, wait};
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::types::Key;

/// How long a listing waits for the sizes, in addition to the round trip.
const SIZES_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a purge is retried in a closed shard.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

impl Router {
    /// Returns the status of one replica of every shard.
    async fn history_statuses(&self, deadline: Instant) -> Result<Vec<HistoryStatus>> {
        let read = Read::history_statuses();
        self.across_switches(async |slices| {
            let shards = (slices, slices.shards().collect());
            let gathered = self.gather(&read, shards, Freshness::Stale, deadline).await?;
            Ok(gathered.into_complete()?.into_iter().flatten().collect())
        })
        .await
    }
}

#[easy_ext::ext(RouterHistoryPoliciesExt)]
pub impl Router {
    /// Sends a changed catalog to the shards of both layouts, so that it applies to the next write.
    /// Errors are ignored, because each shard's leader also follows the cluster's catalog.
    async fn publish_history(&self, catalog: &HistoryCatalog, deadline: Instant) {
        if catalog.is_unused() {
            return;
        }

        let published = self.live_shards().map(async |shard| {
            let command = KeyHistoryCommand::SetCatalog(catalog.clone());
            wait(shard.propose_command(command.into())?, deadline).await
        });
        join_all(published).await;
    }

    /// Returns the estimated bytes of one replica of each policy in `ids`. The map is empty if a
    /// shard does not respond promptly.
    async fn history_sizes(&self, ids: &[u64], deadline: Instant) -> BTreeMap<u64, u64> {
        if ids.is_empty() {
            return BTreeMap::new();
        }

        let timeout = SIZES_TIMEOUT + self.base_route().round_trip_allowance();
        let deadline = deadline.min(Instant::now() + timeout);
        let Ok(shards) = self.history_statuses(deadline).await else { return BTreeMap::new() };

        let total = |id| shards.iter().map(|shard| shard.size(id)).fold(0, u64::saturating_add);
        ids.iter().map(|&id| (id, total(id))).collect()
    }

    /// Returns the newest catalog that a shard has applied.
    ///
    /// # Errors
    ///
    /// The error of a shard that has no available replica.
    async fn newest_history_catalog(&self, deadline: Instant) -> Result<HistoryCatalog> {
        let catalogs = self.history_statuses(deadline).await?.into_iter().map(|it| it.catalog);
        Ok(catalogs.max_by_key(|catalog| catalog.generation).unwrap_or_default())
    }

    /// Deletes the past versions of `key`, and returns their number.
    ///
    /// # Errors
    ///
    /// As [`Router::put`].
    async fn purge_history(&self, key: &Key, deadline: Instant) -> Result<u32> {
        loop {
            let outcome = self.across_switches(async |_| {
                let command = KeyHistoryCommand::Purge { key: key.clone() };
                wait(self.shard(key.as_bytes()).propose_command(command.into())?, deadline).await
            });

            match outcome.await? {
                Outcome::Purged { count } => return Ok(count),
                Outcome::Closed if Instant::now() + CLOSED_PAUSE < deadline => {
                    sleep(CLOSED_PAUSE).await;
                }
                Outcome::Closed => {
                    let message = "the shard is being split or restored; retry the purge later";
                    return Err(Error::new(Reason::NotServing, message));
                }
                other => return Err(rejection_error(other, None)),
            }
        }
    }
}
