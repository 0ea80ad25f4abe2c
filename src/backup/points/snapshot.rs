//! Takes and reads the snapshots of continuous backup, from the archiver's thread.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_core::cluster::{ClusterState, SwitchRecord};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::node::ShardRoute;
use kvstore_db::router::{Router, Snapshot};
use kvstore_db::shard::export::{ExportOutcome, ExportPage, ExportRequest, page_bytes};
use kvstore_db::state_machine::Changes;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::format::PointShard;
use crate::Agent;

/// Maximum number of pages that are read concurrently.
pub(super) const READS_MAX: usize = 4;

/// Timeout for a snapshot, and for one page excluding its transfer.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the router's reads.
#[derive(Clone)]
pub(super) struct Reads {
    pub(super) agent: Agent,
    pub(super) router: Router,
    /// The node's runtime, if the writer has another. Peer connections must not depend on a runtime
    /// that blocks on the target.
    pub(super) runtime: Option<Handle>,
}

/// A snapshot of all shards, which is released when it is dropped.
pub(super) struct PointSnapshot {
    pub(super) reads: Reads,
    pub(super) views: Snapshot,
}

impl Reads {
    pub(super) async fn snapshot(&self) -> Result<PointSnapshot> {
        let take =
            |router: Router, deadline| async move { router.snapshots().snapshot(deadline).await };
        Ok(PointSnapshot { reads: self.clone(), views: self.run(0, take).await? })
    }

    /// Reads about `bytes` of a retired change log. Returns `None` if the change `from` is gone.
    pub(super) async fn retired_log(
        &self,
        shard: ShardId,
        from: u64,
        bytes: usize,
    ) -> Result<Option<Changes>> {
        let read = |router: Router, deadline| async move {
            router.read_retired_log(shard, from, bytes, deadline).await
        };
        self.run(bytes, read).await
    }

    /// Runs a read whose response has up to about `bytes`.
    pub(super) async fn run<T, F>(
        &self,
        bytes: usize,
        read: impl FnOnce(Router, Instant) -> F,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let deadline = Instant::now() + READ_TIMEOUT + ShardRoute::transfer_time(bytes);
        let read = Box::pin(read(self.router.clone(), deadline));
        let Some(runtime) = &self.runtime else { return read.await };

        let result = AbortOnDropHandle::new(runtime.spawn(read)).await;
        result.unwrap_or_else(|_| Err(Error::new(Reason::NotServing, "the node is stopping")))
    }
}

impl PointSnapshot {
    pub(super) async fn summarize(&self) -> Result<Vec<PointShard>> {
        let summarize = async |shard: &ShardId| {
            let page = self.export(shard.0, ExportRequest::Summary).await?;
            let ExportOutcome::Summary(summary) = page.outcome else {
                return Err(unexpected_page());
            };
            Ok(PointShard { shard: shard.0, summary, lists_leases: false })
        };

        let mut shards = Vec::new();
        for chunk in self.views.shards().collect::<Vec<_>>().chunks(READS_MAX) {
            shards.extend(try_join_all(chunk.iter().map(summarize)).await?);
        }
        Ok(shards)
    }

    /// Returns the switches from the layout of `earlier` to that of this snapshot, or `None` unless
    /// they are all recorded.
    pub(super) async fn switches_since(
        &self,
        earlier: &[PointShard],
    ) -> Result<Option<Vec<SwitchRecord>>> {
        if self.views.shards().eq(PointShard::ids(earlier)) {
            return Ok(Some(Vec::new()));
        }

        let state = self.cluster_state().await?;
        let switches = state.switches();
        let first = switches.iter().position(|it| it.sources.ids().eq(PointShard::ids(earlier)));
        let last = switches.iter().position(|it| it.targets.ids().eq(self.views.shards()));

        let range = first.zip(last).filter(|(first, last)| first <= last);
        Ok(range.map(|(first, last)| switches[first..=last].to_vec()))
    }

    /// Returns a cluster state that has this snapshot's layout, or a later layout.
    async fn cluster_state(&self) -> Result<Arc<ClusterState>> {
        let node = Arc::clone(self.reads.agent.node()?);
        if let Some(state) = node.meta().state()
            && state.current_groups().ids().eq(self.views.shards())
        {
            return Ok(state);
        }

        let confirm = |_, deadline| async move {
            let state = timeout_at(deadline, node.meta().confirmed()).await;
            state
                .map_err(|_| Error::new(Reason::NoQuorum, "reading the cluster state timed out"))?
        };
        self.reads.run(0, confirm).await
    }

    /// Resets the idle time of every view.
    pub(super) async fn keep_alive(&self) -> Result<()> {
        let read = |shard: &ShardId| self.export(shard.0, ExportRequest::Keys(Vec::new()));
        for chunk in self.views.shards().collect::<Vec<_>>().chunks(READS_MAX) {
            try_join_all(chunk.iter().map(read)).await?;
        }
        Ok(())
    }

    pub(super) async fn export(&self, shard: u32, request: ExportRequest) -> Result<ExportPage> {
        let snapshot = self.views.clone();
        let export = |router: Router, deadline| async move {
            router.snapshots().export(&snapshot, ShardId(shard), request, deadline).await
        };
        self.reads.run(page_bytes(), export).await
    }
}

impl Drop for PointSnapshot {
    fn drop(&mut self) {
        let runtime = self.reads.runtime.clone().or_else(|| Handle::try_current().ok());
        if let Some(runtime) = runtime {
            let _context = runtime.enter();
            self.reads.router.snapshots().end_snapshot(self.views.id, Duration::ZERO);
        }
    }
}

pub(super) fn unexpected_page() -> Error {
    Error::new(Reason::Internal, "a node returned the wrong kind of export page")
}
