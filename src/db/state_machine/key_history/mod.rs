//! Records the versions of the keys that a history policy covers, in the batch that changes them.
//! `docs/internals/key-history.md` describes the design.
//!
//! * A version row exists exactly if the key's timeline lists it, and the versions ascend.
//! * Recording reads only the timeline, so a plain put still reads no document.
//! * Only an open shard records versions.

mod clock;
pub(crate) mod cost;
mod maintenance;
mod new_version;
pub mod rows;
#[cfg(test)]
pub(crate) mod tests;
mod timeline;
mod touches;

use std::sync::Arc;

use kvstore_core::cluster::HistoryPolicy;
use kvstore_core::command::Attribution;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value, Version};
use kvstore_storage::util::time::Timestamp;

pub(crate) use self::clock::HistoryClock;
use self::new_version::ttl_at;
pub use self::new_version::{IntentChange, NewVersion};
use self::rows::{
    Timeline, Touch, VersionOperation, VersionRow, malformed, timeline_key, version_key,
};
use super::locks::Write;
use super::memory::KEY_OVERHEAD_BYTES;
use super::{CommandBatch, Lifetime};
use crate::injected_bugs::{self, Bug};

/// The key history state of a batch under construction.
#[derive(Default)]
pub(super) struct HistoryWork {
    /// The attribution of the current command.
    pub(super) attribution: Option<Attribution>,
    /// The size of the rows that recording has added to the batch.
    pub(super) written_bytes: usize,
    /// The part of `written_bytes` that does not count against the entry's limit, because plain
    /// writes and expiry cannot be deferred.
    pub(super) exempt_bytes: usize,
    /// An upper bound on the rows that the entry's prepared transactions will write later.
    pub(super) reserved_bytes: usize,
    /// True if the entry has a purge, which is the only command that reads version rows.
    pub(super) reads_versions: bool,
    /// The policies whose stored rows the batch deletes. After a recovery, the new cluster may use
    /// one of these ids for another prefix.
    dropped: Vec<u64>,
    /// A buffer for the header of a version row.
    header: Vec<u8>,
}

