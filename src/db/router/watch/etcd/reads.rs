//! The reads of etcd watches: the revision at which they start, and old changes that the feed no
//! longer has.

use std::time::Duration;

use kvstore_core::command::etcd::Revision;
use kvstore_core::error::{Error, Kind, Result};
use tokio::time::{Instant, sleep};

use super::super::READ_WITHIN;
use super::super::feed::{ChangeList, READ_BYTES};
use crate::router::{Etcd, EtcdFailure, EtcdResult, Freshness, RevisionBounds};

/// The pause before a failed catch-up read is retried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a watch waits for a quorum before it uses a stale revision. This covers an election.
const QUORUM_WITHIN: Duration = Duration::from_secs(3);

/// The result of a catch-up read.
pub(super) enum OldChanges {
    /// At least one change, starting at the requested revision.
    Found(ChangeList),
    /// The changes before this revision were trimmed.
    TrimmedBefore(Revision),
    /// No replica can serve the read at the moment.
    Unavailable,
}

impl Etcd<'_> {
    /// Reads changes from the change log. Fails only if retrying is pointless.
    pub(super) async fn old_changes(self, from: Revision) -> Result<OldChanges> {
        let read = self.router.watches().with_read_permit(
            self.router.account.as_ref(),
            move |router| async move {
                let shard = router.etcd().etcd_shard().id();
                if let Some(changes) = router.watches().hub.large_changes.get(shard, from) {
                    return Ok(OldChanges::Found(changes));
                }

                let read = router
                    .watches()
                    .changes_of(
                        router.slices(),
                        shard,
                        (from, READ_BYTES),
                        Freshness::Stale,
                        READ_WITHIN,
                    )
                    .await?;
                match read.changes.filter(|changes| !changes.rows.is_empty()) {
                    Some(changes) => Ok(OldChanges::Found(
                        router.watches().hub.large_changes.decode(shard, &changes),
                    )),
                    // The replica is behind the one that the feed reads.
                    None if read.next <= from => Ok(OldChanges::Unavailable),
                    None => Box::pin(router.etcd().trimmed_before(from)).await,
                }
            },
        );

        match read.await {
            Ok(OldChanges::Unavailable) => {}
            Err(error) if is_transient(&error) => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
        Ok(OldChanges::Unavailable)
    }

    pub(super) async fn trimmed_before(self, missing: Revision) -> Result<OldChanges> {
        match self.etcd_revisions(Freshness::Stale, Instant::now() + READ_WITHIN).await {
            Ok(bounds) => {
                Ok(OldChanges::TrimmedBefore(bounds.compacted.unwrap_or(0).max(missing + 1)))
            }
            Err(EtcdFailure::Rejected(_)) => Ok(OldChanges::Unavailable),
            Err(EtcdFailure::Store(error)) => Err(error),
        }
    }

    /// Reads the revisions for a new watch or a progress request.
    ///
    /// The read is linearizable, because a follower acknowledges a forwarded write before applying
    /// it, and a client's watch must start after its own writes. Without a quorum any replica's
    /// revisions are used, because etcd also creates watches without a leader.
    pub async fn etcd_watch_bounds(self, deadline: Instant) -> EtcdResult<RevisionBounds> {
        let halfway = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let quorum_deadline = halfway.min(Instant::now() + QUORUM_WITHIN);

        match self.etcd_revisions(Freshness::Linearizable, quorum_deadline).await {
            Err(EtcdFailure::Store(error)) if is_transient(&error) => {
                Box::pin(self.etcd_revisions(Freshness::Stale, deadline)).await
            }
            bounds => bounds,
        }
    }
}

/// True if a read that has failed with `error` may succeed later.
pub const fn is_transient(error: &Error) -> bool {
    matches!(error.kind(), Kind::Unavailable | Kind::Overloaded | Kind::Deadline | Kind::Unknown)
}
