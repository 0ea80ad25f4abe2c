//! Range deletion of any size, concurrent with other writes.
//!
//! Shards are processed in parallel, page by page: a read finds the next keys, and one command
//! deletes them. This keeps commands small and lets other writes interleave.
//!
//! The first delete command in a shard returns the latest key version that the shard has assigned.
//! Values with later versions were written after the deletion began, and are kept. Versions of
//! different shards are unrelated, so after a resharding each key keeps the bound of its source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use kvstore_core::command::{Change, Outcome};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{Key, RequestId, ShardId, Version};
use tokio::time::Instant;

use super::shard_map::ShardMap;
use super::{Freshness, PageLimits, Query, ReadItem, ReadPage, Router, rejection_error, wait};
use crate::raft::types::random_id;

/// Limits on the keys of one delete command.
const PAGE: PageLimits = PageLimits { items: 1_000, bytes: 512 << 10 };

/// Deletion progress in one shard.
struct Part {
    shard: ShardId,
    /// The range that remains to be scanned.
    left: Query,
    /// Only values up to this version are deleted. `None` until the shard's first delete command
    /// returns the shard's latest version.
    upto: Option<Version>,
    /// The number of keys that were removed.
    deleted: u64,
    /// The number of keys that were removed in all shards.
    progress: Arc<AtomicU64>,
}

/// The work that remained in a layout when it was retired.
struct Remainder {
    slices: ShardMap,
    /// The version bound of each unfinished shard, as in [`Part::upto`].
    bounds: BTreeMap<ShardId, Option<Version>>,
}

impl Remainder {
    /// True if the deletion would have removed `item` without the switch.
    fn includes(&self, item: &ReadItem) -> bool {
        let bound = self.bounds.get(&self.slices.shard_of(item.key.as_bytes()));
        bound.is_some_and(|upto| upto.is_none_or(|upto| item.version <= upto))
    }

    /// Returns the bound for the next layout's commands, if all unfinished shards have one. Every
    /// write after the switch has a higher version.
    fn highest_bound(&self) -> Option<Version> {
        self.bounds.values().try_fold(Version::ABSENT, |highest, upto| Some(highest.max((*upto)?)))
    }
}

impl Router {
    /// Deletes the keys that currently exist in `range`. Returns the number of deleted keys.
    ///
    /// # Errors
    ///
    /// The errors of reads and of [`Self::put`] if nothing was deleted. Otherwise OUTCOME_UNKNOWN,
    /// with the count so far in `deleted`; a retry deletes the remaining keys.
    pub async fn delete_range(&self, range: Query, deadline: Instant) -> Result<u64> {
        self.delete_range_with(range, &Arc::default(), deadline).await
    }

    async fn delete_part(
        &self,
        slices: ShardMap,
        earlier: &[Remainder],
        part: &mut Part,
        deadline: Instant,
    ) -> Result<()> {
        loop {
            if Instant::now() >= deadline {
                return Err(Error::new(Reason::OutcomeUnknown, "the deadline has passed"));
            }

            let shards = (slices, BTreeSet::from([part.shard]));
            let page =
                self.page_of(shards, part.left.clone(), PAGE, Freshness::Linearizable, deadline);
            let ReadPage { items, resume_after, .. } = page.await?;
            let Some(last) = items.last().map(|item| item.key.clone()) else { return Ok(()) };

            let is_old = |version| part.upto.is_none_or(|upto| version <= upto);
            let old = items.into_iter().filter(|item| is_old(item.version));
            let old = old.filter(|item| earlier.iter().all(|remainder| remainder.includes(item)));
            let keys: Vec<Key> = old.map(|item| item.key).collect();
            let stopped_at = self.delete_keys(part, keys, deadline).await?;

            if stopped_at.is_none() && resume_after.is_none() {
                return Ok(());
            }
            let reached = stopped_at.unwrap_or(last);
            part.left = part.left.clone().after(reached.as_bytes());
        }
    }

    /// Deletes `keys` with one command. If the command stopped early, returns the last key that it
    /// processed.
    async fn delete_keys(
        &self,
        part: &mut Part,
        keys: Vec<Key>,
        deadline: Instant,
    ) -> Result<Option<Key>> {
        if keys.is_empty() {
            return Ok(None);
        }
        let outcome = self.propose_delete_many(part, keys.clone(), deadline).await?;
        let done = part.count(outcome)?;
        Ok(if done >= keys.len() { None } else { keys.into_iter().nth(done.saturating_sub(1)) })
    }

