//! Starts, compacts and trims the history of a shard in etcd mode, and skips revisions after a
//! restore or recovery.
//!
//! Compaction only raises the oldest revision that clients may read. Trimming removes changes from
//! the change log, together with the index entries that only older revisions need.

use std::collections::BTreeMap;

use kvstore_core::command::etcd::{EtcdError, EtcdResponse, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use kvstore_storage::engine::{Direction, Durability, KeyRange, StorageEngine};

use super::index::{INDEX, INDEX_END, index_key};
use super::{Verdict, detached};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::change_log::change_key;
use crate::state_machine::events::{EventSummary, summarize_revision};
use crate::state_machine::memory::MemoryPlan;
use crate::state_machine::record::CHANGES_END;
use crate::state_machine::{ChangeLogBounds, CommandBatch, ShardHeader};

/// One command stops trimming after this many events or bytes of changes. All replicas must stop at
/// the same change, so changing these needs a new cluster version.
const TRIMMED_EVENTS_MAX: usize = 2_000;
const TRIMMED_BYTES_MAX: usize = 8 << 20;

impl CommandBatch<'_> {
    /// Puts a shard that has never been written into etcd mode, at revision 1.
    pub(in crate::state_machine) fn enter_etcd_mode(&mut self) {
        if self.head.history.is_none() && self.head.last_version == Version::ABSENT {
            self.head.history = Some(ChangeLogBounds::for_etcd_mode());
            self.head.last_version = Version(1);
            self.write_resync_marker();
        }
    }

    /// Trims some of the changes before `end`, and compacts the revisions that needed them.
    pub(in crate::state_machine) fn trim_history(&mut self, end: Revision) -> Result<()> {
        let first = self.bounds().first;
        if end <= first {
            return Ok(());
        }

        // Changes that this batch has written are not in the engine, and are left for later.
        let mut rows = self
            .engine
            .scan(KeyRange::new(&change_key(first), Some(&change_key(end))), Direction::Forward)?;
        let mut number = first;
        let mut events = 0;
        let mut bytes = 0;
        let mut has_detached = false;
        while events < TRIMMED_EVENTS_MAX
            && bytes < TRIMMED_BYTES_MAX
            && let Some(row) = rows.next()?
        {
            if row.key != change_key(number) {
                return Err(malformed(number));
            }

            self.work.memory.check_row(row.value.len())?;
            let change = summarize_revision(row.value).ok_or_else(|| malformed(number))?;
            self.trim_index(number, &change);

            has_detached |= change.iter().any(|event| event.is_detached);
            events += change.len();
            bytes += row.value.len();
            number += 1;
        }

        if has_detached {
            detached::delete(&mut self.batch, first..number);
        }
        if number > first {
            self.batch.delete_range(&change_key(first), &change_key(number));
            self.bounds().trim_to(number);
        }
        Ok(())
    }

    /// Deletes the change log and the revision index, for use when all keys are removed.
    pub(in crate::state_machine) fn forget_history(&mut self) {
        self.batch.delete_range(&INDEX, &INDEX_END);
        self.batch.delete_range(&change_key(0), &CHANGES_END);
        detached::delete(&mut self.batch, 0..Revision::MAX);

        let bounds = self.bounds();
        bounds.first = bounds.next;
    }

    /// Skips to the revision `floor`, or else to the next one, and compacts all earlier revisions
    /// so that clients reload their caches. The change log must be empty.
    pub(in crate::state_machine) fn skip_to_revision(&mut self, floor: Revision) {
        let bounds = self.bounds();
        debug_assert_eq!(bounds.first, bounds.next, "the numbers of retained changes have no gaps");

        let revision = floor.max(bounds.next);
        bounds.next = revision;
        bounds.trim_to(revision);

        self.head.last_version = Version(revision);
        self.write_resync_marker();
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Verdict {
        let bounds = self.bounds();
        if Some(revision) <= bounds.compacted() {
            return Err(EtcdError::Compacted);
        }
        if revision > bounds.revision() {
            return Err(EtcdError::FutureRevision);
        }

        bounds.compact_to(revision);
        Ok(EtcdResponse::Compacted(Some(revision)))
    }

    /// Removes the index entries that the change `number` has superseded, and those of its deletes.
    fn trim_index(&mut self, number: Revision, events: &[EventSummary<'_>]) {
        // A change may write a key twice, and its one index entry describes the last write.
        let mut is_deleted = BTreeMap::new();
        for event in events {
            if let Some(revision) = event.superseded.filter(|revision| *revision != number) {
                self.batch.delete(&[&index_key(event.key.as_bytes(), revision)]);
            }
            is_deleted
                .insert(event.key, event.is_delete || injected_bugs::is(Bug::TrimmedLiveKeys));
        }

        for (key, _) in is_deleted.into_iter().filter(|(_, is_deleted)| *is_deleted) {
            self.batch.delete(&[&index_key(key.as_bytes(), number)]);
        }
    }

    fn bounds(&mut self) -> &mut ChangeLogBounds {
        self.head.history.as_mut().expect("a shard in etcd mode has a change log")
    }
}

/// Trims all history of an `engine` in etcd mode that no replica has open, and skips to the revision
/// `floor`. The caller must flush the engine.
///
/// # Errors
///
/// Engine errors; CORRUPTION if a change is malformed or missing.
pub(crate) fn raise_revision(engine: &dyn StorageEngine, floor: Revision) -> Result<()> {
    loop {
        let head = ShardHeader::read(engine)?;
        let mut batch = CommandBatch::new(engine, head.clone(), MemoryPlan::UNLIMITED);
        batch.begin(engine.clock())?;

        let ChangeLogBounds { first, next, .. } = *batch.bounds();
        batch.trim_history(next)?;
        let is_empty = batch.bounds().first == next;
        if is_empty {
            batch.skip_to_revision(floor);
        } else if batch.bounds().first == first {
            return Err(malformed(first));
        }

        engine.write(&batch.finish(&head).0, Durability::None)?;
        if is_empty {
            return Ok(());
        }
    }
}

fn malformed(number: Revision) -> Error {
    Error::new(
        Reason::Corruption,
        format!("change {number} of the change log is malformed or missing"),
    )
}
