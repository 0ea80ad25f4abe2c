//! The history of a shard: a row for each change, in the same batch as the change.
//!
//! A shard has none until its log says so ([`ChangeLogUpdate`]). So all replicas begin it with the same
//! entry. Changes are numbered from 1, without a gap. The leader has old ones removed through the
//! log.
//!
//! Keys that expire are changes, too. An index by time tells which are due when an entry moves the
//! clock. Many that are due together are spread over several entries, and the clock goes no further
//! than they do. So they hold up nobody.
//!
//! The row `00 68` keeps [`ChangeLogBounds`]: next number (8), number of the oldest row (8), bytes of all
//! rows that were ever written (8), whole (1): the index knows keys from before the history.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::CommandBatch;
use super::events::{Header, put_gone, put_stored};
use super::record::{CHANGES_END, EXPIRIES_END, EXPIRY, HISTORY, RowKey};
use crate::command::ChangeLogUpdate;
use crate::error::{Error, Reason, Result};
use crate::storage::{Direction, KeyRange, Reader};
use crate::types::{Key, Value, Version};
use crate::util::coding::Cursor;
use crate::util::time::Timestamp;

/// Keys that expire with one entry. Those that are due at the same millisecond stay together.
const EXPIRED_MAX: usize = 2_000;

/// Most bytes of events in a row. Of larger changes the row says only that there was one.
const ROW_BYTES_MAX: usize = 24 << 20;

/// The extent of a shard's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeLogBounds {
    /// The number that the next change gets.
    pub next: u64,
    /// The number of the oldest change that is kept.
    pub first: u64,
    /// True if every key that will expire is in the index.
    pub is_whole: bool,
    /// Bytes of all changes so far, also of those that were removed.
    bytes: u64,
    /// The time at which the next key expires.
    due: Timestamp,
}

/// The history that a batch writes.
pub(super) struct ChangeLogWriter {
    /// The events of the present command.
    events: Vec<u8>,
    /// Keys that will expire, as rows of the index: those of the batch, and those that were read.
    expiring: BTreeMap<RowKey, Version>,
    /// Rows of the engine from this time on were not read.
    unread: Timestamp,
}

impl ChangeLogBounds {
    /// Reads the extent of the history in `engine`; `None`: there is none.
    pub(crate) fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        let Some(row) = engine.get(&HISTORY)? else { return Ok(None) };
        let malformed = || Error::new(Reason::Corruption, "the row of the history is malformed");
        let mut marks = Self::decode(&row.value).ok_or_else(malformed)?;
        let mut expiries =
            engine.scan(KeyRange::new(&EXPIRY, Some(&EXPIRIES_END)), Direction::Forward)?;
        if let Some(row) = expiries.next()? {
            marks.due = time_of(row.key).ok_or_else(malformed)?;
        }
        Ok(Some(marks))
    }

    const fn new() -> Self {
        Self { next: 1, first: 1, is_whole: false, bytes: 0, due: Timestamp::NEVER }
    }

    fn encode(self) -> [u8; 25] {
        let mut row = [0; 25];
        row[..8].copy_from_slice(&self.next.to_le_bytes());
        row[8..16].copy_from_slice(&self.first.to_le_bytes());
        row[16..24].copy_from_slice(&self.bytes.to_le_bytes());
        row[24] = self.is_whole.into();
        row
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let (next, first, bytes) = (cursor.u64()?, cursor.u64()?, cursor.u64()?);
        let is_whole = cursor.u8()? != 0;
        let due = Timestamp::NEVER;
        cursor.is_empty().then_some(Self { next, first, is_whole, bytes, due })
    }

    /// True if the change `number` stays under the limits of [`Self::cut`].
    ///
    /// # Errors
    ///
    /// Those of the engine's reads.
    pub fn keeps(
        &self,
        engine: &dyn Reader,
        number: u64,
        oldest: Timestamp,
        bytes_max: u64,
    ) -> Result<bool> {
        let mut header = None;
        engine.get_with(&change_key(number), &mut |row| header = Header::decode(row.value))?;
        // A row that has gone meanwhile is an old one.
        Ok(header.is_some_and(|Header { clock, bytes_before }| {
            clock >= oldest && self.bytes.saturating_sub(bytes_before) <= bytes_max
        }))
    }

    /// Returns the number of the oldest change to keep, if changes from before `oldest` go, and so
    /// many that at most `bytes_max` bytes stay.
    ///
    /// # Errors
    ///
    /// Those of the engine's reads.
    pub fn cut(&self, engine: &dyn Reader, oldest: Timestamp, bytes_max: u64) -> Result<u64> {
        let (mut from, mut upto) = (self.first, self.next);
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
}

impl ChangeLogWriter {
    pub(super) fn new(marks: Option<ChangeLogBounds>) -> Self {
        let unread = marks.map_or(Timestamp::NEVER, |marks| marks.due);
        Self { events: Vec::new(), expiring: BTreeMap::new(), unread }
    }
}

