//! The replicated state machine of a shard: turns the commands of a log entry into one engine
//! batch, and defines the shard's rows (`record.rs`).
//!
//! It is deterministic: the same log entry on the same rows produces the same batch and outcomes on
//! every node (`entry.rs`). Each command sees the effects of earlier commands in its entry,
//! although the engine has not applied them yet.
//!
//! `raft/state` uses it to apply committed entries, and `shard/` to decode document rows.

pub(crate) mod change_log;
pub mod copied_history;
pub mod copied_leases;
mod coverage;
pub(crate) mod cross_shard_keys;
mod delete_many;
pub(crate) mod disk_cost;
mod documents;
mod entry;
mod entry_batch;
mod entry_limit;
pub mod etcd;
mod events;
mod fingerprint;
pub(crate) mod footprint;
mod held_expiry;
pub mod indexes;
pub mod key_history;
pub mod leases;
pub mod locks;
pub(crate) mod log_copy;
pub(crate) mod memory;
pub mod quotas;
pub mod record;
pub mod request_rows;
pub(crate) mod resumption;
mod retention;
mod retries;
pub mod row_kinds;
pub mod row_router;
pub(crate) mod speculation;
pub mod split;
mod split_steps;
#[cfg(test)]
mod tests;
mod txn;
mod txn_step;
mod update;
pub(crate) mod work;

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::command::{Change, Command, EntryRules, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_storage::engine::{Reader, WriteBatch};
use kvstore_storage::util::time::Timestamp;

use self::change_log::ChangeLogWriter;
pub use self::change_log::{ChangeLogBounds, Changes, read_changes};
use self::cross_shard_keys::CrossShardKeys;
use self::documents::DocumentWrite;
pub(crate) use self::entry::{EntryEffect, ReadFailure, apply_entry, apply_entry_with};
use self::entry_batch::EntryBatch;
pub(crate) use self::entry_batch::PartSink;
pub use self::entry_limit::EntryLimit;
pub(crate) use self::entry_limit::write_too_large;
use self::etcd::RevisionWriter;
pub use self::events::{Event, EventKind, decode_events};
pub(crate) use self::events::{
    TxnMarker, change_time, changed_keys, decode_marker, is_resync_marker,
};
pub use self::fingerprint::Fingerprint;
pub(crate) use self::held_expiry::expired_rows;
use self::indexes::IndexWork;
use self::key_history::HistoryWork;
use self::key_history::rows::VersionOperation;
use self::memory::MemoryPlan;
use self::quotas::{ChangedTenants, QuotaWork};
pub use self::record::StoredRow;
use self::record::{RowKey, StoredDocument};
use self::request_rows::RequestRecord;
use self::retention::{PendingValue, Retention};
pub(crate) use self::split::{CopyProgress, ShardHeader};
use self::work::WorkBudget;

/// Returns the last version that the shard has assigned, according to `engine`.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if the row is malformed.
pub(crate) fn last_version(engine: &dyn Reader) -> Result<Version> {
    let Some(row) = engine.get(&record::LAST_VERSION)? else { return Ok(Version::ABSENT) };
    let bytes = row.value.as_ref().try_into().map_err(|_| {
        Error::new(
            Reason::Corruption,
            "the record that stores the shard's latest version number is malformed",
        )
    })?;
    Ok(Version(u64::from_le_bytes(bytes)))
}

/// A row that an earlier command in the batch has changed. It shadows the engine's row.
struct RowOverlay {
    /// `None` if the row was removed.
    row: Option<PendingRow>,
}

struct PendingRow {
    version: Version,
    /// The value of a document.
    value: Option<PendingValue>,
    answered: Option<RequestRecord>,
    expires_at: Option<Timestamp>,
    lease: Option<LeaseId>,
}

impl PendingRow {
    /// The row of a request id.
    const fn request(answered: Option<RequestRecord>, expires_at: Option<Timestamp>) -> Self {
        Self { version: Version::ABSENT, value: None, answered, expires_at, lease: None }
    }
}

/// The value of a row other than a document, unless it was dropped (`retention.rs`), and its expiry.
type WrittenRow = (Option<Bytes>, Option<Timestamp>);

/// How watchers see the removal of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removal {
    Deleted,
    Expired,
}

/// An entry remembers the metadata of stored documents from this size on. This affects which reads
/// are charged, so changing it needs a new cluster version.
const LARGE_DOCUMENT_BYTES: usize = 4 << 10;

