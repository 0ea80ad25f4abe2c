//! Limits the snapshots that clients keep open through this node.
//!
//! A client has no way to close a snapshot except by reading its last page, so abandoned snapshots
//! are normal. When a client reaches its snapshot limit, the node therefore releases that client's
//! oldest snapshot instead of returning an error. Other clients' snapshots are never affected.
//! The snapshot of a `Scan` ends with its stream, so those snapshots have their own limit, without eviction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::budget::{Budget, Charge, Share};
use kvstore_db::router::{HeldSnapshot, Query, Router, Snapshot};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use crate::memory::CallMemory;

/// Maximum number of open snapshots that were taken through one node. A single client may hold at
/// most half of them.
const SNAPSHOTS_MAX: usize = 128;

/// Maximum number of a node's streams that hold a snapshot. A single client may have half of them.
const STREAMS_MAX: usize = 1024;

/// Number of evicted snapshots that a node remembers, so that it can explain why they are gone.
const EVICTED_MAX: usize = 4096;

/// A snapshot expires after this long without a read.
pub(super) const IDLE_MAX: Duration = Duration::from_mins(1);

/// The snapshots that were taken through this node and have not expired.
pub(crate) struct OpenSnapshots {
    budget: Arc<Budget>,
    streams: Arc<Budget>,
    /// For each snapshot, the guard that counts it against the limit, and its expiry time.
    open: Mutex<BTreeMap<Uuid, (Charge, Instant)>>,
    /// The latest snapshots that were closed because their client had too many, oldest first.
    evicted: Mutex<VecDeque<Uuid>>,
}

impl Default for OpenSnapshots {
    fn default() -> Self {
        let budget = Budget::new("open snapshots per node", "snapshots", SNAPSHOTS_MAX);
        let streams = Budget::new("scans with a snapshot per node", "scans", STREAMS_MAX);
        Self { budget, streams, open: Mutex::default(), evicted: Mutex::default() }
    }
}

impl OpenSnapshots {
    /// Takes a snapshot of the range of `query` for the client of a call.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the snapshot limit is reached and the client has no older snapshot to release.
    /// Also returns the errors of [`kvstore_db::router::Snapshots::snapshot`].
    pub(super) async fn take(
        &self,
        router: &Router,
        query: &Query,
        memory: &CallMemory,
        deadline: Instant,
    ) -> Result<Snapshot> {
        let charge = self.charge(router, memory)?;
        let snapshot = router.snapshots().snapshot_for(query, deadline).await?;
        if let Some(charge) = charge {
            self.open.lock().insert(snapshot.id, (charge, Instant::now() + IDLE_MAX));
        }
        Ok(snapshot)
    }

    /// As [`Self::take`], for a stream. Also returns the guard that counts it against the limit.
    pub(super) async fn hold(
        &self,
        router: &Router,
        query: &Query,
        memory: &CallMemory,
        deadline: Instant,
    ) -> Result<(HeldSnapshot, Option<Charge>)> {
        let account = memory.account().map(|it| self.streams.account(it.client()));
        let charge = account.map(|account| account.charge(1, Share::Half)).transpose()?;
        Ok((router.snapshots().hold(query, deadline).await?, charge))
    }

    fn charge(&self, router: &Router, memory: &CallMemory) -> Result<Option<Charge>> {
        let Some(client) = memory.account().map(|it| it.client()) else { return Ok(None) };
        let (account, now) = (self.budget.account(client), Instant::now());
        let mut open = self.open.lock();
        open.retain(|_, (_, expires)| *expires > now);
        let error = match account.charge(1, Share::Half) {
            Ok(charge) => return Ok(Some(charge)),
            Err(error) => error,
        };
        let own = open.iter().filter(|(_, (charge, _))| charge.account().client() == client);
        let Some((&oldest, _)) = own.min_by_key(|(_, (_, expires))| *expires) else {
            return Err(error);
        };
        router.snapshots().end_snapshot(oldest, Duration::ZERO);
        let mut evicted = self.evicted.lock();
        if evicted.len() == EVICTED_MAX {
            evicted.pop_front();
        }
        evicted.push_back(oldest);
        Ok(open.remove(&oldest).map(|(charge, _)| charge))
    }

    /// If a read failed because this node evicted `snapshot`, adds that cause to `error`. The
    /// router does not know about evictions, so its error only lists the possible causes.
    pub(super) fn explain(&self, snapshot: Option<Uuid>, error: Error) -> Error {
        let was_evicted = |id| self.evicted.lock().contains(&id);
        if error.reason() != Reason::SnapshotGone || !snapshot.is_some_and(was_evicted) {
            return error;
        }
        let message = format!(
            "the snapshot was closed because its client opened too many newer snapshots; a client can keep at most {} open on a node; start again without page_token",
            SNAPSHOTS_MAX / 2
        );
        Error::new(Reason::SnapshotGone, message)
    }

    /// Records that the snapshot `id` expires after the given duration, unless it is read again.
    pub(super) fn expires(&self, id: Uuid, after: Duration) {
        if let Some((_, expires)) = self.open.lock().get_mut(&id) {
            *expires = Instant::now() + after;
        }
    }

    /// Releases the snapshot `id` on all nodes once it has been idle for the given duration.
    pub(super) fn end(&self, router: &Router, id: Uuid, after: Duration) {
        self.expires(id, after);
        router.snapshots().end_snapshot(id, after);
    }
}
