//! Merges the shards' change logs into messages that have only whole transactions.
//!
//! This is a topological merge. The parts of a cross-shard transaction are applied in different orders
//! in different shards, so while transactions overlap, no set of cursors lies between transactions. A
//! watcher therefore delivers all parts together when its first cursor reaches one of them, and remembers
//! the other parts, so that their cursors skip them later ([`DeliveredAhead`](super::cursor::DeliveredAhead)).
//!
//! Each part has a [`TxnMarker`] with the position at which the transaction had its locks in each shard.
//! The transaction waits until all cursors have reached those positions. That keeps the order of each
//! key, because no other change between such a position and the part can have one of the part's keys.
//!
//! The waits have no cycle. A change before such a position was committed before the waiting transaction
//! was, so the earliest of the changes at the cursors never waits for another cursor.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::Result;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::feed::{Change, Feed};
use super::log_reader::{LogReader, Lookup};
use super::{ChangeBatch, MESSAGE_BYTES, Watcher};
use crate::injected_bugs::{self, Bug};
use crate::router::Router;
use crate::router::selection::Selection;
use crate::state_machine::TxnMarker;

/// How long a watcher waits for a part of a transaction before it resets. Orphans are resolved sooner, but
/// the part never arrives if its shard has lost data.
const PART_WITHIN: Duration = Duration::from_mins(1);

/// A feed that a transaction waits for, and the value of [`Feed::notified_up_to`] before the wait.
pub(super) type AwaitedFeed = (Arc<Feed>, u64);

/// The search for the parts of a transaction in the other watched shards.
pub(super) struct TxnSearch {
    /// For each shard, the index of its cursor, and the number of the first change that can be the part.
    candidates: Vec<(usize, u64)>,
    /// The time at which the search first reached the end of a feed.
    pending_since: Option<Instant>,
}

/// The result of trying to advance one cursor.
enum Step {
    Advanced,
    /// The cursor is at the end of its feed.
    Idle,
    /// The cursor's change is part of a transaction that cannot be delivered yet.
    Waiting(AwaitedFeed),
    /// The watcher must reset.
    Gone,
}

/// The parts of a transaction that match the filter, each with its cursor's index and its number.
type Parts = SmallVec<(usize, u64, Arc<Change>), 4>;

impl Watcher {
    /// Returns the next events and advances past them, or `None` if some are no longer retained. Also
    /// returns the feeds that transactions wait for.
    pub(super) async fn read_changes(
        &mut self,
        router: &Router,
    ) -> Result<Option<(ChangeBatch, Vec<AwaitedFeed>)>> {
        let mut batch = ChangeBatch::new(Arc::clone(&self.filter));
        // Each test and field adds work, and each field adds its name to the message.
        let bytes_max = MESSAGE_BYTES / self.selection.as_deref().map_or(1, Selection::passes);
        let mut reader = LogReader::new(router, self.account.clone(), self.slices, bytes_max);
        let count = self.cursors.len();
        self.turn = (self.turn + 1) % count.max(1);

        loop {
            let mut awaited = Vec::new();
            let mut has_advanced = false;
            for position in 0..count {
                let index = (self.turn + position) % count;
                while self.cursors[index].is_unread && batch.bytes < bytes_max {
                    match self.step(index, &mut reader, &mut batch).await {
                        Ok(Step::Advanced) => has_advanced = true,
                        Ok(Step::Idle) => self.cursors[index].is_unread = false,
                        Ok(Step::Waiting(feed)) => {
                            awaited.push(feed);
                            break;
                        }
                        Ok(Step::Gone) => return Ok(None),
                        // Deliver these events first. The next call will hit the error again.
                        Err(_) if batch.events > 0 => return Ok(Some((batch, awaited))),
                        Err(error) => return Err(error),
                    }
                }
            }

            // A cursor that has advanced may have ended the wait of another cursor.
            if !has_advanced || !self.cursors.iter().any(|cursor| cursor.is_unread) {
                return Ok(Some((batch, awaited)));
            }
        }
    }