/// The metadata of a live document.
#[derive(Clone, Copy)]
struct DocumentInfo {
    version: Version,
    expires_at: Option<Timestamp>,
    bytes: usize,
}

impl DocumentInfo {
    const fn of(stored: StoredDocument<'_>, expires_at: Option<Timestamp>) -> Self {
        Self { version: stored.version, expires_at, bytes: stored.content_bytes() }
    }
}

/// What removes a document: an expiry time, the end of a lease, or neither. Never both.
#[derive(Debug, Clone, Copy, Default)]
struct Lifetime {
    expires_at: Option<Timestamp>,
    lease: Option<LeaseId>,
}

impl Lifetime {
    const fn until(expires_at: Option<Timestamp>) -> Self {
        Self { expires_at, lease: None }
    }
}

/// Builds one engine batch from the commands of one log entry. It does not write to the engine:
/// [`apply_entry`] returns the batch from [`Self::finish`].
struct CommandBatch<'a> {
    engine: &'a dyn Reader,
    batch: EntryBatch<'a>,
    plan: MemoryPlan<'a>,
    retention: Retention,
    pending: HashMap<RowKey, RowOverlay>,
    /// True if no command of the entry reads a document, so that `pending` can omit the documents.
    is_blind: bool,
    /// Two-phase commit, lease, index and timeline rows that the batch has changed.
    rows: HashMap<RowKey, Option<WrittenRow>>,
    clock: Timestamp,
    /// The current entry's timestamp, or the shard's clock if that is later.
    now: Timestamp,
    head: ShardHeader,
    writing: ChangeLogWriter,
    etcd: RevisionWriter,
    work: WorkBudget,
    index_work: IndexWork,
    history_work: HistoryWork,
    quota_work: QuotaWork,
    cross_shard_keys: CrossShardKeys,
    /// The number of commands that received the recorded outcome of an earlier attempt.
    retries: u64,
    rules: EntryRules,
    /// The large documents that were read from `engine`, which returns even a version only by
    /// reading the whole row.
    large_documents: RefCell<HashMap<RowKey, DocumentInfo>>,
    /// True if the batch deletes all user keys and recorded request outcomes, so that reads must
    /// ignore `engine`.
    forgets: bool,
    /// True if `engine` may hide any row, and the batch will be discarded (`speculation.rs`).
    is_speculative: bool,
}

impl<'a> CommandBatch<'a> {
    /// Creates an empty batch on top of `engine`. `head` is the shard metadata that the engine
    /// currently stores.
    fn new(engine: &'a dyn Reader, head: ShardHeader, plan: MemoryPlan<'a>) -> Self {
        let mut work = WorkBudget::default();
        work.memory = plan.new_meter();

        Self {
            engine,
            batch: plan.new_batch(),
            plan,
            retention: Retention::new(plan.part_bytes() / 2),
            pending: HashMap::new(),
            is_blind: false,
            rows: HashMap::new(),
            clock: engine.clock(),
            now: engine.clock(),
            writing: ChangeLogWriter::new(head.history),
            head,
            etcd: RevisionWriter::default(),
            work,
            index_work: IndexWork::default(),
            history_work: HistoryWork::default(),
            quota_work: QuotaWork::default(),
            cross_shard_keys: CrossShardKeys::default(),
            retries: 0,
            rules: EntryRules::Version3,
            large_documents: RefCell::default(),
            forgets: false,
            is_speculative: false,
        }
    }

    /// Begins a log entry with the timestamp `stamp`, and advances the shard's clock to it. The
    /// clock never moves backwards. If more keys expire than one entry may process, the clock stops
    /// at the time up to which all expired keys have been processed.
    ///
    /// # Errors
    ///
    /// Engine read errors, after which the batch must be discarded.
    fn begin(&mut self, stamp: Timestamp) -> Result<()> {
        self.advance_to(stamp)?;
        self.history_work.exempt_bytes = self.history_work.written_bytes;
        self.quota_work.exempt_bytes = self.quota_work.written_bytes;
        if self.rules.is_etcd() {
            self.enter_etcd_mode();
        }
        Ok(())
    }