impl CommandBatch<'_> {
    /// Records a value that the current command has stored.
    #[inline]
    pub(super) fn record_value(
        &mut self,
        key: &Key,
        value: &Value,
        Lifetime { expires_at, lease }: Lifetime,
        version: Version,
        operation: VersionOperation,
    ) -> Result<()> {
        self.record_version(key, |batch| NewVersion {
            version,
            operation,
            value: Some(value.clone()),
            expires_at,
            lease,
            clock: batch.now,
            attribution: batch.history_work.attribution.clone(),
            time: batch.command_time(),
        })
    }

    /// Records a removal by the current command.
    pub(super) fn record_removal(
        &mut self,
        key: &Key,
        version: Version,
        operation: VersionOperation,
    ) -> Result<()> {
        self.record_version(key, |batch| NewVersion {
            attribution: batch.history_work.attribution.clone(),
            time: batch.command_time(),
            ..NewVersion::removal(version, operation, batch.now)
        })
    }

    /// Records that the TTL or the lease of `key` has run out. Only a covered key uses up a version.
    pub(super) fn record_expiry(
        &mut self,
        key: &Key,
        operation: VersionOperation,
        at: Timestamp,
    ) -> Result<()> {
        if injected_bugs::is(Bug::UnrecordedExpiry) {
            return Ok(());
        }
        self.record_version(key, |batch| NewVersion {
            time: batch.estimated_time(at),
            ..NewVersion::removal(batch.next_version(), operation, at)
        })
    }

    /// Records that the current command has changed the expiry time of `version`.
    pub(super) fn record_touch(
        &mut self,
        key: &Key,
        version: Version,
        expires_at: Option<Timestamp>,
    ) -> Result<()> {
        let ttl = ttl_at(expires_at, self.now);
        self.update_timeline(key, |batch, _, timeline| {
            batch.command_time().is_some_and(|time| timeline.touch(Touch { version, time, ttl }))
        })
    }

    /// Records the change that a write intent makes.
    pub(super) fn record_intent(&mut self, key: &Key, change: IntentChange) -> Result<()> {
        match change {
            IntentChange::Version(version) => self.record_version(key, |_| version),
            IntentChange::Touch(touch) => {
                self.update_timeline(key, |_, _, timeline| timeline.touch(touch))
            }
        }
    }

    /// Records the version that `change` returns, if a policy covers `key`.
    #[inline]
    fn record_version(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut Self) -> NewVersion,
    ) -> Result<()> {
        self.update_timeline(key, |batch, policy, timeline| {
            let change = change(batch);
            batch.append_version(policy, key, timeline, change);
            true
        })
    }

    /// If a policy covers `key`, runs `update` on its timeline, and stores that if `update` returns true.
    #[inline]
    fn update_timeline(
        &mut self,
        key: &Key,
        update: impl FnOnce(&mut Self, &HistoryPolicy, &mut Timeline) -> bool,
    ) -> Result<()> {
        self.with_policy(key, |batch, policy| {
            let bytes_before = batch.batch.size_bytes();
            let mut timeline = batch.timeline(policy.id, key.as_bytes())?;
            if !update(batch, policy, &mut timeline) {
                return Ok(());
            }
            batch.store_timeline(policy.id, key, &timeline)?;

            batch.history_work.written_bytes += batch.batch.size_bytes() - bytes_before;
            // A streamed entry also lists the key for a resharding.
            batch.work.memory.hold(KEY_OVERHEAD_BYTES + key.as_bytes().len());
            batch.check_memory()
        })
    }

    /// Counts the rows of a write intent against the current entry's limits, because the Finish step
    /// that writes them must not fail.
    pub(super) fn reserve_intent_history(&mut self, write: &Write) -> Result<()> {
        let changes = 1 + usize::from(write.expires_at.is_some());
        let value_bytes = write.value.as_ref().map_or(0, |value| value.bytes().len());
        self.reserve_history(&write.key, changes, value_bytes)
    }

    /// As [`Self::reserve_intent_history`], for any number of `changes` to a locked key.
    pub(super) fn reserve_history(
        &mut self,
        key: &Key,
        changes: usize,
        value_bytes: usize,
    ) -> Result<()> {
        self.with_policy(key, |batch, policy| {
            let key = key.as_bytes();
            // A backfill may add one more entry before the transaction finishes.
            let growth = (changes + 1) * timeline::ENTRY_BYTES_MAX;
            let timeline_bytes = batch.timeline(policy.id, key)?.encode().len() + growth;

            let work = &mut batch.history_work;
            let attribution_bytes = work.attribution.as_ref().map_or(0, |it| it.as_bytes().len());
            let change_bytes = cost::change_bytes(key, timeline_bytes, attribution_bytes);
            work.reserved_bytes += changes * change_bytes + value_bytes;

            batch.work.memory.hold(cost::held_bytes(key, timeline_bytes));
            Ok(())
        })
    }

    /// Reads a timeline, including the effects of earlier commands in the batch.
    pub(super) fn timeline(&self, id: u64, key: &[u8]) -> Result<Timeline> {
        let row_key = timeline_key(id, key);
        if self.rows.contains_key(&row_key) {
            let Some(row) = self.row(&row_key)? else { return Ok(Timeline::default()) };
            return Timeline::decode(&row).ok_or_else(malformed);
        }

        if self.forgets || self.history_work.dropped.contains(&id) {
            return Ok(Timeline::default());
        }
        rows::read_timeline(self.engine, id, key)
    }

    /// Runs `action` with the policy of `key`, if the shard records that key.
    #[inline]
    fn with_policy<T: Default>(
        &mut self,
        key: &Key,
        action: impl FnOnce(&mut Self, &HistoryPolicy) -> Result<T>,
    ) -> Result<T> {
        let Some(catalog) = &self.head.key_history else { return Ok(T::default()) };
        if catalog.covering(key.as_bytes()).is_none() || !self.head.is_open() || self.is_etcd() {
            return Ok(T::default());
        }

        let catalog = Arc::clone(catalog);
        action(self, catalog.covering(key.as_bytes()).expect("just checked"))
    }

    /// Writes and deletes the version rows for `change`. The caller stores the timeline.
    fn append_version(
        &mut self,
        policy: &HistoryPolicy,
        key: &Key,
        timeline: &mut Timeline,
        change: NewVersion,
    ) {
        let version = change.version;
        debug_assert!(
            timeline.newest().is_none_or(|newest| newest.version < version)
                || self.is_speculative
                || injected_bugs::is(Bug::TrustedLeader),
            "the versions of a key ascend"
        );

        let (row, dropped) = change.append_to(timeline, policy);
        self.store_version(policy.id, key, version, &row);
        self.delete_versions(policy.id, key, &dropped);
    }

    fn store_version(&mut self, id: u64, key: &Key, version: Version, row: &VersionRow) {
        let row_key = version_key(id, key.as_bytes(), version);
        if self.history_work.reads_versions {
            return self.put_row(row_key, row.encode(), None);
        }

        let header = &mut self.history_work.header;
        header.clear();
        row.put_header(header);
        self.batch.put(&[&row_key], &[header, row.content()], None);
    }

    /// Uses point deletes, because a resharding tracks the changed rows by their keys.
    fn delete_versions(&mut self, id: u64, key: &Key, versions: &[Version]) {
        for &version in versions {
            self.batch.delete(&[&version_key(id, key.as_bytes(), version)]);
        }
    }

    fn store_timeline(&mut self, id: u64, key: &Key, timeline: &Timeline) -> Result<()> {
        let row_key = timeline_key(id, key.as_bytes());
        if timeline.entries.is_empty() {
            self.delete_row(row_key);
        } else {
            self.put_row(row_key, timeline.encode(), None);
        }
        self.count_history(id, key.as_bytes(), timeline)
    }
}
