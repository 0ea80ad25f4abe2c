//! A shard's change log, which watches read: one row per change, written atomically with the
//! change.
//!
//! A shard has no change log until a Raft entry starts it ([`ChangeLogUpdate`]), so all replicas
//! start it at the same index. Changes are numbered consecutively from 1. The leader trims old
//! changes through the Raft log too.
//!
//! Key expiry also produces changes. When a log entry advances the shard's clock, an index ordered
//! by expiry time yields the keys that have expired. If many keys expire at once, they are
//! processed over several log entries so that other commands are not delayed. Meanwhile, the clock
//! advances only to the time up to which all expired keys have been processed.
//!
//! The row `00 68` stores the [`ChangeLogBounds`]: next change number (8), oldest retained change
//! number (8), total bytes of all rows ever written (8), and flags (1). Bit 0 is set once the expiry
//! index includes the keys from before the change log started, and bit 1 once touches are recorded.
//! Bit 2 marks etcd mode, in which the compacted revision plus 1 follows (8), or 0 if there is none.
//! Bit 3 marks a continuous change log (`held_expiry.rs`).

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use kvstore_core::command::etcd::Revision;
use kvstore_core::command::{ChangeLogUpdate, EntryRules, PRIMARY_POSITION, TxnId, TxnPositions};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId, Value, Version};
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use kvstore_storage::util::caching::without_caching;
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;
use smallvec::SmallVec;

use super::entry_batch::EntryBatch;
use super::events::{Header, insert_marker, put_gone, put_leased, put_stored, put_touched};
use super::key_history::rows::VersionOperation;
use super::record::{EXPIRIES_END, EXPIRY, HISTORY, RowKey};
use super::{CommandBatch, Lifetime, Removal};
use crate::injected_bugs::{self, Bug};

/// Maximum number of keys that are expired while one log entry is applied. Keys that expire in the
/// same millisecond are always processed by the same entry.
const EXPIRED_MAX: usize = 2_000;

/// As [`EXPIRED_MAX`], for the bytes of history and quota rows that the expired keys write.
const EXPIRED_DERIVED_BYTES_MAX: usize = 4 << 20;

/// Maximum total size of the events in one change log record. A larger change is stored as a record
/// without events, which makes watchers reread the shard's state. In etcd mode it is rejected.
pub(super) const ROW_BYTES_MAX: usize = 24 << 20;

/// The buffer for events is freed after a change if it has grown beyond this size.
const REUSED_BUFFER_BYTES_MAX: usize = 2 << 20;

static OMITTED: Value = Value::Raw(Bytes::new());

/// The range of changes that a shard's change log retains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent stored flags")]
pub struct ChangeLogBounds {
    /// The sequence number that the next change will get.
    pub next: u64,
    /// The sequence number of the oldest retained change.
    pub first: u64,
    /// True if every key with a TTL is in the expiry index.
    pub is_whole: bool,
    /// True if touches are recorded. The flag is stored, because a leader that has not yet learned
    /// of cluster version 4 must not cause a touch to be missing from a continuous backup.
    pub(crate) has_touches: bool,
    /// True if readers can follow this change log across the switch of a resharding.
    pub(crate) is_continuous: bool,
    /// True if the shard is in etcd mode, where a change's number is its revision.
    is_etcd: bool,
    /// The oldest revision that clients may read, if a revision was ever compacted.
    compacted: Option<Revision>,
    /// Total bytes of all changes so far, including trimmed changes.
    bytes: u64,
    /// The time at which the next key expires.
    pub(super) due: Timestamp,
}

/// The change log state of a batch under construction.
pub(super) struct ChangeLogWriter {
    /// The encoded events of the current command.
    pub(super) events: Vec<u8>,
    /// Expiry index rows that this batch has written or has read from the engine.
    pub(super) expiring: BTreeMap<RowKey, Version>,
    /// True if the entry expires no more keys, so that `expiring` can omit the new rows.
    pub(super) is_expiry_done: bool,
    /// The expiry time at which the next scan of the engine's expiry index starts. This batch needs
    /// no more index rows with earlier times.
    pub(super) unread: Timestamp,
}

impl ChangeLogBounds {
    /// As [`Self::read`], without looking up when the next key expires.
    pub(super) fn read_stored(engine: &dyn Reader) -> Result<Option<Self>> {
        let malformed = || {
            let message = "the record that stores the change log's bounds is malformed";
            Error::new(Reason::Corruption, message)
        };

        let mut bounds = Ok(None);
        engine.get_with(&HISTORY, &mut |row| {
            bounds = Self::decode(row.value).map(Some).ok_or_else(malformed);
        })?;
        bounds
    }