    async fn propose_delete_many(
        &self,
        part: &Part,
        keys: Vec<Key>,
        deadline: Instant,
    ) -> Result<Outcome> {
        let change = Change::DeleteMany { keys, upto: part.upto };
        // A request id makes the command idempotent, so it can be retried after a leader change.
        let command = self.command(change, RequestId::new(&random_id()));
        wait(self.shard_of_id(part.shard)?.propose_command(command)?, deadline).await
    }

    /// As [`Router::delete_range`], but counts the deleted keys in `progress`, which the caller
    /// can still read after it has dropped the future.
    pub async fn delete_range_with(
        &self,
        range: Query,
        progress: &Arc<AtomicU64>,
        deadline: Instant,
    ) -> Result<u64> {
        let ReadPage { items, resume_after, .. } =
            self.read_page_per_key(&range, PAGE, deadline).await?;
        let mut slices = self.slices();

        // If the range fits in one page, skip the shards that have none of its keys.
        let found: BTreeSet<ShardId> =
            items.iter().map(|item| slices.shard_of(item.key.as_bytes())).collect();
        let has_keys = |shard: &ShardId| resume_after.is_some() || found.contains(shard);
        let part = |shard| Part {
            shard,
            left: range.clone(),
            upto: None,
            deleted: 0,
            progress: Arc::clone(progress),
        };
        let mut parts: Vec<Part> =
            slices.shards_in([range.range()]).into_iter().filter(has_keys).map(part).collect();

        let mut earlier = Vec::new();
        let mut deleted = 0;
        let mut is_uncertain = false;
        loop {
            let work =
                parts.iter_mut().map(|part| self.delete_part(slices, &earlier, part, deadline));
            let results = join_all(work).await;

            let mut remainder = Remainder { slices, bounds: BTreeMap::new() };
            let mut errors = Vec::new();
            for (part, result) in parts.iter().zip(results) {
                deleted += part.deleted;
                if let Err(error) = result {
                    remainder.bounds.insert(part.shard, part.upto);
                    errors.push(error);
                }
            }

            // The call may report "not applied" only if no shard of any layout had an unknown outcome.
            is_uncertain |= errors.iter().any(|error| error.kind() == Kind::Unknown);
            let Some(error) = errors.into_iter().next() else {
                return if is_uncertain { Err(uncounted_error(deleted)) } else { Ok(deleted) };
            };

            if !self.is_outdated(slices) {
                return Err(if deleted > 0 || is_uncertain {
                    partial_delete_error(deleted, error)
                } else {
                    error
                });
            }

            // Scan the whole range again, because the sources have stopped at different keys.
            let upto = remainder.highest_bound();
            earlier.push(remainder);
            slices = self.slices();
            let targets = slices.shards_in([range.range()]).into_iter();
            parts = targets.map(|shard| Part { upto, ..part(shard) }).collect();
        }
    }
}

impl Part {
    /// Records the outcome of a command. Returns the number of keys that it has processed.
    fn count(&mut self, outcome: Outcome) -> Result<usize> {
        let Outcome::DeleteMany { done, deleted, upto } = outcome else {
            return Err(rejection_error(outcome, None));
        };
        self.deleted += u64::from(deleted);
        self.progress.fetch_add(deleted.into(), Ordering::Relaxed);
        self.upto = Some(upto);
        Ok(done as usize)
    }
}

/// Builds the error for a range deletion whose count of deleted keys may be too low, because the
/// shard was retired before its response to a delete command arrived.
fn uncounted_error(deleted: u64) -> Error {
    let message = format!(
        "the range is deleted, but a concurrent resharding made the exact count unavailable; the number of deleted keys is at least {deleted}"
    );
    Error::new(Reason::OutcomeUnknown, message).with("deleted", deleted)
}

/// Builds the error for a call that failed after deleting at least `deleted` keys.
fn partial_delete_error(deleted: u64, error: Error) -> Error {
    let message = format!(
        "{deleted} keys are deleted, but some may remain; retry to delete the rest: {}",
        error.message()
    );
    Error::new(Reason::OutcomeUnknown, message).with("deleted", deleted)
}