impl CommandBatch<'_> {
    /// Notes a stored value, and when it expires.
    pub(super) fn note_stored(
        &mut self,
        key: &Key,
        value: &Value,
        version: Version,
        expires_at: Option<Timestamp>,
    ) {
        if self.head.history.is_none() {
            return;
        }
        let lives = expires_at.map(|at| at.saturating_since(self.now).as_millis());
        let lives_ms = lives.map(|lives| u64::try_from(lives).unwrap_or(u64::MAX).max(1));
        put_stored(&mut self.writing.events, key, version, value, lives_ms);
        if let Some(expires_at) = expires_at {
            self.note_expiry(key.as_bytes(), version, expires_at);
        }
    }

    /// Notes a key that was deleted by the write `version`.
    pub(super) fn note_deleted(&mut self, key: &Key, version: Version) {
        if self.head.history.is_some() {
            put_gone(&mut self.writing.events, key.as_bytes(), version, false);
        }
    }

    /// Notes a key whose time was over.
    pub(super) fn note_expired(&mut self, key: &Key, version: Version) {
        if self.head.history.is_some() {
            put_gone(&mut self.writing.events, key.as_bytes(), version, true);
        }
    }

    /// Notes when a key expires.
    pub(super) fn note_expiry(&mut self, key: &[u8], version: Version, expires_at: Timestamp) {
        let Some(marks) = &mut self.head.history else { return };
        if expires_at > self.clock {
            marks.due = marks.due.min(expires_at);
            let row = expiry_key(expires_at, key);
            self.batch.put(&[&row], &[&version.0.to_le_bytes()], None);
            self.writing.expiring.insert(row, version);
        }
    }

    /// Ends the change of a command, which gets a row if it has changed anything.
    pub(super) fn end_change(&mut self) {
        if !self.writing.events.is_empty() {
            self.write_change();
        }
    }

    /// Notes that the shard has changed in a way that no events tell.
    pub(super) fn break_history(&mut self) {
        self.writing.events.clear();
        self.write_change();
    }

    fn write_change(&mut self) {
        let Some(marks) = &mut self.head.history else { return };
        let events = &mut self.writing.events;
        if events.len() > ROW_BYTES_MAX {
            events.clear();
        }
        let header = Header { clock: self.clock, bytes_before: marks.bytes }.encode();
        let key = change_key(marks.next);
        self.batch.put(&[&key], &[&header, events], None);
        marks.next += 1;
        marks.bytes += (key.len() + header.len() + events.len()) as u64;
        events.clear();
    }

    /// Forgets when keys expire, because all of them go.
    pub(super) fn forget_expiries(&mut self) {
        let Some(marks) = &mut self.head.history else { return };
        marks.due = Timestamp::NEVER;
        self.batch.delete_range(&EXPIRY, &EXPIRIES_END);
        self.writing.expiring.clear();
        self.writing.unread = Timestamp::NEVER;
    }

    /// Advances the clock to `time` at once. Keys that expire on the way leave no events, so this
    /// is only for a shard that is receiving rows: its watchers read the state again when it opens.
    pub(super) fn skip_to(&mut self, time: Timestamp) {
        if time <= self.clock {
            return;
        }
        (self.clock, self.now) = (time, self.now.max(time));
        self.batch.advance_clock(time);
        let Some(marks) = &mut self.head.history else { return };
        let first_kept = expiry_key(after(time), &[]);
        self.batch.delete_range(&EXPIRY, &first_kept);
        self.writing.expiring = self.writing.expiring.split_off(&first_kept);
        // `due` is a lower bound: `expire` reads the index and corrects it.
        marks.due = marks.due.max(after(time));
    }

    /// Changes what is kept of the past. Begins the history if there is none.
    pub(super) fn keep(&mut self, step: &ChangeLogUpdate) -> Result<()> {
        let marks = self.head.history.get_or_insert_with(ChangeLogBounds::new);
        marks.is_whole |= step.is_whole;
        let from = step.from.clamp(marks.first, marks.next);
        if from > marks.first {
            self.batch.delete_range(&change_key(marks.first), &change_key(from));
            marks.first = from;
        }
        for key in &step.expiring {
            if let Some((version, Some(expires_at))) = self.life_of(key)? {
                self.note_expiry(key.as_bytes(), version, expires_at);
            }
        }
        Ok(())
    }

    /// Lets keys expire that are due until `upto`. Returns the time up to which all have.
    pub(super) fn expire(&mut self, upto: Timestamp) -> Result<Timestamp> {
        if self.head.history.is_none_or(|marks| marks.due > upto) {
            return Ok(upto);
        }
        self.read_expiries(upto)?;
        let (mut reached, mut count) = (None, 0);
        while let Some(row) = self.writing.expiring.first_entry() {
            let Some(time) = time_of(row.key()) else { return Err(malformed()) };
            if time > upto || (count >= EXPIRED_MAX && reached != Some(time)) {
                break;
            }
            let (row, version) = row.remove_entry();
            let name = row.get(EXPIRY.len() + 8..).unwrap_or_default();
            let key = std::str::from_utf8(name).ok().and_then(|name| Key::new(name.into()).ok());
            // Another write may have replaced the value, and may have its own row. A transaction
            // may have kept the value from expiring.
            if self.life_of(&key.ok_or_else(malformed)?)? == Some((version, Some(time))) {
                put_gone(&mut self.writing.events, name, version, true);
            }
            reached = Some(time);
            count += 1;
        }
        if let Some(reached) = reached {
            self.batch.delete_range(&EXPIRY, &expiry_key(after(reached), &[]));
        }
        let next = self.writing.expiring.first_key_value().and_then(|(row, _)| time_of(row));
        let next = next.unwrap_or(Timestamp::NEVER).min(self.writing.unread);
        if let Some(marks) = &mut self.head.history {
            marks.due = next;
        }
        let clock = if next > upto { upto } else { reached.unwrap_or(self.clock) };
        self.clock = self.clock.max(clock);
        self.end_change();
        Ok(self.clock)
    }

    /// Reads rows of keys that expire until `upto`, as many as may expire now.
    fn read_expiries(&mut self, upto: Timestamp) -> Result<()> {
        let ChangeLogWriter { expiring, unread, .. } = &mut self.writing;
        if *unread > upto {
            return Ok(());
        }
        let start = expiry_key(*unread, &[]);
        let range = KeyRange::new(&start, Some(&EXPIRIES_END));
        let mut rows = self.engine.scan(range, Direction::Forward)?;
        let (mut last, mut count) = (None, 0);
        *unread = Timestamp::NEVER;
        while let Some(row) = rows.next()? {
            let time = time_of(row.key).ok_or_else(malformed)?;
            if time > upto || (count >= EXPIRED_MAX && last != Some(time)) {
                *unread = time;
                break;
            }
            let version = row.value.try_into().map_err(|_| malformed())?;
            // A later command of this batch may have given the row another version.
            expiring
                .entry(RowKey::from_slice(row.key))
                .or_insert(Version(u64::from_le_bytes(version)));
            last = Some(time);
            count += 1;
        }
        Ok(())
    }
}

