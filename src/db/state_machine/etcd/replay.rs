//! Replays the history of etcd into a shard that receives a migration, so that clients can resume
//! their watches from earlier revisions.
//!
//! A replayed revision writes the same rows as any other. The bounds of this **staged** history are
//! in a separate row until the shard opens, because the shard's own revision never decreases, and a
//! migration must be able to start over.
//!
//! A replay is a [`Split::Rows`] step:
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | The first | that of change 0 | the size to which the staged history is trimmed first (8, little-endian) |
//! | Each other | that of a change | a change row with a zeroed header, and without previous documents |

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_core::command::etcd::{Record, RecordMeta, Revision};
use kvstore_core::command::{CopiedRow, Split};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Version};
use kvstore_storage::engine::Reader;
use kvstore_storage::util::time::Timestamp;

use crate::state_machine::change_log::{ROW_BYTES_MAX, change_key};
use crate::state_machine::events::{EtcdEvent, HEADER_BYTES, decode_revision, put_revised};
use crate::state_machine::record::{DOCUMENT, HISTORY, RowKey};
use crate::state_machine::{ChangeLogBounds, CommandBatch, Removal};

/// The row of this change, which does not exist otherwise, stores the staged bounds. It is thus
/// deleted together with the change log.
const STAGED: Revision = 0;

/// An upper bound on the size of an event without its key and values. Like the next constant, it
/// can change only with a new cluster version.
const EVENT_BYTES: usize = 128;

/// A step trims as much as this many trim commands, which keeps up with the replay.
const TRIMS_MAX: usize = 5;

/// A write of the source.
#[derive(Debug, Clone)]
pub enum ReplayedWrite {
    Put(Record),
    Delete(Key, Revision),
}

impl ReplayedWrite {
    const fn revision(&self) -> Revision {
        match self {
            Self::Put(record) => record.meta.mod_revision,
            Self::Delete(_, revision) => *revision,
        }
    }
}

/// Returns the rows of a step that trims the staged history towards `retained_bytes`, and then
/// replays `writes`.
pub fn replay_rows(writes: &[ReplayedWrite], retained_bytes: u64) -> Vec<CopiedRow> {
    let row = |revision, value: Vec<u8>| CopiedRow {
        key: Bytes::copy_from_slice(&change_key(revision)),
        value: Some(value.into()),
        lives_ms: None,
    };

    let mut rows = vec![row(STAGED, retained_bytes.to_le_bytes().to_vec())];
    for writes in writes.chunk_by(|a, b| a.revision() == b.revision()) {
        let revision = writes[0].revision();
        let mut events = vec![0; HEADER_BYTES];
        for write in writes {
            let (key, record) = match write {
                ReplayedWrite::Put(record) => (&record.key, Some(record)),
                ReplayedWrite::Delete(key, _) => (key, None),
            };
            put_revised(&mut events, key, revision, record, None, false);
        }
        rows.push(row(revision, events));
    }
    rows
}

/// Returns the first and the last revision of the staged history, if there is one.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if the row is malformed.
pub fn staged_revisions(engine: &dyn Reader) -> Result<Option<(Revision, Revision)>> {
    let Some(row) = engine.get(&change_key(STAGED))? else { return Ok(None) };
    let bounds = ChangeLogBounds::decode(&row.value).ok_or_else(malformed)?;
    Ok(Some((bounds.first, bounds.revision())))
}

/// True if `rows` come from [`replay_rows`].
pub(in crate::state_machine) fn is_replay(rows: &[CopiedRow]) -> bool {
    rows.first().is_some_and(|row| row.key[..] == change_key(STAGED))
}

