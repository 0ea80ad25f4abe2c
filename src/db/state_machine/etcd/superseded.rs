//! Finds the values that later writes have replaced, without rereading a change for each key.
//!
//! A detached value is one point read. Any other value is in the event of the next write, whose
//! change may have replaced many more keys of the same range, interleaved with the keys of other
//! changes. Changes from before cluster version 5 can have 24 MiB. So when a read moves to another
//! change, it keeps the records that it is about to need.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use kvstore_core::command::etcd::{Record, Revision};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value};
use kvstore_storage::engine::Reader;

use super::index::next_write;
use super::keyspace::ROW_COST_BYTES;
use super::{PAGE_BYTES, detached};
use crate::state_machine::change_log::change_key;
use crate::state_machine::events::decode_revision;
use crate::state_machine::malformed;
use crate::state_machine::work::WorkBudget;

/// The size of the kept records, which covers a page. Changing it needs a new cluster version.
const UPCOMING_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(UPCOMING_BYTES_MAX > PAGE_BYTES, "a page reads each change once");

/// The replaced records that one read or one transaction has decoded.
#[derive(Default)]
pub(super) struct SupersededRecords {
    /// The last change that was read, and the records that it has replaced.
    last_number: Revision,
    last_change: HashMap<Key, Option<Record>>,
    /// Records of the changes that were read before, by their key and the revision that wrote them.
    upcoming: BTreeMap<(Key, Revision), Record>,
    upcoming_bytes: usize,
}

impl SupersededRecords {
    /// Returns the record that `key` got at `revision`. Without `reads_ahead`, only the last change
    /// is kept, as cluster version 4 requires.
    pub(super) fn get(
        &mut self,
        engine: &dyn Reader,
        work: &WorkBudget,
        key: &Key,
        revision: Revision,
        reads_ahead: bool,
    ) -> Result<Option<Record>> {
        if let Some(record) = self.upcoming.get(&(key.clone(), revision)) {
            return Ok(Some(record.clone()));
        }
        let Some(number) = next_write(engine, key.as_bytes(), revision)? else { return Ok(None) };

        if self.last_number != number {
            if let Some(record) = detached::get(engine, number, key)? {
                work.charge_read(record.value.bytes().len());
                return Ok(Some(record));
            }
            if reads_ahead {
                self.keep_after(key);
            }

            let Some(row) = engine.get(&change_key(number))? else { return Ok(None) };
            work.charge_read(row.value.len());
            let events = decode_revision(&row.value).ok_or_else(|| malformed(key))?;
            work.charge(events.len() * ROW_COST_BYTES);

            // If the change has written a key twice, the first event has the superseded record.
            let inline = events.into_iter().rev().filter(|event| event.detached_bytes.is_none());
            self.last_change = inline.map(|event| (event.key, event.previous)).collect();
            self.last_number = number;
        }
        Ok(self.last_change.get(key).and_then(Option::as_ref).map(copy_of))
    }

    /// Moves the last change to `upcoming`, and keeps only the first records after `key`. The result
    /// does not depend on the order of the hash map.
    fn keep_after(&mut self, key: &Key) {
        while let Some(passed) = self.upcoming.first_entry().filter(|it| it.get().key <= *key) {
            self.upcoming_bytes -= passed.remove().size_bytes();
        }

        self.last_number = 0;
        let records = std::mem::take(&mut self.last_change).into_values().flatten();
        for record in records.filter(|record| record.key > *key) {
            let bytes = record.size_bytes();
            let copy = copy_of(&record);
            if self.upcoming.insert((record.key, record.meta.mod_revision), copy).is_none() {
                self.upcoming_bytes += bytes;
            }
        }

        while self.upcoming_bytes > UPCOMING_BYTES_MAX
            && let Some((_, last)) = self.upcoming.pop_last()
        {
            self.upcoming_bytes -= last.size_bytes();
        }
    }
}

/// Copies the value too, so that a small record does not keep a large change row in memory.
fn copy_of(record: &Record) -> Record {
    let value = match &record.value {
        Value::Json(bytes) => Value::Json(Bytes::copy_from_slice(bytes)),
        Value::Raw(bytes) => Value::Raw(Bytes::copy_from_slice(bytes)),
    };
    Record { key: record.key.clone(), value, meta: record.meta }
}