    /// Returns the number of the last change, which is the current revision in etcd mode.
    pub(crate) const fn revision(&self) -> Revision {
        self.next - 1
    }

    pub(super) fn compact_to(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(Some(revision));
    }

    /// Records that the changes before `first` are gone, which compacts their revisions.
    pub(super) fn trim_to(&mut self, first: Revision) {
        self.first = first;
        self.compact_to(first);
    }

    /// Returns the bounds of an empty change log in etcd mode, where no key has a TTL.
    pub(super) const fn for_etcd_mode() -> Self {
        Self { is_whole: true, has_touches: true, is_etcd: true, ..Self::new() }
    }

    /// Returns a lower bound on the time at which the next key expires, or `None` while the expiry
    /// index is incomplete.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.is_whole.then_some(self.due)
    }

    pub(super) const fn new() -> Self {
        Self {
            next: 1,
            first: 1,
            is_whole: false,
            has_touches: false,
            is_continuous: false,
            is_etcd: false,
            compacted: None,
            bytes: 0,
            due: Timestamp::NEVER,
        }
    }

    pub(super) fn encode(self) -> SmallVec<u8, 33> {
        let mut row = SmallVec::from(
            [self.next, self.first, self.bytes].map(u64::to_le_bytes).as_flattened(),
        );
        row.push(
            u8::from(self.is_whole)
                | u8::from(self.has_touches) << 1
                | u8::from(self.is_etcd) << 2
                | u8::from(self.is_continuous) << 3,
        );
        if self.is_etcd {
            row.extend(&self.compacted.map_or(0, |revision| revision + 1).to_le_bytes());
        }
        row
    }

    /// Returns true if the change with the given sequence number is within the age and size limits,
    /// so that [`Self::cut`] would retain it.
    ///
    /// # Errors
    ///
    /// Engine read errors.
    pub fn keeps(
        &self,
        engine: &dyn Reader,
        number: u64,
        oldest: Timestamp,
        bytes_max: u64,
    ) -> Result<bool> {
        let mut header = None;
        engine.get_with(&change_key(number), &mut |row| header = Header::decode(row.value))?;
        // A missing row was trimmed concurrently, so it is outside the limits.
        Ok(header.is_some_and(|Header { clock, bytes_before }| {
            clock >= oldest && self.bytes.saturating_sub(bytes_before) <= bytes_max
        }))
    }

    /// Returns the sequence number of the oldest change to retain, found by binary search. Trimming
    /// all earlier changes leaves at most `bytes_max` bytes, and no change from before the time
    /// `oldest`.
    ///
    /// # Errors
    ///
    /// Engine read errors.
    pub fn cut(&self, engine: &dyn Reader, oldest: Timestamp, bytes_max: u64) -> Result<u64> {
        let mut from = self.first;
        let mut upto = self.next;

        while from < upto {
            let middle = from + (upto - from) / 2;
            if self.keeps(engine, middle, oldest, bytes_max)? {
                upto = middle;
            } else {
                from = middle + 1;
            }
        }
        Ok(from)
    }

    /// Reads the bounds from `engine`. Returns `None` if the shard has no change log.
    pub fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        let Some(mut marks) = Self::read_stored(engine)? else { return Ok(None) };

        let mut expiries =
            engine.scan(KeyRange::new(&EXPIRY, Some(&EXPIRIES_END)), Direction::Forward)?;
        if let Some(row) = expiries.next()? {
            marks.due = time_of(row.key).ok_or_else(malformed)?;
        }
        Ok(Some(marks))
    }

    /// True if the shard is in etcd mode.
    pub fn is_etcd(&self) -> bool {
        self.is_etcd
    }

    /// Returns the oldest revision that clients may read in etcd mode, or `None` if all are readable.
    pub fn compacted(&self) -> Option<Revision> {
        self.compacted
    }

    pub fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let next = cursor.u64()?;
        let first = cursor.u64()?;
        let bytes = cursor.u64()?;
        let flags = cursor.u8()?;

        let is_whole = flags & 1 != 0;
        let has_touches = flags & 2 != 0;
        let is_etcd = flags & 4 != 0;
        let is_continuous = flags & 8 != 0;
        let compacted = if is_etcd { cursor.u64()?.checked_sub(1) } else { None };
        let due = Timestamp::NEVER;
        cursor.is_empty().then_some(Self {
            next,
            first,
            is_whole,
            has_touches,
            is_continuous,
            is_etcd,
            compacted,
            bytes,
            due,
        })
    }
}

