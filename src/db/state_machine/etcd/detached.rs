//! The previous values of large changes, which are **detached**: stored in one row each instead of in
//! their events.
//!
//! | Key | Value |
//! |---|---|
//! | `00 71`, the change's revision (8, big-endian), the document key if it has fewer than 32 bytes, and otherwise its SHA-256 | the previous document row |
//!
//! The change then fits into a message between nodes whatever the size of the deleted values, and a
//! historical read finds one value without reading the others.

use std::ops::Range;

use kvstore_core::command::etcd::{
    EtcdError, EtcdOutcome, EtcdResponse, RangeResult, Record, Revision,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use kvstore_storage::engine::{RESERVED_PREFIX, Reader};
use sha2::{Digest as _, Sha256};

use super::PAGE_BYTES;
use crate::state_machine::entry_batch::EntryBatch;
use crate::state_machine::events::detach_previous;
use crate::state_machine::record::{RowKey, StoredDocument};
use crate::state_machine::{ChangeLogBounds, malformed};
use crate::test_mode::is_unit_test;

/// The key prefix of the rows.
const DETACHED: [u8; 2] = [RESERVED_PREFIX, b'q'];

const HASH_BYTES: usize = 32;

/// A change with several events is large above either limit. Changing them needs a new cluster
/// version.
const INLINE_EVENTS_MAX: usize = 64;
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Detaches the previous values of the change under construction, once that change is large.
#[derive(Default)]
pub(in crate::state_machine) struct Detacher {
    events: usize,
    /// The encoded events before this offset are already detached.
    offset: usize,
    /// The size of the rows that were written.
    bytes: usize,
}

impl Detacher {
    /// Handles the event that was just appended to the `events` of `revision`.
    pub(super) fn add_event(
        &mut self,
        events: &mut Vec<u8>,
        revision: Revision,
        batch: &mut EntryBatch<'_>,
    ) {
        self.events += 1;
        let is_large = self.offset > 0
            || self.events > INLINE_EVENTS_MAX
            || events.len() > INLINE_BYTES_MAX
            || is_unit_test();
        if self.events == 1 || !is_large {
            return;
        }

        let before = batch.size_bytes();
        let store = |key: &[u8], row: &[u8]| batch.put(&[&row_key(revision, key)], &[row], None);
        detach_previous(events, self.offset, store).expect("the events were just encoded");
        self.bytes += batch.size_bytes() - before;
        self.offset = events.len();
    }

    /// Prepares for the next change, and returns the size of this change's detached rows.
    pub(in crate::state_machine) fn end_change(&mut self) -> usize {
        std::mem::take(self).bytes
    }
}

/// Returns the key of the row with the value of `key` that `revision` has replaced.
pub(super) fn row_key(revision: Revision, key: &[u8]) -> RowKey {
    let mut row = RowKey::from(&DETACHED);
    row.extend(&revision.to_be_bytes());

    // A delete already writes its key three times, and the size of a batch is limited.
    if key.len() < HASH_BYTES {
        row.extend(key);
    } else {
        row.extend(&Sha256::digest(key));
    }
    row
}

/// Deletes the detached values of `revisions`.
pub(super) fn delete(batch: &mut EntryBatch<'_>, revisions: Range<Revision>) {
    batch.delete_range(&row_key(revisions.start, &[]), &row_key(revisions.end, &[]));
}

/// Returns the record of `key` that `revision` has replaced, if it is detached.
pub(super) fn get(engine: &dyn Reader, revision: Revision, key: &Key) -> Result<Option<Record>> {
    let mut found = Ok(None);
    engine.get_with(&row_key(revision, key.as_bytes()), &mut |row| {
        let stored = StoredDocument::decode(row.value).ok_or_else(|| malformed(key));
        found = stored.map(|stored| Some(stored.record(key)));
    })?;
    found
}

/// Returns the detached records of the first `keys` of `revision`, as one page. The revision may be
/// compacted, as long as it is not trimmed.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if a row is malformed or missing.
pub fn read_detached(view: &dyn Reader, revision: Revision, keys: &[Key]) -> Result<EtcdOutcome> {
    let Some(bounds) = ChangeLogBounds::read_stored(view)?.filter(ChangeLogBounds::is_etcd) else {
        return Ok(EtcdOutcome { revision: 0, result: Err(EtcdError::NotInEtcdMode) });
    };

    let result = if revision < bounds.first {
        Err(EtcdError::Compacted)
    } else if revision > bounds.revision() {
        Err(EtcdError::FutureRevision)
    } else {
        Ok(EtcdResponse::Page { result: read_page(view, revision, keys)?, resume: None })
    };
    Ok(EtcdOutcome { revision: bounds.revision(), result })
}

fn read_page(view: &dyn Reader, revision: Revision, keys: &[Key]) -> Result<RangeResult> {
    let mut page = RangeResult::default();
    let mut bytes = 0;
    for key in keys {
        let record = get(view, revision, key)?.ok_or_else(|| {
            let message = format!("change {revision} lacks the previous value of key {key:?}");
            Error::new(Reason::Corruption, message)
        })?;

        bytes += record.size_bytes();
        if bytes > PAGE_BYTES && !page.records.is_empty() {
            break;
        }
        page.records.push(record);
    }
    Ok(page)
}
