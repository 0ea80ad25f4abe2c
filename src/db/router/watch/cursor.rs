//! A watcher's position in each shard's change log.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use super::Filter;
use super::feed::{Change, Feed};
use super::merge::TxnSearch;
use super::position::Position;
use crate::router::Router;
use crate::router::shard_map::ShardMap;

/// A watcher's position in one shard's change log.
pub(super) struct Cursor {
    pub(super) shard: ShardId,
    /// The sequence number of the next change to deliver.
    pub(super) next: u64,
    /// True if there may be matching changes to read. If false, the watcher index reports the next
    /// matching change.
    pub(super) is_unread: bool,
    /// The position for resume tokens. It can be before `next`, but no change between the two
    /// matches the filter.
    pub(super) resume_at: Position,
    pub(super) ahead: DeliveredAhead,
    /// The search for the other parts of the change `next`, while that change waits for them.
    pub(super) search: Option<Box<TxnSearch>>,
    pub(super) feed: Arc<Feed>,
}

/// The changes after a cursor that were delivered early, with the rest of their transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DeliveredAhead {
    pub(super) numbers: BTreeSet<u64>,
    /// The checksum of the last of these changes, which covers the earlier changes too.
    pub(super) checksum: Option<NonZeroU32>,
}

/// A point that a watcher has yet to reach, in the layout of its cursors or in a later layout.
pub(super) struct Milestone {
    pub(super) slices: ShardMap,
    /// A sequence number for each watched shard.
    pub(super) next: Vec<u64>,
}

impl Milestone {
    /// Returns the current ends of the change logs that `filter` needs.
    pub(super) async fn now(router: &Router, filter: &Filter, deadline: Instant) -> Result<Self> {
        let ends = |slices| async move {
            let shards: Vec<_> = filter.shards(slices).into_iter().collect();
            Ok(Self {
                slices,
                next: router.watches().next_changes(slices, &shards, deadline).await?,
            })
        };
        router.across_switches(ends).await
    }

    /// Clears `pending` if the `cursors` in `slices` have reached it. Returns true if it is clear.
    pub(super) fn pass(
        pending: &mut Option<Box<Self>>,
        slices: ShardMap,
        cursors: &[Cursor],
    ) -> bool {
        pending.take_if(|milestone| {
            milestone.slices == slices
                && cursors.iter().zip(&milestone.next).all(|(cursor, next)| cursor.next >= *next)
        });
        pending.is_none()
    }
}

impl DeliveredAhead {
    pub(super) fn insert(&mut self, number: u64, change: &Change) {
        let is_new = self.numbers.insert(number);
        debug_assert!(is_new, "a change is delivered once");
        if self.numbers.last() == Some(&number) {
            self.checksum = Some(change.checksum);
        }
    }

    /// Returns the position after the last change.
    pub(super) fn end(&self) -> Option<Position> {
        Some(Position { next: self.numbers.last()?.saturating_add(1), checksum: self.checksum })
    }
}

impl Cursor {
    pub(super) fn new(shard: ShardId, position: Position, feed: Arc<Feed>) -> Self {
        Self {
            shard,
            next: position.next,
            is_unread: true,
            resume_at: position,
            ahead: DeliveredAhead::default(),
            search: None,
            feed,
        }
    }

    /// Moves past `change`, which is the change `next`.
    pub(super) fn advance(&mut self, change: &Change) {
        self.next += 1;
        self.resume_at = Position { next: self.next, checksum: Some(change.checksum) };
        self.search = None;
    }

    /// Advances `resume_at` past the skipped changes if the feed has the checksum, and returns it.
    pub(super) fn resume_position(&mut self) -> Position {
        if self.resume_at.next != self.next
            && let Some(position) = self.feed.position(self.next)
        {
            self.resume_at = position;
        }
        self.resume_at
    }
}