/// Changes of a shard as they are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// The number of the first one.
    pub from: u64,
    /// The rows, one after the other without a gap; see `decode_events`.
    pub rows: Vec<Bytes>,
}

/// Reads the changes from number `from` on, at least one if there is any, and about `bytes_max`
/// bytes. `None` if the change `from` is not kept, or was never made.
///
/// # Errors
///
/// Those of the engine's reads; CORRUPTION if a row is missing.
pub(crate) fn read_changes(
    engine: &dyn Reader,
    from: u64,
    bytes_max: usize,
) -> Result<Option<Changes>> {
    let Some(row) = engine.get(&HISTORY)? else { return Ok(None) };
    let marks = ChangeLogBounds::decode(&row.value).ok_or_else(malformed)?;
    if !(marks.first..=marks.next).contains(&from) {
        return Ok(None);
    }
    let (start, mut rows, mut bytes) = (change_key(from), Vec::new(), 0);
    let mut scan = engine.scan(KeyRange::new(&start, Some(&CHANGES_END)), Direction::Forward)?;
    while bytes < bytes_max
        && let Some(row) = scan.next()?
    {
        if row.key != change_key(from + rows.len() as u64) {
            // The rows up to here were removed since the marks were read.
            return if rows.is_empty() { Ok(None) } else { Err(malformed()) };
        }
        bytes += row.value.len();
        rows.push(Bytes::copy_from_slice(row.value));
    }
    Ok(Some(Changes { from, rows }))
}

/// Adds the extent of a history to a batch.
pub(super) fn put_marks(batch: &mut crate::storage::WriteBatch, marks: &ChangeLogBounds) {
    batch.put(&[&HISTORY], &[&marks.encode()], None);
}

fn change_key(number: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&HISTORY);
    key[2..].copy_from_slice(&number.to_be_bytes());
    key
}

fn expiry_key(time: Timestamp, key: &[u8]) -> RowKey {
    let mut row = RowKey::from_slice(&EXPIRY);
    row.extend_from_slice(&time.as_millis().to_be_bytes());
    row.extend_from_slice(key);
    row
}

/// Returns the time in the key of an expiry's row.
fn time_of(row: &[u8]) -> Option<Timestamp> {
    let time = row.get(EXPIRY.len()..)?.first_chunk()?;
    Some(Timestamp::from_millis(u64::from_be_bytes(*time)))
}

const fn after(time: Timestamp) -> Timestamp {
    Timestamp::from_millis(time.as_millis().saturating_add(1))
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a row of the history is malformed")
}
