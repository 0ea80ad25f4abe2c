//! Takes and reads the snapshots of continuous backup, from the archiver's thread.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::format::PointShard;
use crate::error::{Error, Reason, Result};
use crate::node::ShardRoute;
use crate::prelude::*;
use crate::router::{Router, Snapshot};
use crate::shard::export::{ExportOutcome, ExportPage, ExportRequest, page_bytes};
use crate::types::ShardId;

/// Maximum number of pages that are read concurrently.
pub(super) const READS_MAX: usize = 4;

/// Timeout for a snapshot, and for one page excluding its transfer.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the router's reads.
#[derive(Clone)]
pub(super) struct Reads {
    pub(super) router: Router,
    /// The node's runtime, if the writer has another. Peer connections must not depend on a runtime
    /// that blocks on the target.
    pub(super) runtime: Option<Handle>,
}

/// A snapshot of all shards, which is released when it is dropped.
pub(super) struct PointSnapshot {
    reads: Reads,
    pub(super) views: Snapshot,
}

impl Reads {
    pub(super) async fn snapshot(&self) -> Result<PointSnapshot> {
        let take = |router: Router, deadline| async move { router.snapshot(deadline).await };
        Ok(PointSnapshot { reads: self.clone(), views: self.run(0, take).await? })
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

    pub(super) async fn export(&self, shard: u32, request: ExportRequest) -> Result<ExportPage> {
        let snapshot = self.views.clone();
        let export = |router: Router, deadline| async move {
            router.export(&snapshot, ShardId(shard), request, deadline).await
        };
        self.reads.run(page_bytes(), export).await
    }
}

impl Drop for PointSnapshot {
    fn drop(&mut self) {
        let runtime = self.reads.runtime.clone().or_else(|| Handle::try_current().ok());
        if let Some(runtime) = runtime {
            let _context = runtime.enter();
            self.reads.router.end_snapshot(self.views.id, Duration::ZERO);
        }
    }
}

pub(super) fn unexpected_page() -> Error {
    Error::new(Reason::Internal, "a node returned the wrong kind of export page")
}