impl ChangeLogWriter {
    pub(super) fn new(marks: Option<ChangeLogBounds>) -> Self {
        let unread = marks.map_or(Timestamp::NEVER, |marks| marks.due);
        Self { events: Vec::new(), expiring: BTreeMap::new(), is_expiry_done: false, unread }
    }
}

impl CommandBatch<'_> {
    /// Records a put event, and indexes the value's expiry time.
    pub(super) fn note_stored(
        &mut self,
        key: &Key,
        value: &Value,
        version: Version,
        Lifetime { expires_at, lease }: Lifetime,
    ) {
        if self.head.history.is_none() {
            return;
        }

        // The events of an oversized change are discarded, so they need no more values.
        let value = if self.writing.events.len() > ROW_BYTES_MAX { &OMITTED } else { value };
        if let Some(lease) = lease {
            return put_leased(&mut self.writing.events, key, version, value, lease);
        }

        let lives = expires_at.map(|at| at.saturating_since(self.now).as_millis());
        let lives_ms = lives.map(|lives| u64::try_from(lives).unwrap_or(u64::MAX).max(1));
        put_stored(&mut self.writing.events, key, version, value, lives_ms);
        if let Some(expires_at) = expires_at {
            self.note_expiry(key.as_bytes(), version, expires_at);
        }
    }

    /// Records a watch event for the deletion or expiry of `key`.
    pub(super) fn note_removed(&mut self, key: &Key, version: Version, removal: Removal) {
        if self.head.history.is_some() {
            let has_expired = removal == Removal::Expired;
            put_gone(&mut self.writing.events, key.as_bytes(), version, has_expired);
        }
    }

    /// Records a touch, which watchers skip but continuous backup needs.
    pub(super) fn note_touched(&mut self, key: &Key, version: Version) {
        let is_recorded = self.head.history.is_some_and(|marks| marks.has_touches);
        if is_recorded && !injected_bugs::is(Bug::UnloggedTouch) {
            put_touched(&mut self.writing.events, key, version);
        }
    }

    /// Returns the position that a Prepare reports, if transactions can be marked.
    pub(super) fn txn_position(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.head.history.filter(|_| self.rules.is_version_8())?.next)
    }

    /// Marks the current change as a participant's part of a transaction. The row is written even if
    /// it has no events, because watchers wait for it.
    pub(super) fn mark_change(&mut self, id: TxnId, positions: &[(ShardId, u64)]) {
        if self.head.history.is_some() && !positions.is_empty() {
            insert_marker(&mut self.writing.events, id, positions);
        }
    }

    /// Marks the current change as the primary shard's part of a transaction, unless it has no events.
    /// Returns the transaction's final positions, given those of its Commit.
    pub(super) fn mark_commit(&mut self, id: TxnId, proposed: &[(ShardId, u64)]) -> TxnPositions {
        let own = self.head.history.filter(|_| !self.writing.events.is_empty()).map(|it| it.next);
        let resolve = |&(shard, position): &(ShardId, u64)| {
            Some((shard, if position == PRIMARY_POSITION { own? } else { position }))
        };
        let positions: TxnPositions = proposed.iter().filter_map(resolve).collect();
        if positions.len() < 2 {
            return TxnPositions::new();
        }

        if own.is_some() {
            self.mark_change(id, &positions);
        }
        positions
    }

    /// Adds a key to the expiry index.
    pub(super) fn note_expiry(&mut self, key: &[u8], version: Version, expires_at: Timestamp) {
        let Some(marks) = &mut self.head.history else { return };
        if expires_at > self.clock {
            marks.due = marks.due.min(expires_at);
            let row = expiry_key(expires_at, key);
            self.batch.put(&[&row], &[&version.0.to_le_bytes()], None);
            if !self.writing.is_expiry_done {
                self.writing.expiring.insert(row, version);
            }
        }
    }

    /// Writes the current command's events, if it produced any, as one change log record.
    pub(super) fn end_change(&mut self) {
        if !self.writing.events.is_empty() {
            self.write_change();
        }
    }

    /// Writes a change log record without events, which makes watchers reread the shard's state.
    pub(super) fn write_resync_marker(&mut self) {
        self.writing.events.clear();
        self.write_change();
    }

    fn write_change(&mut self) {
        let Some(marks) = &mut self.head.history else { return };
        let events = &mut self.writing.events;
        if events.len() > ROW_BYTES_MAX && !marks.is_etcd {
            events.clear();
        }

        let header = Header { clock: self.clock, bytes_before: marks.bytes }.encode();
        let key = change_key(marks.next);
        self.batch.put(&[&key], &[&header, events], None);

        let detached_bytes = self.etcd.detacher.end_change();
        marks.next += 1;
        marks.bytes += (key.len() + header.len() + events.len() + detached_bytes) as u64;
        events.clear();
        if events.capacity() > REUSED_BUFFER_BYTES_MAX {
            *events = Vec::new();
        }
    }

    /// Clears the expiry index, for use when all keys are removed. That also ends the continuity.
    pub(super) fn forget_expiries(&mut self) {
        let Some(marks) = &mut self.head.history else { return };
        marks.due = Timestamp::NEVER;
        marks.is_continuous = false;
        self.batch.delete_range(&EXPIRY, &EXPIRIES_END);
        self.writing.expiring.clear();
        self.writing.unread = Timestamp::NEVER;
    }

    /// Advances the shard's clock directly to `time`, without producing watch events for the keys
    /// that expire in between. Use this only on a receiving shard whose change log is not
    /// continuous, because its watchers reread the whole state once the shard starts serving.
    pub(super) fn skip_to(&mut self, time: Timestamp) {
        if time <= self.clock {
            return;
        }

        self.clock = time;
        self.now = self.now.max(time);
        self.batch.advance_clock(time);
        if self.head.history.is_some_and(|marks| marks.due <= time) {
            self.restart_recount();
        }

        let Some(marks) = &mut self.head.history else { return };
        let first_kept = expiry_key(after(time), &[]);
        self.batch.delete_range(&EXPIRY, &first_kept);
        self.writing.expiring = self.writing.expiring.split_off(&first_kept);
        // `due` only has to be a lower bound on the next expiry time, because `expire` reads the
        // exact time from the expiry index.
        marks.due = marks.due.max(after(time));
    }

    /// Trims the change log and backfills the expiry index, as `step` specifies. Starts the change
    /// log if there is none.
    pub(super) fn update_change_log(&mut self, step: &ChangeLogUpdate) -> Result<()> {
        let marks = self.head.history.get_or_insert_with(ChangeLogBounds::new);
        if marks.is_etcd {
            // The last change is retained, because the current revision must stay readable.
            let end = step.from.min(marks.revision());
            return without_caching(|| self.trim_history(end));
        }

        marks.is_whole |= step.is_whole;
        marks.has_touches |= self.rules >= EntryRules::Version4;

        let from = step.from.clamp(marks.first, marks.next);
        if from > marks.first {
            self.batch.delete_range(&change_key(marks.first), &change_key(from));
            marks.first = from;
        }

        for key in &step.expiring {
            if let Some((version, Some(expires_at))) = self.version_and_expiry(key)? {
                self.note_expiry(key.as_bytes(), version, expires_at);
            }
        }
        Ok(())
    }

    /// Expires the keys whose expiry time is at or before `upto`. Returns the time up to which all
    /// expired keys were processed, which is earlier than `upto` if there are too many for one log
    /// entry.
    pub(super) fn expire(&mut self, upto: Timestamp) -> Result<Timestamp> {
        debug_assert!(!self.writing.is_expiry_done, "the expiry would miss the entry's own writes");
        if self.head.history.is_none_or(|marks| marks.due > upto) {
            return Ok(upto);
        }
        if self.head.holds_expiry() {
            return self.hold_clock(upto);
        }

        self.read_expiries(upto)?;
        let derived_bytes_max = self.derived_bytes() + EXPIRED_DERIVED_BYTES_MAX;
        let mut reached = None;
        let mut count = 0;
        while let Some((row, _)) = self.writing.expiring.first_key_value() {
            let Some(time) = time_of(row) else { return Err(malformed()) };
            let is_spent = count >= EXPIRED_MAX || self.derived_bytes() >= derived_bytes_max;
            if time > upto || (is_spent && reached != Some(time)) {
                break;
            }

            let (row, version) = self.writing.expiring.pop_first().expect("the row exists");
            let key = key_of(&row).ok_or_else(malformed)?;
            // The index row may be stale: a later write, with its own index row, may have replaced
            // the value, a touch may have moved its expiry, or a lock may have suspended it.
            if self.version_and_expiry(&key)? == Some((version, Some(time))) {
                put_gone(&mut self.writing.events, key.as_bytes(), version, true);
                self.count_expiry(&key)?;
                self.record_expiry(&key, VersionOperation::Expire, time)?;
            }

            reached = Some(time);
            count += 1;
        }
        if let Some(reached) = reached {
            self.batch.delete_range(&EXPIRY, &expiry_key(after(reached), &[]));
        }

        // With a backlog, the clock stops at the last expiry time that was processed.
        let next = self.writing.expiring.first_key_value().and_then(|(row, _)| time_of(row));
        let next = next.unwrap_or(Timestamp::NEVER).min(self.writing.unread);
        if let Some(marks) = &mut self.head.history {
            marks.due = next;
        }
        debug_assert!(reached.is_none_or(|at| at <= next), "keys expire in time order");

        let clock = if next > upto { upto } else { reached.unwrap_or(self.clock) };
        self.clock = self.clock.max(clock);
        self.end_change();
        Ok(self.clock)
    }

    /// Loads the expiry index rows of keys that expire at or before `upto`. Stops after about
    /// `EXPIRED_MAX` rows, the limit for one log entry.
    fn read_expiries(&mut self, upto: Timestamp) -> Result<()> {
        let ChangeLogWriter { expiring, unread, .. } = &mut self.writing;
        if *unread > upto {
            return Ok(());
        }

        let start = expiry_key(*unread, &[]);
        let range = KeyRange::new(&start, Some(&EXPIRIES_END));
        let mut rows = self.engine.scan(range, Direction::Forward)?;

        let mut last = None;
        let mut count = 0;
        *unread = Timestamp::NEVER;
        while let Some(row) = rows.next()? {
            let time = time_of(row.key).ok_or_else(malformed)?;
            if time > upto || (count >= EXPIRED_MAX && last != Some(time)) {
                *unread = time;
                break;
            }

            let version = row.value.try_into().map_err(|_| malformed())?;
            // Keep an existing map entry, because a command of this batch may have written a newer
            // version for the same index row.
            expiring.entry(RowKey::from(row.key)).or_insert(Version(u64::from_le_bytes(version)));

            last = Some(time);
            count += 1;
        }
        Ok(())
    }
}

