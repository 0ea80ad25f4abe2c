//! Builds the status of this node, and the lists of the cluster's nodes and shards.

use std::collections::HashMap;

use futures::future::join;
use kvstore_api::admin::member::SPLITTING;
use kvstore_api::admin::split;
use kvstore_core::access::Grant;
use kvstore_core::error::Result;
use kvstore_core::telemetry::Status::Up;
use kvstore_net::proto::admin::{ListNodesResponse, ListShardsResponse, Shard, StatusResponse};
use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::maintenance::cluster_health;
use super::{AdminApi, Operations};

/// A second attempt to measure the shards is needed only if the layout switches during the first.
const MEASURE_ATTEMPTS: u32 = 2;

impl AdminApi {
    /// Returns this node's status. If the disk hangs, omits the parts that depend on it.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    pub(super) async fn describe(&self, granted: Grant) -> Result<StatusResponse> {
        self.api.check_running()?;
        let Operations { health, observer, .. } = &*self.operations;
        let admin = self.clone();
        let storage = observer.inspector().disk_reads.run(health, move || admin.describe_storage());
        let storage = storage.await?;

        let not_ready_reason = match (health.why_not_ready(), &storage) {
            (reason, Some(_)) => reason,
            (reason, None) => Some(format!(
                "{}; storage details are missing, because the disk does not respond",
                reason.as_deref().unwrap_or("the node is recovering")
            )),
        };
        let backups = self.cluster().backups().unwrap_or_default();
        Ok(StatusResponse {
            node: self.node_id().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            engine: self.api.node().environment.kind().to_owned(),
            ready: not_ready_reason.is_none(),
            not_ready_reason: not_ready_reason.unwrap_or_default(),
            shards: self.api.router(granted).shard_count(),
            uptime_seconds: self.api.uptime().as_secs_f64(),
            backup_seconds: backups.made_ms as f64 / 1_000.0,
            backup_trouble: backups.trouble.unwrap_or_default(),
            alarms: observer.alarms(),
            now_ms: SystemClock.now().as_millis(),
            ..storage.unwrap_or_default()
        })
    }

    /// Lists the members. This node only guesses the leaders of remote shards. During a cordon it
    /// queries them, because operators wait for the cordoned node's count to reach zero.
    pub(super) async fn nodes(&self, granted: Grant) -> ListNodesResponse {
        let mut listing = self.cluster().nodes();
        if cluster_health(self).unwrap_or_default().nodes.iter().any(|node| node.cordoned)
            && let Ok(ListShardsResponse { shards }) = self.shards(granted).await
        {
            for node in &mut listing.nodes {
                node.leaders = shards.iter().map(|shard| u32::from(shard.leader == node.id)).sum();
            }
        }
        listing
    }

    /// Returns the fields of the status that may have to wait for the disk.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    fn describe_storage(&self) -> StatusResponse {
        let status = self.api.node().environment.status();
        let statistics = status.figures.into_iter();
        StatusResponse {
            writable: status.writable && self.operations.health.overall().status == Up,
            disk_bytes: self.api.node().disk_bytes() as f64,
            memory_bytes: status.memory_bytes as f64,
            engine_figures: statistics.map(|(name, value)| (name.to_owned(), value)).collect(),
            damage: self.cluster().damage(),
            ..StatusResponse::default()
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    pub(super) async fn shards(&self, granted: Grant) -> Result<ListShardsResponse> {
        let (shards, reported) = join(self.measure_shards(granted), self.reported_progress()).await;
        let mut shards = shards?;

        let keys: f64 = shards.iter().map(|shard| shard.keys).sum();
        let estimate = || Some(self.cluster().split_keys_copied()? as f64 / keys.max(1.0));
        let progress = reported.or_else(estimate).unwrap_or(0.0).min(1.0);
        for change in shards.iter_mut().filter_map(|shard| shard.change.as_mut()) {
            if change.step == SPLITTING {
                change.progress = progress;
            }
        }
        Ok(ListShardsResponse { shards })
    }

    /// Returns the progress of a running resharding, if its coordinator reports it.
    async fn reported_progress(&self) -> Option<f64> {
        let member = self.cluster().as_member()?;
        let state = member.state().ok()?;
        split::describe(member.node().ok()?, &state).await?.progress
    }

    /// Lists the shards with the sizes and leaders that their replicas report. A switch changes the
    /// meaning of shard numbers, so statistics that may belong to another layout are discarded.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    async fn measure_shards(&self, granted: Grant) -> Result<Vec<Shard>> {
        let router = self.api.router(granted);
        for _ in 0..MEASURE_ATTEMPTS {
            let count = router.shard_count();
            let mut shards = self.cluster().shards();
            let figures = router.figures().await;

            // Only a member's listing is known to cover all shards.
            let differs = self.cluster().as_member().is_some() && shards.len() != count as usize;
            if differs || router.shard_count() != count {
                continue;
            }

            let figures: HashMap<u32, _> =
                figures?.into_iter().map(|it| (it.shard.0, it)).collect();
            for shard in &mut shards {
                let Some(figures) = figures.get(&shard.id) else { continue };
                shard.keys = figures.keys as f64;
                shard.bytes = figures.bytes as f64;
                if let Some(leader) = &figures.leader {
                    shard.leader.clone_from(&leader.0);
                }
            }
            return Ok(shards);
        }
        Ok(self.cluster().shards())
    }
}