    /// Advances the shard's clock towards `time`, as far as its keys can expire now.
    fn advance_to(&mut self, time: Timestamp) -> Result<()> {
        self.now = self.now.max(time);
        let reached = self.expire(self.now)?;
        debug_assert!(reached >= self.clock, "the shard's clock never moves backwards");

        self.clock = reached;
        self.batch.advance_clock(self.clock);
        Ok(())
    }

    /// Applies a command of the current entry.
    ///
    /// # Errors
    ///
    /// Engine read errors, after which the batch must be discarded.
    fn apply(&mut self, command: &Command) -> Result<Outcome> {
        match &command.change {
            // Maintenance continues while a resharding has closed the shard.
            Change::Tick
            | Change::Check { .. }
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::History(_)
            | Change::KeyHistory(_)
            | Change::Quota(_)
            | Change::Index(_) => self.execute_command(command),
            // Two-phase commit has its own rules for locks and retries.
            Change::TxnStep(..) => self.apply_write(command, Self::execute_command),
            Change::Put { .. }
            | Change::Delete { .. }
            | Change::PutMany { .. }
            | Change::DeleteMany { .. }
            | Change::Txn(_)
            | Change::Lease(_)
            | Change::Etcd(_) => self.apply_write(command, Self::execute_once),
        }
    }

    /// Runs `execute` as one change of the change log, if the shard accepts the write.
    fn apply_write(
        &mut self,
        command: &Command,
        execute: impl FnOnce(&mut Self, &Command) -> Result<Outcome>,
    ) -> Result<Outcome> {
        if !self.head.is_open() {
            return Ok(Outcome::Closed);
        }
        if self.etcd.has_copied {
            return Ok(Outcome::Deferred);
        }
        if let Some(rejection) = self.reject_native(&command.change) {
            return Ok(rejection);
        }

        self.history_work.attribution.clone_from(&command.attribution);
        if let Some(attribution) = &command.attribution {
            self.observe_time(attribution.fields().time);
        }
        let history_bytes = self.history_work.written_bytes;

        let outcome = execute(self, command)?;
        self.end_change();
        if self.index_work.is_plain_write {
            self.history_work.exempt_bytes += self.history_work.written_bytes - history_bytes;
        }
        Ok(outcome)
    }

    /// Returns the engine batch, the updated shard metadata and the changed tenants. `before` is the
    /// metadata that was passed to [`Self::new`].
    fn finish(mut self, before: &ShardHeader) -> (WriteBatch, ShardHeader, ChangedTenants) {
        debug_assert!(self.clock <= self.now, "the clock does not pass the entry's timestamp");
        debug_assert_eq!(self.batch.clock(), self.clock, "the batch stores the shard's clock");
        debug_assert!(self.head.follows(before), "{before:?} regressed to {:?}", self.head);

        let ShardHeader { last_version, mark, history, .. } = self.head;
        if last_version > before.last_version {
            self.batch.put(&[&record::LAST_VERSION], &[&last_version.0.to_le_bytes()], None);
        }
        if let Some(mark) = mark.filter(|_| mark != before.mark) {
            self.batch.put(&[&record::SPLIT], &[&mark.encode()], None);
        }
        if let Some(marks) = history.filter(|_| history != before.history) {
            change_log::put_bounds(&mut self.batch, &marks);
        }
        if let Some(catalog) = &self.head.indexes
            && self.head.indexes != before.indexes
        {
            self.batch.put(&[&indexes::rows::CATALOG], &[&catalog.encode()], None);
        }
        if let Some(catalog) = &self.head.key_history
            && self.head.key_history != before.key_history
        {
            let mut row = Vec::new();
            catalog.put(&mut row);
            self.batch.put(&[&key_history::rows::CATALOG], &[&row], None);
        }
        match self.head.history_clock {
            clock if clock == before.history_clock => {}
            Some(clock) => self.batch.put(&[&key_history::rows::CLOCK], &[&clock.encode()], None),
            None => self.batch.delete(&[&key_history::rows::CLOCK]),
        }

        let tenants = self.write_quota_rows(before);
        (self.batch.into_last_part(), self.head, tenants)
    }

    fn execute_unless_locked(&mut self, command: &Command) -> Result<Outcome> {
        if self.is_locked(&command.change)? {
            Ok(Outcome::Locked)
        } else {
            self.execute_command(command)
        }
    }