/// Consecutive change log rows, in their stored encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// The sequence number of the first change in `rows`.
    pub from: u64,
    /// The encoded rows; see `decode_events`.
    pub rows: Vec<Bytes>,
}

/// Reads about `bytes_max` bytes from the change log, and at least one change if any exists. `from`
/// is the sequence number of the first change to read. Returns `None` if that change was trimmed or
/// is beyond the end of the change log.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if a row is missing.
pub fn read_changes(engine: &dyn Reader, from: u64, bytes_max: usize) -> Result<Option<Changes>> {
    let Some(marks) = ChangeLogBounds::read_stored(engine)? else { return Ok(None) };
    if !(marks.first..=marks.next).contains(&from) {
        return Ok(None);
    }

    // Later rows may exist, because a migration stages its history there.
    let start = change_key(from);
    let end = change_key(marks.next);
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut scan = engine.scan(KeyRange::new(&start, Some(&end)), Direction::Forward)?;
    while bytes < bytes_max
        && let Some(row) = scan.next()?
    {
        if row.key != change_key(from + rows.len() as u64) {
            // If the first requested change is missing, it was trimmed after the change log's
            // bounds were read.
            return if rows.is_empty() { Ok(None) } else { Err(malformed()) };
        }

        bytes += row.value.len();
        rows.push(Bytes::copy_from_slice(row.value));
    }

    Ok(Some(Changes { from, rows }))
}

