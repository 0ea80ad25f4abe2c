//! Change log positions that identify their history, similar to an index and a term in Raft.
//!
//! A sequence number alone is ambiguous: after a data directory is replaced with an older copy, the
//! shard assigns the same numbers to different changes. A position therefore includes a checksum of
//! the preceding change log row. The row contains its timestamp and the total size of all earlier
//! rows, so the checksum differs even if clients repeat the same writes after the rollback.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::Watches;
use crate::router::Freshness;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::state_machine::Changes;

/// Maximum number of rows that a node reads concurrently to compute their checksums.
const READS_MAX: usize = 16;

/// The retry delay for a client whose deadline passed while it waited for other reads.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A position between two rows of a shard's change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::router) struct Position {
    /// The sequence number of the next change.
    pub(super) next: u64,
    /// The checksum of the row `next - 1`. `None` at the start of the log, if the row was trimmed,
    /// or in a token of format 1.
    pub(super) checksum: Option<NonZeroU32>,
}

impl Position {
    /// A position that is in no change log, so a watcher at this position resets.
    pub(super) const INVALID: Self = Self { next: 0, checksum: None };
}

/// Returns the checksum of a change log row. Tokens store it, so the algorithm must not change.
pub(super) fn checksum(row: &[u8]) -> NonZeroU32 {
    NonZeroU32::new(crc32c::crc32c(row)).unwrap_or(NonZeroU32::MIN)
}

/// Where a shard's change log is stored.
#[derive(Clone, Copy)]
enum Log {
    /// In the replicas of this layout. A read fails if the layout is outdated.
    Live(ShardMap),
    Retired,
}

/// A node's shared state for position lookups.
pub(super) struct Lookups {
    /// The last known end of each shard's change log, so that polls and snapshots of an idle shard
    /// do not reread its last row, which may be large.
    ends: Mutex<BTreeMap<ShardId, Position>>,
    permits: Semaphore,
}

impl Default for Lookups {
    fn default() -> Self {
        Self { ends: Mutex::default(), permits: Semaphore::new(READS_MAX) }
    }
}

impl Lookups {
    /// Lowers the number of concurrent reads. Call this before the first lookup.
    pub(super) fn limit_reads(&self, reads: usize) {
        self.permits.forget_permits(self.permits.available_permits().saturating_sub(reads));
    }

    /// Removes the positions of other layouts.
    pub(super) fn retain(&self, slices: ShardMap) {
        self.ends.lock().retain(|shard, _| slices.contains(*shard));
    }
}

impl Watches<'_> {
    /// Converts each shard's next sequence number into a position.
    pub(in crate::router) async fn end_positions(
        self,
        slices: ShardMap,
        ends: Vec<(ShardId, u64)>,
        deadline: Instant,
    ) -> Result<Vec<Position>> {
        let positions = ends.into_iter().map(|(shard, next)| async move {
            let position = self.position(Log::Live(slices), shard, next, deadline).await?;
            self.hub.lookups.ends.lock().insert(shard, position);
            Ok(position)
        });
        try_join_all(positions).await
    }

    /// Checks a position from a token against the change log of `shard`, which may be retired and
    /// ends at `end`. Returns the position to resume from, or `None` if the watcher must reset.
    pub(super) async fn verify_position(
        self,
        slices: ShardMap,
        (shard, end): (ShardId, Position),
        claimed: Position,
        deadline: Instant,
    ) -> Result<Option<Position>> {
        if !(1..=end.next).contains(&claimed.next) {
            return Ok(None);
        }

        let mut actual = Ok(end);
        if claimed.next < end.next {
            actual = self.position(Log::Live(slices), shard, claimed.next, deadline).await;
        }
        if self.router.raced_with_switch(slices, &actual) {
            actual = self.position(Log::Retired, shard, claimed.next, deadline).await;
        }
        let actual = actual?;

        // Only release 0.2.0 trims the last row. It can do so during a rolling upgrade, after an
        // upgraded node has cached the row's checksum.
        let is_log_empty = actual == Position { checksum: None, ..end };
        Ok((claimed == actual || claimed.checksum.is_none() || is_log_empty).then_some(actual))
    }

    /// Returns the position before change `next`, which must not be past the end of the log.
    async fn position(
        self,
        log: Log,
        shard: ShardId,
        next: u64,
        deadline: Instant,
    ) -> Result<Position> {
        if let Some(position) = self.cached_position(shard, next) {
            return Ok(position);
        }

        // Read in a separate task, because a watcher whose client has stalled is not polled and
        // would hold its permit indefinitely.
        let router = self.router.clone();
        let task = tokio::spawn(async move {
            let busy =
                |_| Error::overloaded("too many watches or snapshots are starting", RETRY_AFTER);
            let permit = timeout_at(deadline, router.watches().hub.lookups.permits.acquire());
            let _permit = permit.await.map_err(busy)?;
            if let Some(position) = router.watches().cached_position(shard, next) {
                return Ok(position);
            }

            let changes = match log {
                Log::Live(slices) => {
                    router.watches().read_row_before(slices, shard, next, deadline).await?
                }
                Log::Retired => router.read_retired_log(shard, next - 1, 1, deadline).await?,
            };
            let checksum = changes.and_then(|changes| Some(checksum(changes.rows.first()?)));
            Ok(Position { next, checksum })
        });

        let stopping = |_| Err(Error::new(Reason::NotServing, "the node is stopping"));
        AbortOnDropHandle::new(task).await.unwrap_or_else(stopping)
    }

    fn cached_position(self, shard: ShardId, next: u64) -> Option<Position> {
        if next <= 1 {
            return Some(Position { next, checksum: None });
        }
        let end = self.hub.lookups.ends.lock().get(&shard).copied();
        end.filter(|end| end.next == next).or_else(|| self.hub.running_feed(shard)?.position(next))
    }

    async fn read_row_before(
        self,
        slices: ShardMap,
        shard: ShardId,
        next: u64,
        deadline: Instant,
    ) -> Result<Option<Changes>> {
        // Rows never change, so a local replica that has applied the row needs no read barrier.
        let local = self.router.shard_of_id(shard)?.read_handle(Freshness::Stale);
        let is_applied = local.is_some_and(|replica| replica.next_change() >= next);
        let freshness = if is_applied { Freshness::Stale } else { Freshness::Linearizable };
        let one_row = Read::changes(Some(next - 1), 1);
        let found =
            self.router.gather(&one_row, (slices, [shard].into()), freshness, deadline).await?;
        Ok(found.into_complete()?.into_iter().flatten().find_map(|it| it.changes))
    }
}
