//! Exports the keys and leases of etcd mode at one revision.
//!
//! Leases have no history, so they are read from a view, which also determines the revision. The
//! keys are then read from the history, because a view expires and keeps memtables in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_core::command::etcd::{KeySpan, RangeQuery, Record, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use kvstore_storage::util::coding::Cursor;
use tokio::time::{Instant, sleep};

use super::{BACKOFF_MAX, Snapshot, SnapshotGuard, new_id};
use crate::router::etcd::EtcdResult;
use crate::router::{EtcdFailure, Freshness, RangeReader, Router};
use crate::shard::export::{ExportOutcome, ExportRequest, ExportedRow};

/// How long an export waits for a quorum. This outlasts an ordinary election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// A part of the store. All leases precede the keys.
pub enum EtcdExportItem {
    /// A lease, with its granted TTL in seconds.
    Lease { id: u64, ttl: u32 },
    /// A key that the exported revision has deleted.
    Deleted(Key),
    /// A key that exists. Its lease may have ended, because large leases end over several revisions.
    Key(Record),
}

/// The state of an export.
pub struct EtcdExport<'a> {
    router: &'a Router,
    revision: Revision,
    /// Released once `requests` is empty.
    view: Option<RetainedView<'a>>,
    /// The outstanding reads of the view.
    requests: Vec<ExportRequest>,
    keys: RangeReader,
}

struct RetainedView<'a> {
    snapshot: Snapshot,
    _release: SnapshotGuard<'a>,
}

impl<'a> EtcdExport<'a> {
    /// Starts an export of the current revision. Without a quorum, exports the local replica as etcd
    /// does, because operators then need a snapshot most. `timeout` limits the first read.
    pub async fn start(router: &'a Router, timeout: Duration) -> EtcdResult<Self> {
        let view = RetainedView::take(router).await?;

        let shard = router.etcd().etcd_shard().id();
        let deadline = Instant::now() + timeout;
        let page = router
            .snapshots()
            .export(&view.snapshot, shard, ExportRequest::Summary, deadline)
            .await?;
        let ExportOutcome::Summary(summary) = page.outcome else { return Err(malformed().into()) };
        let revision = summary.position.next.saturating_sub(1);

        let requests = vec![
            ExportRequest::Changes { number: revision, skip: 0 },
            ExportRequest::Leases { start: 0 },
        ];
        let all = RangeQuery::new(KeySpan::Range { start: Vec::new(), end: None });
        let keys = RangeReader::retained(all, revision);
        Ok(Self { router, revision, view: Some(view), requests, keys })
    }

    /// Returns the exported revision.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Reads a page of about 4 MiB at most, or returns `None` after the last page. Compact does not
    /// affect an export, but the export fails if its revision is trimmed from the history.
    pub async fn next(&mut self, deadline: Instant) -> EtcdResult<Option<Vec<EtcdExportItem>>> {
        if let Some((view, request)) = self.view.as_ref().zip(self.requests.pop()) {
            // The revision of a restore is a discontinuity, and has no deletes.
            let shard = self.router.etcd().etcd_shard().id();
            let page =
                self.router.snapshots().export(&view.snapshot, shard, request, deadline).await?;
            if let ExportOutcome::More(request) = page.outcome {
                self.requests.push(request);
            }
            return Ok(Some(decode_items(&page.rows).ok_or_else(malformed)?));
        }

        self.view = None;
        if self.keys.is_done() {
            return Ok(None);
        }
        let records = self.keys.next(self.router, deadline).await?;
        Ok(Some(records.into_iter().map(EtcdExportItem::Key).collect()))
    }
}

impl<'a> RetainedView<'a> {
    fn new(router: &'a Router, snapshot: Snapshot) -> Self {
        Self { _release: SnapshotGuard { router, id: Some(snapshot.id) }, snapshot }
    }

    async fn take(router: &'a Router) -> EtcdResult<Self> {
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        loop {
            let error = match Box::pin(Self::take_current(router, deadline)).await {
                Err(EtcdFailure::Store(error)) if lacks_quorum(&error) => error,
                result => return result,
            };

            if Instant::now() + BACKOFF_MAX >= deadline {
                return Ok(Self::take_local(router, error)?);
            }
            sleep(BACKOFF_MAX).await;
        }
    }

    async fn take_current(router: &'a Router, deadline: Instant) -> EtcdResult<Self> {
        // This read makes a new shard enter etcd mode.
        router.etcd().etcd_revisions(Freshness::Linearizable, deadline).await?;
        Ok(Self::new(router, router.snapshots().snapshot(deadline).await?))
    }

    /// Takes a view without a read barrier. Fails with `cause` if this node has no replica.
    fn take_local(router: &'a Router, cause: Error) -> Result<Self> {
        let shard = router.etcd().etcd_shard();
        let Some(handle) = shard.read_handle(Freshness::Stale) else { return Err(cause) };
        let id = new_id();
        let snapshot = Snapshot { id, slices: router.slices(), positions: BTreeMap::new() };
        let view = Self::new(router, snapshot);

        // A closed shard has only a part of a restore or a migration.
        handle.check_open(Freshness::Linearizable)?;
        handle.keep_view(id)?;
        handle.check_open(Freshness::Linearizable)?;

        tracing::warn!(%cause, "the etcd snapshot uses the local replica, and may lack recent writes");
        Ok(view)
    }
}

fn lacks_quorum(error: &Error) -> bool {
    matches!(error.reason(), Reason::NoLeader | Reason::NoQuorum | Reason::DeadlineExceeded)
}

fn decode_items(rows: &[u8]) -> Option<Vec<EtcdExportItem>> {
    let mut cursor = Cursor::new(rows);
    let mut items = Vec::new();
    while !cursor.is_empty() {
        items.push(match ExportedRow::read(&mut cursor)? {
            ExportedRow::Lease { id, ttl, .. } => EtcdExportItem::Lease { id, ttl },
            ExportedRow::Absent { key } => EtcdExportItem::Deleted(Key::new(key.to_owned()).ok()?),
            ExportedRow::Document { .. } | ExportedRow::Shard(_) => continue,
            ExportedRow::Policies(_)
            | ExportedRow::Timeline { .. }
            | ExportedRow::Version { .. } => return None,
        });
    }
    Some(items)
}

fn malformed() -> Error {
    Error::new(Reason::Internal, "the shard returned a malformed export page")
}
