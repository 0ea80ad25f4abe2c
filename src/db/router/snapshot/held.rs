//! Snapshots that last for a streaming call.
//!
//! A view expires after a minute without a read. A client can work through its receive buffer for much
//! longer than that without the stream advancing, so a task reads the snapshot meanwhile.

use std::time::Duration;

use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, KeyRange};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use super::{SnapshotGuard, Snapshots};
use crate::raft::types::spawn;
use crate::router::{PageLimits, Query, Router};

const RENEW_EVERY: Duration = Duration::from_secs(20);

/// The renewals stop after this long without progress, because a view keeps SSTables from being deleted.
const STALLED_MAX: Duration = Duration::from_hours(1);

/// A snapshot that is renewed in the background, and released when it is dropped.
pub struct HeldSnapshot {
    router: Router,
    id: Uuid,
    /// The cheapest query that reads all views of the snapshot.
    probe: Query,
    renewals: Option<AbortOnDropHandle<()>>,
}

impl Snapshots<'_> {
    /// As [`Self::snapshot_for`], for a snapshot that lasts as long as the result.
    pub async fn hold(self, query: &Query, deadline: Instant) -> Result<HeldSnapshot> {
        let id = self.snapshot_for(query, deadline).await?.id;
        let KeyRange { start, end } = query.range();
        let probe =
            Query::of_bounds(start.to_vec(), end.map(<[u8]>::to_vec), Direction::Forward, true);
        Ok(HeldSnapshot { router: self.router.charging(None), id, probe, renewals: None })
    }
}

impl HeldSnapshot {
    /// Returns the snapshot id.
    pub const fn id(&self) -> Uuid {
        self.id
    }

    /// Keeps the snapshot for another hour. Call this after each page.
    pub fn extend(&mut self) {
        let (router, id, probe) = (self.router.clone(), self.id, self.probe.clone());
        let until = Instant::now() + STALLED_MAX;

        self.renewals = Some(AbortOnDropHandle::new(spawn(async move {
            while Instant::now() < until {
                sleep(RENEW_EVERY).await;
                let (limits, deadline) =
                    (PageLimits { items: 1, bytes: 1 }, Instant::now() + RENEW_EVERY);
                // Ignore errors, because the stream's next page reports a lost snapshot.
                let _ =
                    router.snapshots().page_of_snapshot(id, probe.clone(), limits, deadline).await;
            }
        })));
    }
}

impl Drop for HeldSnapshot {
    fn drop(&mut self) {
        drop(SnapshotGuard { router: &self.router, id: Some(self.id) });
    }
}