    /// Adds the change at the cursor `index` to `batch`, with the rest of its transaction.
    async fn step(
        &mut self,
        index: usize,
        reader: &mut LogReader<'_>,
        batch: &mut ChangeBatch,
    ) -> Result<Step> {
        let cursor = &mut self.cursors[index];
        let change = match reader.get(cursor, cursor.next).await? {
            Lookup::Found(change) if !change.is_reset => change,
            Lookup::Pending => return Ok(Step::Idle),
            Lookup::Found(_) | Lookup::Gone => return Ok(Step::Gone),
        };
        if cursor.ahead.numbers.remove(&cursor.next) {
            cursor.advance(&change);
            return Ok(Step::Advanced);
        }

        if let Some(marker) = &change.txn
            && self.cursors.len() > 1
            && self.filter.matches(&change)
            && !injected_bugs::is(Bug::TornTxnInWatch)
        {
            // Boxed, because most watchers never need the future.
            let parts = match Box::pin(self.find_parts(index, marker, reader)).await? {
                Ok(parts) => parts,
                Err(step) => return Ok(step),
            };
            if !self.take_parts(parts, batch) {
                self.cursors[index].advance(&change);
                return Ok(Step::Advanced);
            }
        }

        self.cursors[index].advance(&change);
        batch.push(change);
        Ok(Step::Advanced)
    }

    /// Returns the other parts of the transaction at the cursor `index`, if they can be delivered now.
    async fn find_parts(
        &mut self,
        index: usize,
        marker: &TxnMarker,
        reader: &mut LogReader<'_>,
    ) -> Result<Result<Parts, Step>> {
        self.cursors[index].feed.check()?;
        reader.interleave(self.cursors.len());
        let positions = self.watched_positions(marker).filter(|(other, _)| *other != index);
        let positions: Vec<_> = positions.collect();

        // Read the feeds' progress first, so that no change arrives between a check and the wait.
        let awaited = |watcher: &Self, other: usize| {
            let feed = &watcher.cursors[other].feed;
            (Arc::clone(feed), feed.notified_up_to())
        };
        for &(other, position) in &positions {
            if self.cursors[other].next < position {
                let feed = awaited(self, other);
                self.skip_unmatched();
                if self.cursors[other].next < position {
                    return Ok(Err(Step::Waiting(feed)));
                }
            }
        }

        let mut search = self.cursors[index]
            .search
            .take()
            .unwrap_or_else(|| Box::new(TxnSearch { candidates: positions, pending_since: None }));
        let mut parts = Parts::new();
        for (other, number) in &mut search.candidates {
            let feed = awaited(self, *other);
            let part = loop {
                match reader.get(&self.cursors[*other], *number).await? {
                    Lookup::Found(it) if it.txn.as_ref().is_some_and(|txn| txn.id == marker.id) => {
                        break it;
                    }
                    // A part that is too large for the change log is stored as a reset.
                    Lookup::Found(it) if !it.is_reset => *number += 1,
                    Lookup::Found(_) | Lookup::Gone => return Ok(Err(Step::Gone)),
                    Lookup::Pending => {
                        if search.pending_since.get_or_insert_with(Instant::now).elapsed()
                            > PART_WITHIN
                        {
                            return Ok(Err(Step::Gone));
                        }
                        self.cursors[index].search = Some(search);
                        return Ok(Err(Step::Waiting(feed)));
                    }
                }
            };
            if self.filter.matches(&part) {
                parts.push((*other, *number, part));
            }
        }
        Ok(Ok(parts))
    }

    /// Adds the other `parts` of a transaction to `batch`. Returns false, and adds nothing, if the
    /// transaction was committed before the watch began.
    ///
    /// A matching part before a cursor proves that, because a watcher skips no such change. During a state
    /// scan the rest is delivered anyway, because it must follow the earlier changes that are replayed.
    fn take_parts(&mut self, mut parts: Parts, batch: &mut ChangeBatch) -> bool {
        let count = parts.len();
        parts.retain(|(other, number, _)| *number >= self.cursors[*other].next);
        if parts.len() < count && self.scan_end.is_none() && !injected_bugs::is(Bug::TornWatchStart)
        {
            return false;
        }

        for (other, number, part) in parts {
            let cursor = &mut self.cursors[other];
            cursor.ahead.insert(number, &part);
            cursor.is_unread = true;
            batch.push(part);
        }
        true
    }

    /// Returns the positions of a transaction in the watched shards, each with the index of its cursor.
    pub(super) fn watched_positions(
        &self,
        marker: &TxnMarker,
    ) -> impl Iterator<Item = (usize, u64)> {
        marker.positions.iter().filter_map(|(shard, position)| {
            let index = self.cursors.binary_search_by_key(shard, |cursor| cursor.shard).ok()?;
            Some((index, *position))
        })
    }
}
