//! A watcher's position in each shard's change log, and the catch-up reads behind a feed.

use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_core::types::ShardId;

use super::READ_WITHIN;
use super::feed::{ChangeList, Feed};
use super::position::Position;
use crate::budget::Account;
use crate::router::remote::ShardChanges;
use crate::router::shard_map::ShardMap;
use crate::router::{Freshness, Router};
use crate::state_machine::Changes;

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
    pub(super) feed: Arc<Feed>,
}

/// A point that a watcher has yet to reach, in the layout of its cursors or in a later layout.
pub(super) struct Milestone {
    pub(super) slices: ShardMap,
    /// A sequence number for each watched shard.
    pub(super) next: Vec<u64>,
}

impl Milestone {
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

impl Cursor {
    pub(super) const fn new(shard: ShardId, position: Position, feed: Arc<Feed>) -> Self {
        Self { shard, next: position.next, is_unread: true, resume_at: position, feed }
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

    /// Returns the next changes, at least one if any exist, or `None` if they are not retained.
    pub(super) async fn read(
        &self,
        router: &Router,
        account: Option<&Arc<Account>>,
        slices: ShardMap,
        bytes_max: usize,
    ) -> Result<Option<ChangeList>> {
        if self.next == 0 {
            return Ok(None);
        }
        if let Some(changes) = self.feed.read(self.next, bytes_max) {
            if changes.is_empty() {
                self.feed.check()?;
            }
            return Ok(Some(changes));
        }

        let shard = self.shard;
        let next = self.next;
        let read = Box::pin(router.watches().with_read_permit(account, move |router| async move {
            if let Some(changes) = router.watches().hub.large_changes.get(shard, next) {
                return Ok(Some(changes));
            }

            let mut changes = read_behind_feed(&router, slices, shard, next).await;
            if router.raced_with_switch(slices, &changes) {
                changes = router.watches().retired_changes(shard, next).await;
            }

            // An empty list would mark the cursor as caught up, and it would skip to the feed's position.
            let changes = changes?.filter(|changes| !changes.rows.is_empty());
            Ok(changes.map(|changes| router.watches().hub.large_changes.decode(shard, &changes)))
        }));
        read.await
    }
}

/// Reads the changes from `next` from a replica. Fails immediately if `slices` is outdated.
async fn read_behind_feed(
    router: &Router,
    slices: ShardMap,
    shard: ShardId,
    next: u64,
) -> Result<Option<Changes>> {
    let read = |freshness| router.watches().changes_of(slices, shard, next, freshness, READ_WITHIN);
    let stale = read(Freshness::Stale).await?;

    // The feed is past this change, so a replica that has not reached it is lagging.
    let is_lagging = match &stale.changes {
        Some(changes) => changes.rows.is_empty(),
        None => stale.next <= next,
    };
    let ShardChanges { changes, .. } =
        if is_lagging { read(Freshness::Linearizable).await? } else { stale };
    Ok(changes)
}
