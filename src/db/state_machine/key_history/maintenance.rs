//! Applies the commands that change a shard's history policies, and that backfill, trim and purge
//! its history.

use std::sync::Arc;

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{Attribution, AttributionFields, KeyHistoryCommand, Outcome};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Version};
use kvstore_storage::util::time::Timestamp;

use super::NewVersion;
use super::rows::{
    HistoryRowKey, TIMELINE, Timeline, VERSION, VersionOperation, VersionRow, malformed,
    row_prefix, version_key,
};
use crate::state_machine::locks::{self, Lock};
use crate::state_machine::txn::LiveDocument;
use crate::state_machine::{ChangeLogBounds, CommandBatch};

/// A reconcile step or a purge stops after reading and writing this many bytes. All replicas must
/// stop at the same key, so changing this needs a new cluster version.
pub(super) const STEP_BYTES_MAX: usize = 1 << 20;

/// What the lookups of one key count towards a step, besides the document.
const LOOKUP_BYTES: usize = 256;

impl CommandBatch<'_> {
    pub(in crate::state_machine) fn key_history_command(
        &mut self,
        command: &KeyHistoryCommand,
    ) -> Result<Outcome> {
        let outcome = match command {
            KeyHistoryCommand::SetCatalog(catalog) => {
                self.set_history_catalog(catalog)?;
                Outcome::Done
            }
            KeyHistoryCommand::AdvanceClock(time) => {
                self.report_history_time(*time);
                Outcome::HistoryTime(self.head.history_clock.map_or(*time, |clock| clock.time))
            }
            _ if !self.head.is_open() => Outcome::Closed,
            KeyHistoryCommand::Reconcile { keys, time, records_values } => {
                let done = self.step_through(keys, |batch, key| {
                    batch.with_policy(key, |batch, policy| {
                        batch.reconcile_key(policy, key, *time, *records_values)
                    })
                })?;
                Outcome::Reconciled { done }
            }
            KeyHistoryCommand::Purge { key } => Outcome::Purged { count: self.purge(key, None)?.0 },
            KeyHistoryCommand::PurgeKeys { keys, removed_by } => {
                let mut count = 0;
                let done = self.step_through(keys, |batch, key| {
                    let (versions, read_bytes) = batch.purge(key, Some(*removed_by))?;
                    count += versions;
                    Ok(read_bytes)
                })?;
                Outcome::PurgedKeys { done, count }
            }
        };

        self.end_change();
        Ok(outcome)
    }

    fn set_history_catalog(&mut self, catalog: &HistoryCatalog) -> Result<()> {
        let old = self.head.key_history.clone().unwrap_or_default();
        if catalog.generation < old.generation || *catalog == *old || self.is_etcd() {
            return Ok(());
        }

        let is_dropped =
            |it: &&HistoryPolicy| catalog.get(it.id).is_none_or(|new| new.scope != it.scope);
        let dropped: Vec<_> = old.policies.iter().filter(is_dropped).map(|it| it.id).collect();

        let ids = catalog.policies.iter().map(|policy| policy.id);
        let mut kept: Vec<_> = ids.filter(|id| !dropped.contains(id)).collect();
        kept.sort_unstable();

        if !dropped.is_empty() || catalog.policies.len() != old.policies.len() {
            self.restart_recount();
        }

        self.delete_history_rows_except(&kept, catalog.generation);
        self.history_work.dropped.extend(dropped);
        self.head.key_history = Some(Arc::new(catalog.clone()));

        // Only the change log's expiry index finds the keys that expire.
        if !catalog.policies.is_empty() {
            let is_empty = self.awaits_first_rows()?;
            let log = self.head.history.get_or_insert_with(ChangeLogBounds::new);
            log.is_whole |= is_empty;
            log.has_touches = true;
        }
        Ok(())
    }

    /// Deletes the rows of all ids up to `generation`, except for the ascending `kept`. Higher ids
    /// stay, because a copy may deliver the rows of a policy before its catalog.
    fn delete_history_rows_except(&mut self, kept: &[u64], generation: u64) {
        let starts = std::iter::once(1).chain(kept.iter().map(|id| id.saturating_add(1)));
        let ends = kept.iter().copied().chain([generation.saturating_add(1)]);
        for (start, end) in starts.zip(ends).filter(|(start, end)| start < end) {
            for kind in [TIMELINE, VERSION] {
                self.batch.delete_range(&row_prefix(kind, start), &row_prefix(kind, end));
            }
        }

        self.rows.retain(|row_key, _| {
            HistoryRowKey::decode(row_key)
                .is_none_or(|row| row.id > generation || kept.contains(&row.id))
        });
    }

    /// Runs `action`, which returns the number of bytes that it has read, on as many of `keys` as
    /// fit into one step. Returns the number of keys processed.
    fn step_through(
        &mut self,
        keys: &[Key],
        mut action: impl FnMut(&mut Self, &Key) -> Result<usize>,
    ) -> Result<u32> {
        let bytes_before = self.batch.size_bytes();
        let mut read_bytes = 0;
        let mut done = 0;
        for key in keys {
            read_bytes += action(self, key)?;
            self.check_memory()?;

            done += 1;
            if read_bytes + (self.batch.size_bytes() - bytes_before) >= STEP_BYTES_MAX {
                break;
            }
        }
        Ok(done)
    }

    /// Returns the number of bytes read.
    fn reconcile_key(
        &mut self,
        policy: &HistoryPolicy,
        key: &Key,
        time: Timestamp,
        records_values: bool,
    ) -> Result<usize> {
        let stored = self.timeline(policy.id, key.as_bytes())?;
        let document = self.current(key)?;
        let read_bytes = LOOKUP_BYTES + document.as_ref().map_or(0, |it| it.value.bytes().len());

        let newest = stored.newest().map_or(Version::ABSENT, |entry| entry.version);
        let missing = match document {
            Some(it) if records_values && it.version > newest => Some(self.existing(key, it)?),
            Some(_) => None,
            None => self.missing_removal(key, &stored)?,
        };

        let mut timeline = stored.clone();
        if let Some(change) = missing {
            let attribution = Some(Attribution::new(AttributionFields::at(time)));
            self.observe_time(time);
            let time = self.head.history_clock.map(|clock| clock.time);
            self.append_version(
                policy,
                key,
                &mut timeline,
                NewVersion { attribution, time, ..change },
            );
        }

        let dropped = timeline.trim(policy, self.now, time);
        self.delete_versions(policy.id, key, &dropped);
        if timeline != stored {
            self.store_timeline(policy.id, key, &timeline)?;
            self.note_touched(key, timeline.newest().map_or(newest, |entry| entry.version));
        }
        Ok(read_bytes)
    }

    /// Returns the version for a document that was written before its policy.
    fn existing(&mut self, key: &Key, document: LiveDocument) -> Result<NewVersion> {
        let LiveDocument { value, version, expires_at, lease } = document;

        // The key may expire before the backfill of a new expiry index reaches it.
        if let Some(at) = expires_at
            && self.head.history.is_some_and(|log| !log.is_whole)
        {
            self.note_expiry(key.as_bytes(), version, at);
        }

        let suspended = self.lock_on(key)?.and_then(|lock| lock.expires_at);
        Ok(NewVersion {
            version,
            operation: VersionOperation::Existing,
            value: Some(value),
            expires_at: expires_at.or(suspended),
            lease,
            clock: self.now,
            attribution: None,
            time: None,
        })
    }

    /// Returns the removal that the timeline of an absent key lacks, if the key has expired while
    /// its shard was not open.
    fn missing_removal(&mut self, key: &Key, timeline: &Timeline) -> Result<Option<NewVersion>> {
        if timeline.live_version().is_none() {
            return Ok(None);
        }

        // A write intent already has its version, and the prepare number is an unused one below it.
        let version = match self.lock_on(key)? {
            Some(lock) => Version(lock.vote),
            None => self.next_version(),
        };
        Ok(Some(NewVersion::removal(version, VersionOperation::Expire, self.now)))
    }

    fn lock_on(&self, key: &Key) -> Result<Option<Lock>> {
        if self.head.unfinished.held == 0 {
            return Ok(None);
        }
        let row = self.row(&locks::lock_key(key.as_bytes()))?;
        row.map(|row| Lock::decode(&row).ok_or_else(locks::malformed)).transpose()
    }

    /// Deletes the past versions of `key`, and also its removal if that is dated `removed_by` or
    /// earlier. Returns the number of past versions, and the number of bytes read.
    fn purge(&mut self, key: &Key, removed_by: Option<Timestamp>) -> Result<(u32, usize)> {
        debug_assert!(self.history_work.reads_versions || self.is_speculative);
        self.with_policy(key, |batch, policy| {
            let mut timeline = batch.timeline(policy.id, key.as_bytes())?;
            let Some(&newest) = timeline.newest() else { return Ok((0, LOOKUP_BYTES)) };

            // The last value of an absent key must go too.
            let is_absent = batch.version_of(key)? == Version::ABSENT;
            let removal = if is_absent { batch.missing_removal(key, &timeline)? } else { None };
            let count = timeline.entries.len() - usize::from(removal.is_none());
            let is_forgotten = newest.is_removal && Some(newest.time) <= removed_by;

            if let Some(removal) = removal {
                let time = batch.estimated_time(batch.now);
                batch.append_version(policy, key, &mut timeline, NewVersion { time, ..removal });
            } else if !is_forgotten {
                batch.remove_comment(policy.id, key, newest.version)?;
            }

            let kept = usize::from(!is_forgotten);
            let dropped: Vec<_> = timeline.drop_oldest(timeline.entries.len() - kept).collect();
            batch.delete_versions(policy.id, key, &dropped);
            batch.store_timeline(policy.id, key, &timeline)?;
            batch.note_touched(key, newest.version);

            // The document and the newest version both have the value.
            let read_bytes = LOOKUP_BYTES + 2 * newest.bytes as usize;
            Ok((u32::try_from(count).expect("a timeline is short"), read_bytes))
        })
    }

    fn remove_comment(&mut self, id: u64, key: &Key, version: Version) -> Result<()> {
        // An error would stop every replica, and an absent row has no comment to leak.
        let Some(row) = self.row(&version_key(id, key.as_bytes(), version))? else { return Ok(()) };
        let mut row = VersionRow::decode(&row).ok_or_else(malformed)?;

        let fields = row.attribution.fields();
        if !fields.comment.is_empty() {
            row.attribution = Attribution::new(AttributionFields { comment: "", ..fields });
            self.store_version(id, key, version, &row);
        }
        Ok(())
    }
}