impl CommandBatch<'_> {
    /// True if `step` would let documents change without the staged history.
    pub(in crate::state_machine) fn bypasses_replay(&self, step: &Split) -> Result<bool> {
        let changes_documents = match step {
            Split::Begin { .. } => true,
            Split::Rows { rows, .. } => rows.iter().any(|row| row.key.first() == Some(&DOCUMENT)),
            _ => false,
        };
        Ok(changes_documents && self.is_etcd() && self.staged_bounds()?.is_some())
    }

    /// Applies the rows of [`replay_rows`], up to the first revision that cannot be replayed.
    pub(in crate::state_machine) fn replay(&mut self, rows: &[CopiedRow]) -> Result<()> {
        let limit = rows[0].value.as_deref().and_then(|value| value.try_into().ok());
        let retained_bytes = limit.map(u64::from_le_bytes).ok_or_else(malformed)?;

        let own_bounds = self.head.history;
        let own_version = self.head.last_version;
        if let Some(staged) = self.staged_bounds()? {
            self.head.history = Some(staged);
            let end = staged.cut(self.engine, Timestamp::BEGINNING, retained_bytes)?;
            for _ in 0..TRIMS_MAX {
                self.trim_history(end)?;
            }
            if !self.has_changes() {
                self.head.history = own_bounds;
            }
        }

        let mut budget = ROW_BYTES_MAX;
        for row in &rows[1..] {
            let (revision, events) = decode(row).ok_or_else(malformed)?;
            if self.is_full() || !self.can_replay(revision, &events, &mut budget)? {
                break;
            }
            self.replay_revision(revision, events)?;
        }

        let key = RowKey::from(&change_key(STAGED));
        if self.has_changes() {
            self.put_row(key, self.active_bounds().encode().to_vec(), None);
        } else {
            self.delete_row(key);
        }
        self.head.history = own_bounds;
        self.head.last_version = own_version;
        Ok(())
    }

    /// Ends a restore or a migration with the staged history, or else at the revision `floor`.
    pub(in crate::state_machine) fn open_history(&mut self, floor: Revision) -> Result<()> {
        let Some(staged) = self.staged_bounds()? else {
            self.skip_to_revision(floor);
            return Ok(());
        };

        self.delete_row(RowKey::from(&change_key(STAGED)));
        self.head.history = Some(staged);
        self.head.last_version = Version(staged.revision());
        Ok(())
    }

    /// True if `events` follow from the stored documents and fit into `budget`, which they reduce.
    fn can_replay(
        &self,
        revision: Revision,
        events: &[EtcdEvent],
        budget: &mut usize,
    ) -> Result<bool> {
        // A history starts with a resync marker for the copied documents, except at revision 1,
        // which has no documents.
        let next = self.active_bounds().next;
        let is_next = if self.has_changes() {
            revision == next
        } else {
            revision > next || (revision, next) == (2, 2)
        };
        if !is_next {
            return Ok(false);
        }

        let describe = |record: &Record| (record.meta, record.value.bytes().len());
        let mut written = HashMap::new();
        for event in events {
            let current = event.current.as_ref().map(describe);
            let previous = match written.insert(&event.key, current) {
                Some(previous) => previous,
                None => self.keyspace().current(&event.key)?.as_ref().map(describe),
            };

            let before = previous.map(|(meta, _)| meta);
            let follows = current.map_or(before.is_some(), |(meta, _)| {
                meta == RecordMeta::after_write(before, revision, meta.lease)
            });
            let values: usize = current.iter().chain(&previous).map(|(_, bytes)| bytes).sum();
            match budget.checked_sub(EVENT_BYTES + event.key.as_bytes().len() + values) {
                Some(left) if follows => *budget = left,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn replay_revision(&mut self, revision: Revision, events: Vec<EtcdEvent>) -> Result<()> {
        if revision > self.active_bounds().next {
            self.skip_to_revision(revision - 1);
        }

        for event in events {
            let Some(Record { key, value, meta }) = event.current else {
                self.remove_revision(&event.key, Removal::Deleted)?;
                continue;
            };

            if let Some(lease) = meta.lease {
                self.attach(&key, lease)?;
            }
            self.put_revision(&key, &value, meta.lease)?;
        }

        self.end_change();
        debug_assert!(
            self.is_full() || self.revision() == revision || self.is_speculative,
            "a revision keeps its number"
        );
        Ok(())
    }

    fn staged_bounds(&self) -> Result<Option<ChangeLogBounds>> {
        let row = self.row(&RowKey::from(&change_key(STAGED)))?;
        row.map(|row| ChangeLogBounds::decode(&row).ok_or_else(malformed)).transpose()
    }

    /// Returns the bounds that writes extend, which are the staged bounds during a replay.
    const fn active_bounds(&self) -> ChangeLogBounds {
        self.head.history.expect("a shard in etcd mode has a change log")
    }

    const fn has_changes(&self) -> bool {
        let bounds = self.active_bounds();
        bounds.first < bounds.next
    }
}

fn decode(row: &CopiedRow) -> Option<(Revision, Vec<EtcdEvent>)> {
    let revision = row.key.strip_prefix(&HISTORY)?.try_into().ok()?;
    let events = decode_revision(row.value.as_ref()?).filter(|events| !events.is_empty())?;
    Some((Revision::from_be_bytes(revision), events))
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a record of the history that a migration replays is malformed")
}
