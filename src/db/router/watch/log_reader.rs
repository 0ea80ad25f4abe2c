//! Looks up changes for one message of a watcher: in the feeds, or else in the shards' change logs.
//!
//! A reader caches the chunks that it has read from the logs, and counts them against the client's memory
//! budget. It is dropped with the message, so an idle or stalled watcher holds no chunks.

use std::collections::VecDeque;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use super::READ_WITHIN;
use super::cursor::Cursor;
use super::feed::{Change, ChangeList, READ_BYTES};
use crate::budget::{Account, Charge};
use crate::router::remote::ShardChanges;
use crate::router::shard_map::ShardMap;
use crate::router::{Freshness, Router};
use crate::state_machine::Changes;

/// The smallest read of a change log, however many shards share the cache.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// The result of looking up a change by its sequence number.
pub(super) enum Lookup {
    Found(Arc<Change>),
    /// The change has not reached this node yet.
    Pending,
    /// The change is no longer retained.
    Gone,
}

/// Reads the change logs of one layout.
pub(super) struct LogReader<'a> {
    router: &'a Router,
    account: Option<Arc<Account>>,
    slices: ShardMap,
    chunk_bytes: usize,
    /// The chunks in the order of their reads. All except the newest fit into [`READ_BYTES`].
    chunks: VecDeque<Chunk>,
    charge: Option<Charge>,
}

/// Consecutive changes of one shard.
struct Chunk {
    shard: ShardId,
    from: u64,
    changes: ChangeList,
    bytes: usize,
}

impl Chunk {
    fn get(&self, shard: ShardId, number: u64) -> Option<&Arc<Change>> {
        let position = number.checked_sub(self.from).filter(|_| self.shard == shard)?;
        self.changes.get(usize::try_from(position).ok()?)
    }
}

impl<'a> LogReader<'a> {
    pub(super) fn new(
        router: &'a Router,
        account: Option<Arc<Account>>,
        slices: ShardMap,
        chunk_bytes: usize,
    ) -> Self {
        let chunk_bytes = chunk_bytes.max(CHUNK_BYTES_MIN);
        Self { router, account, slices, chunk_bytes, chunks: VecDeque::new(), charge: None }
    }

    /// Prepares for alternating between `shards` logs, so that each has two chunks in the cache.
    pub(super) fn interleave(&mut self, shards: usize) {
        self.chunk_bytes = self.chunk_bytes.min((READ_BYTES / (2 * shards)).max(CHUNK_BYTES_MIN));
    }

    /// Returns the change `number` of the cursor's shard.
    ///
    /// # Errors
    ///
    /// Any read error, and the feed's error if the change is pending.
    pub(super) async fn get(&mut self, cursor: &Cursor, number: u64) -> Result<Lookup> {
        match cursor.feed.get(number) {
            Some(Lookup::Pending) => cursor.feed.check().map(|()| Lookup::Pending),
            Some(found) => Ok(found),
            None => Ok(self
                .get_committed(cursor.shard, number)
                .await?
                .map_or(Lookup::Gone, Lookup::Found)),
        }
    }

    /// Returns a change that is known to be committed, or `None` if it is no longer retained.
    pub(super) async fn get_committed(
        &mut self,
        shard: ShardId,
        number: u64,
    ) -> Result<Option<Arc<Change>>> {
        if number == 0 {
            return Ok(None);
        }
        if let Some(change) = self.chunks.iter().rev().find_map(|chunk| chunk.get(shard, number)) {
            return Ok(Some(Arc::clone(change)));
        }

        // Boxed, because the future is large and watchers that keep up never need it.
        let Some(changes) = Box::pin(self.read_chunk(shard, number)).await? else {
            return Ok(None);
        };
        let first = changes.first().cloned();
        let bytes = changes.iter().map(|change| change.bytes).sum();

        let mut cached: usize = self.chunks.iter().map(|chunk| chunk.bytes).sum();
        while cached + bytes > READ_BYTES
            && let Some(oldest) = self.chunks.pop_front()
        {
            cached -= oldest.bytes;
        }
        self.chunks.push_back(Chunk { shard, from: number, changes, bytes });
        Ok(first)
    }

    async fn read_chunk(&mut self, shard: ShardId, from: u64) -> Result<Option<ChangeList>> {
        // Reserve only once, because readers that waited for more while holding some could deadlock.
        if let (Some(account), None) = (&self.account, &self.charge) {
            self.charge = Some(account.reserve(READ_BYTES, Instant::now() + READ_WITHIN).await?);
        }

        let (slices, bytes) = (self.slices, self.chunk_bytes);
        let read = self.router.watches().with_read_permit(None, move |router| async move {
            let large_changes = &router.watches().hub.large_changes;
            if let Some(changes) = large_changes.get(shard, from) {
                return Ok(Some(changes));
            }

            let mut changes = read_live_log(&router, slices, shard, (from, bytes)).await;
            if router.raced_with_switch(slices, &changes) {
                changes = router.watches().retired_changes(shard, from, bytes).await;
            }
            Ok(changes?.map(|changes| large_changes.decode(shard, &changes)))
        });
        read.await
    }
}

/// Reads about `bytes` of the changes starting at `from` from a replica. Fails immediately if `slices` is
/// outdated.
async fn read_live_log(
    router: &Router,
    slices: ShardMap,
    shard: ShardId,
    (from, bytes): (u64, usize),
) -> Result<Option<Changes>> {
    let read = |freshness| {
        router.watches().changes_of(slices, shard, (from, bytes), freshness, READ_WITHIN)
    };
    let stale = read(Freshness::Stale).await?;

    // The change is committed, so a replica that has not reached it is lagging.
    let is_lagging = match &stale.changes {
        Some(changes) => changes.rows.is_empty(),
        None => stale.next <= from,
    };
    let ShardChanges { changes, .. } =
        if is_lagging { read(Freshness::Linearizable).await? } else { stale };
    Ok(changes)
}