    /// Adds the effect of `command` to the batch.
    fn execute_command(&mut self, command: &Command) -> Result<Outcome> {
        match &command.change {
            Change::Put { key, value, ttl, if_version } => {
                if let Some(mismatch) = self.mismatch(key, *if_version)? {
                    return Ok(mismatch);
                }
                if let Err(violation) = self.admit_put(key, value)? {
                    return Ok(violation.into());
                }
                Ok(Outcome::Put { version: self.put(key, value, *ttl)? })
            }
            Change::Delete { key, if_version } => {
                if let Some(mismatch) = self.mismatch(key, *if_version)? {
                    return Ok(mismatch);
                }
                Ok(Outcome::Delete { deleted: self.delete_if_there(key)? })
            }
            Change::PutMany { entries, ttl, .. } => {
                if let Some(rejection) = self.batch_over_quota(entries)? {
                    return Ok(rejection);
                }
                for (key, value) in entries {
                    self.put(key, value, *ttl)?;
                }
                Ok(Outcome::put_many(entries.len()))
            }
            Change::Lease(command) => Ok(Outcome::Lease(Box::new(self.lease_command(command)?))),
            Change::DeleteMany { keys, upto } => self.delete_many(keys, *upto),
            Change::Txn(txn) => self.txn(txn),
            Change::TxnStep(step, findings) => self.txn_step(command, step, findings.as_deref()),
            Change::Etcd(command) => self.etcd_command(command),
            Change::Index(command) => self.index_command(command).map(|()| Outcome::Done),
            Change::KeyHistory(command) => self.key_history_command(command),
            Change::Quota(command) => self.quota_command(command).map(|()| Outcome::Done),
            Change::Split(step) => Ok(Outcome::Split { done: self.split(step)? }),
            Change::Reshard(step) => Ok(Outcome::Split { done: self.reshard(step)? }),
            Change::History(update) => self.update_change_log(update).map(|()| Outcome::Done),
            Change::Tick | Change::Check { .. } => Ok(Outcome::Done),
        }
    }

    fn put(&mut self, key: &Key, value: &Value, ttl: Option<TtlSeconds>) -> Result<Version> {
        self.store(key, value, Lifetime::until(self.end_of(ttl)), VersionOperation::Put)
    }

    /// The time when a value with this ttl expires, if it is stored now.
    fn end_of(&self, ttl: Option<TtlSeconds>) -> Option<Timestamp> {
        ttl.map(|seconds| self.now.saturating_add(Duration::from_secs(u64::from(seconds.get()))))
    }

    fn store(
        &mut self,
        key: &Key,
        value: &Value,
        lifetime: Lifetime,
        operation: VersionOperation,
    ) -> Result<Version> {
        if self.is_etcd() {
            debug_assert!(lifetime.expires_at.is_none(), "keys have no ttl in etcd mode");
            self.put_revision(key, value, lifetime.lease)?;
            return Ok(self.head.last_version);
        }

        let version = self.next_version();
        self.store_as(key, value, lifetime, version)?;
        self.record_value(key, value, lifetime, version, operation)?;
        Ok(version)
    }

    /// Stores a value with an already assigned `version`. The caller records it in the key history.
    fn store_as(
        &mut self,
        key: &Key,
        value: &Value,
        lifetime: Lifetime,
        version: Version,
    ) -> Result<()> {
        debug_assert!(version <= self.head.last_version, "a put has an assigned version");

        self.write_document(key.as_bytes(), DocumentWrite::Put { value, version, lifetime })?;
        self.note_stored(key, value, version, lifetime);
        Ok(())
    }

    fn next_version(&mut self) -> Version {
        debug_assert!(self.head.is_open(), "only an open shard assigns versions");
        debug_assert!(!self.is_etcd(), "in etcd mode, versions are revisions");
        self.head.last_version = self.head.last_version.next();
        self.head.last_version
    }

    /// Deletes a key. Returns true if it existed.
    fn delete_if_there(&mut self, key: &Key) -> Result<bool> {
        let deleted = self.version_of(key)? != Version::ABSENT;
        if deleted {
            self.delete(key, VersionOperation::Delete)?;
        }
        Ok(deleted)
    }

    fn delete(&mut self, key: &Key, operation: VersionOperation) -> Result<()> {
        if self.is_etcd() {
            return self.remove_revision(key, Removal::Deleted);
        }

        // A delete consumes a version too, so a key's versions keep increasing across deletes.
        let version = self.next_version();
        self.remove(key, version, Removal::Deleted)?;
        self.record_removal(key, version, operation)
    }

