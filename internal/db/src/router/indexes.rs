//! Distributes the catalog of secondary indexes to the shards, runs their builds, and collects their
//! progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::typed_read::Read;
use super::{Freshness, Router, wait};
use crate::cluster::{Capability, ClusterState, IndexCatalog, VersionGate as _};
use crate::command::IndexCommand;
use crate::error::Result;
use crate::node::Node;
use crate::prelude::*;
use crate::shard::{BuildState, Shard};
use crate::state_machine::indexes::ShardCatalog;
use crate::telemetry::Metrics;

/// How long a request waits for an unavailable shard.
const SHARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of one step of a build, so that a shard without a quorum does not block other builds.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of build steps that one node runs at a time. This bounds the memory of builds.
pub(super) const STEPS_MAX: usize = 4;

/// The progress of an index's build, over all shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexProgress {
    pub shards: u32,
    /// The number of shards whose build is complete.
    pub ready: u32,
    /// The number of shards that did not respond.
    pub unavailable: u32,
    /// The number of existing documents that have been indexed.
    pub documents: u64,
}

impl Router {
    /// Returns the number of shards, and the catalogs of those that respond.
    async fn shard_catalogs(&self, deadline: Instant) -> Result<(u32, Vec<ShardCatalog>)> {
        let read = Read::index_catalogs();
        let deadline = shard_deadline(deadline);

        self.across_switches(async |slices| {
            let shards = (slices, slices.shards().collect());
            let gathered = self.gather(&read, shards, Freshness::Stale, deadline).await?;
            Ok((slices.count, gathered.result.into_iter().flatten().collect()))
        })
        .await
    }
}

#[easy_ext::ext(RouterIndexesExt)]
pub impl Router {
    /// Sends a changed catalog to all shards, so that the next query sees the change, even after a
    /// switch. Errors are ignored, because `maintain_catalogs` updates the remaining shards.
    async fn publish_indexes(&self, catalog: &IndexCatalog, deadline: Instant) {
        if catalog.is_unused() {
            return;
        }

        let deadline = shard_deadline(deadline);
        let published = self.live_shards().map(async |shard| {
            wait(shard.propose_command(IndexCommand::SetCatalog(catalog.clone()).into())?, deadline)
                .await
        });
        join_all(published).await;
    }

    /// Returns the progress of each index in `catalog`, by id.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    async fn index_progress(
        &self,
        catalog: &IndexCatalog,
        deadline: Instant,
    ) -> Result<BTreeMap<u64, IndexProgress>> {
        if catalog.indexes.is_empty() {
            return Ok(BTreeMap::new());
        }

        let (shards, catalogs) = self.shard_catalogs(deadline).await?;
        let responded = u32::try_from(catalogs.len()).expect("the shard count fits in a u32");

        let progress = catalog.indexes.iter().map(|(&id, definition)| {
            let mut progress =
                IndexProgress { shards, unavailable: shards - responded, ..Default::default() };
            for index in catalogs.iter().filter_map(|catalog| catalog.find(id, definition)) {
                progress.ready += u32::from(index.is_ready());
                progress.documents += index.documents;
            }
            (id, progress)
        });
        Ok(progress.collect())
    }

    /// Returns the newest catalog that an available shard has applied.
    ///
    /// # Errors
    ///
    /// As [`Self::index_progress`].
    async fn newest_catalog(&self, deadline: Instant) -> Result<IndexCatalog> {
        let (_, catalogs) = self.shard_catalogs(deadline).await?;
        let newest = catalogs.iter().max_by_key(|catalog| catalog.generation);
        Ok(newest.map(ShardCatalog::definitions).unwrap_or_default())
    }
}

/// Leaves time to respond to the client after a shard has timed out.
fn shard_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + SHARD_TIMEOUT.min(deadline.saturating_duration_since(now) / 3)
}

/// Takes steps until the shard needs no more, or until one fails.
pub(super) async fn maintain_shard(
    shard: &Shard,
    node: Arc<Node>,
    metrics: &Metrics,
    steps: &Semaphore,
) {
    let mut build = BuildState::default();
    loop {
        let permit = steps.acquire().await;
        let started = Instant::now();
        let step = timeout(STEP_TIMEOUT, step(shard, &node, &mut build)).await;
        drop(permit);

        match step {
            Ok(Ok(true)) if node.has_active_clients(metrics) => {
                // Pausing for as long as the step took leaves half of the shard's time to clients.
                build.is_pipelined = false;
                sleep(started.elapsed()).await;
            }
            Ok(Ok(true)) => build.is_pipelined = true,
            Ok(Err(error)) => {
                logging::debug!(shard = %shard.id(), %error, "index maintenance failed; will retry");
                return;
            }
            Ok(Ok(false)) | Err(_) => return,
        }
    }
}

/// Takes the next step for one shard. Returns false if there was nothing to do.
async fn step(shard: &Shard, node: &Node, build: &mut BuildState) -> Result<bool> {
    let state = node.meta().state().filter(|state| state.has_capability(Capability::Indexes));
    let Some(state) = state else { return Ok(false) };

    // Usually this node's copy of the cluster state only lags, and the transition changes nothing.
    if let Some(newer) = shard.newer_catalog(state.indexes()) {
        let adopt = |state: &mut ClusterState| {
            state.adopt_indexes(&newer);
            Ok(())
        };
        node.meta().change(adopt).await?;
        return Ok(false);
    }

    shard.advance_indexes(state.indexes(), build).await
}