/// Adds the change log's bounds to a batch.
pub(super) fn put_bounds(batch: &mut EntryBatch<'_>, marks: &ChangeLogBounds) {
    batch.put(&[&HISTORY], &[&marks.encode()], None);
}

pub(super) fn change_key(number: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&HISTORY);
    key[2..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn expiry_key(time: Timestamp, key: &[u8]) -> RowKey {
    let mut row = RowKey::from(&EXPIRY);
    row.extend(&time.as_millis().to_be_bytes());
    row.extend(key);
    row
}

/// Returns the time in the key of an expiry index row.
pub(super) fn time_of(row: &[u8]) -> Option<Timestamp> {
    let time = row.get(EXPIRY.len()..)?.first_chunk()?;
    Some(Timestamp::from_millis(u64::from_be_bytes(*time)))
}

/// Returns the document's key in the key of an expiry index row.
pub(super) fn key_of(row: &[u8]) -> Option<Key> {
    let name = std::str::from_utf8(row.get(EXPIRY.len() + 8..)?).ok()?;
    Key::new(name.into()).ok()
}

pub(super) const fn after(time: Timestamp) -> Timestamp {
    Timestamp::from_millis(time.as_millis().saturating_add(1))
}

pub(super) fn malformed() -> Error {
    Error::new(Reason::Corruption, "a change log record is malformed")
}