    /// Removes a key. `version` is that of the delete, or of the value that has expired. The caller
    /// records the removal in the key history.
    fn remove(&mut self, key: &Key, version: Version, removal: Removal) -> Result<()> {
        self.write_document(key.as_bytes(), DocumentWrite::Delete)?;
        self.note_removed(key, version, removal);
        Ok(())
    }

    /// Returns the size of the index, history and quota rows that the batch has written.
    const fn derived_bytes(&self) -> usize {
        self.index_work.written_bytes
            + self.history_work.written_bytes
            + self.quota_work.written_bytes
    }

    fn mismatch(&self, key: &Key, if_version: Option<Version>) -> Result<Option<Outcome>> {
        let Some(expected) = if_version else { return Ok(None) };
        let actual = self.version_of(key)?;
        Ok((actual != expected).then_some(Outcome::Mismatch { expected, actual }))
    }

    /// The version of a live key. Absent and expired keys have [`Version::ABSENT`].
    fn version_of(&self, key: &Key) -> Result<Version> {
        Ok(self.version_and_expiry(key)?.map_or(Version::ABSENT, |(version, _)| version))
    }

    /// The version of a live key, and when it expires; `None` if it is absent.
    fn version_and_expiry(&self, key: &Key) -> Result<Option<(Version, Option<Timestamp>)>> {
        Ok(self.info(key)?.map(|info| (info.version, info.expires_at)))
    }

    /// Returns the metadata of a live document, without copying its value.
    fn info(&self, key: &Key) -> Result<Option<DocumentInfo>> {
        let row_key = record::document_key(key.as_bytes());
        if let Some(pending) = self.pending.get(&row_key) {
            return Ok(self.live(pending).map(|row| DocumentInfo {
                version: row.version,
                expires_at: row.expires_at,
                bytes: row.value.as_ref().map_or(0, PendingValue::size_bytes),
            }));
        }
        if let Some(info) = self.large_document(key) {
            return Ok(Some(info));
        }

        self.in_engine(key, DocumentInfo::of)
    }

    /// Returns the metadata of a large, live document that the batch has read and not changed.
    fn large_document(&self, key: &Key) -> Option<DocumentInfo> {
        let row_key = record::document_key(key.as_bytes());
        let info = *self.large_documents.borrow().get(&row_key)?;
        let is_changed =
            self.forgets || self.pending.contains_key(&row_key) || self.etcd.has_deleted(key);
        (!is_changed && self.is_live(info.expires_at)).then_some(info)
    }

    /// Reads a live document that no command of the batch has changed.
    fn in_engine<T>(
        &self,
        key: &Key,
        read: impl Fn(StoredDocument<'_>, Option<Timestamp>) -> T,
    ) -> Result<Option<T>> {
        assert!(!self.is_blind, "the read would miss the entry's own writes");
        if self.forgets || self.etcd.has_deleted(key) || !self.work.admit_read() {
            return Ok(None);
        }

        let row_key = record::document_key(key.as_bytes());
        let mut found = Ok(None);
        self.engine.get_with(&row_key, &mut |entry| {
            if !self.is_live(entry.expires_at) {
                return;
            }
            found =
                StoredDocument::decode(entry.value).ok_or_else(|| malformed(key)).map(|stored| {
                    let info = DocumentInfo::of(stored, entry.expires_at);
                    self.work.charge_read(info.bytes);
                    if info.bytes >= LARGE_DOCUMENT_BYTES {
                        self.large_documents.borrow_mut().insert(row_key.clone(), info);
                    }
                    Some(read(stored, entry.expires_at))
                });
        })?;
        found
    }

    fn live<'p>(&self, pending: &'p RowOverlay) -> Option<&'p PendingRow> {
        pending.row.as_ref().filter(|row| self.is_live(row.expires_at))
    }

    /// Returns true if a row with this expiry time has not expired. The check uses the shard's time
    /// as advanced by this batch, which may be later than the time stored in the engine.
    fn is_live(&self, expires_at: Option<Timestamp>) -> bool {
        expires_at.is_none_or(|expires_at| expires_at > self.clock)
    }
}

fn malformed(key: &Key) -> Error {
    Error::new(Reason::Corruption, format!("the stored record of key {key:?} is malformed"))
}
