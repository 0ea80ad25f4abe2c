//! Follows the change logs across the switch of a resharding.
//!
//! A [`SwitchRecord`] has the final position of each source and the first position of each target. A
//! watcher finishes all its sources before it reads any target, which keeps the order of each key. Its
//! cursors are therefore always in one layout, and tokens need no new format.

use std::num::NonZeroU32;
use std::sync::Arc;

use kvstore_core::cluster::{ChangePosition, ShardGroups, SwitchRecord};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use super::cursor::Cursor;
use super::{Position, Watcher, Watches};
use crate::injected_bugs::{self, Bug};
use crate::raft::delivery::TRANSFER_MAX;
use crate::router::Router;
use crate::router::shard_map::ShardMap;
use crate::state_machine::Changes;

/// Returns the position of `shard`, given the `positions` of all shards of its layout `groups`.
fn position_of(shard: ShardId, groups: ShardGroups, positions: &[ChangePosition]) -> Position {
    let ChangePosition { next, checksum } = positions[(shard.0 - groups.first) as usize];
    Position { next, checksum: NonZeroU32::new(checksum) }
}

impl Watches<'_> {
    /// Returns the switch that has retired the layout whose first shard is `first`.
    fn switch_from(self, first: u32) -> Option<Arc<SwitchRecord>> {
        // A record is visible shortly before its targets are current.
        if first == self.router.slices().first {
            return None;
        }
        self.router.base_route().find_switch(|record| record.sources.first == first)
    }

    /// Returns the end of the change log of `shard`, if a recorded switch has retired `slices`.
    pub(super) fn final_position(self, slices: ShardMap, shard: ShardId) -> Option<Position> {
        let record = self.switch_from(slices.first)?;
        Some(position_of(shard, record.sources, &record.ends))
    }

    /// Returns the start of the change log of `shard`, if a recorded switch has created `slices`.
    pub(super) fn first_position(self, slices: ShardMap, shard: ShardId) -> Option<Position> {
        let record =
            self.router.base_route().find_switch(|record| record.targets.first == slices.first)?;
        Some(position_of(shard, record.targets, &record.starts))
    }

    /// Returns about `bytes` of a retired shard's changes starting at `from`, or `None` if they are gone.
    pub(super) async fn retired_changes(
        self,
        shard: ShardId,
        from: u64,
        bytes: usize,
    ) -> Result<Option<Changes>> {
        // A silent holder fails the read much sooner, so this deadline limits only a slow transfer.
        self.router.read_retired_log(shard, from, bytes, Instant::now() + TRANSFER_MAX).await
    }
}

impl Watcher {
    /// True if the cursors' layout is retired, and no record leads from it to the next layout.
    pub(super) fn is_stranded(&self, router: &Router) -> bool {
        router.is_outdated(self.slices) && router.watches().switch_from(self.slices.first).is_none()
    }

    /// Moves the cursors to the ends of the retired layout whose first shard is `first`, if its
    /// switch is recorded.
    pub(super) fn seek_to_retired_end(&mut self, router: &Router, first: u32) {
        let Some(record) = router.watches().switch_from(first) else { return };
        let slices = ShardMap::from(record.sources);

        let cursor = |shard| {
            let end = position_of(shard, record.sources, &record.ends);
            Cursor::new(shard, end, router.watches().hub.feed(router, slices, shard, end))
        };
        self.cursors = self.filter.shards(slices).into_iter().map(cursor).collect();
        self.slices = slices;
    }

    /// Moves the cursors into the next layout and returns true, if they have finished a retired layout.
    pub(super) fn cross_switch(&mut self, router: &Router) -> bool {
        let Some(record) = router.watches().switch_from(self.slices.first) else { return false };
        let is_finished = |cursor: &Cursor| {
            cursor.next >= position_of(cursor.shard, record.sources, &record.ends).next
        };
        if !self.cursors.iter().all(is_finished) && !injected_bugs::is(Bug::SkippedRetiredLog) {
            return false;
        }

        for milestone in [&mut self.scan_end, &mut self.initial_end] {
            milestone.take_if(|milestone| milestone.slices == self.slices);
        }

        let slices = ShardMap::from(record.targets);
        let cursor = |(index, shard)| {
            let start = position_of(shard, record.targets, &record.starts);
            // Live watchers cross together, and share a feed from the start. A resumed watcher may be
            // far behind, and a feed that started there would delay the next new watcher.
            let end = router
                .watches()
                .final_position(slices, shard)
                .filter(|_| self.initial_end.is_some());
            let end = end.or_else(|| self.known_end(slices, index)).unwrap_or(start);

            let start = if injected_bugs::is(Bug::SkippedTargetHead) { end } else { start };
            Cursor::new(shard, start, router.watches().hub.feed(router, slices, shard, end))
        };
        self.cursors = self.filter.shards(slices).into_iter().enumerate().map(cursor).collect();
        self.slices = slices;
        true
    }

    /// Returns a position that the change log of the watched shard `index` of `slices` has reached.
    fn known_end(&self, slices: ShardMap, index: usize) -> Option<Position> {
        let mut milestones = self.scan_end.iter().chain(&self.initial_end);
        let next = milestones.find(|milestone| milestone.slices == slices)?.next[index];
        Some(Position { next, checksum: None })
    }
}
