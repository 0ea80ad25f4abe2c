//! Optimistic reads of the state that an engine will have once a pending batch is written.
//!
//! A standalone replica uses this to stage its next entry before it applies the current entry
//! (`committer.rs`). Most entries read nothing that their predecessor writes. Any read that the
//! pending batch may affect fails, and the entry is then staged again after that batch.
//!
//! Timelines and quota rows are instead read from the pending batch, because even plain puts read them.

use std::collections::{HashMap, HashSet};
use std::sync::OnceLock;

use kvstore_storage::engine::{
    Direction, EntryRef, Error, KeyRange, Operation, Reader, Result, Scan, WriteBatch,
};
use kvstore_storage::util::time::Timestamp;

use crate::state_machine::key_history::rows::TIMELINE;
use crate::state_machine::quotas::rows as quota_rows;

/// The last value of each row, or `None` if the row is deleted.
type PendingRows<'a> = HashMap<&'a [u8], Option<&'a [u8]>>;

pub(super) struct Lookahead<'a> {
    engine: &'a dyn Reader,
    pending: &'a WriteBatch,
    /// The keys that `pending` writes, or `None` if it deletes a range. Plain puts never need them.
    written: OnceLock<Option<HashSet<&'a [u8]>>>,
    /// The [forwarded](is_forwarded) rows that `pending` writes, or `None` if it deletes a range.
    forwarded: OnceLock<Option<PendingRows<'a>>>,
}

impl<'a> Lookahead<'a> {
    pub(super) const fn new(engine: &'a dyn Reader, pending: &'a WriteBatch) -> Self {
        Self { engine, pending, written: OnceLock::new(), forwarded: OnceLock::new() }
    }

    fn forwarded(&self) -> Option<&PendingRows<'a>> {
        let collect = || {
            let mut rows = PendingRows::new();
            for operation in self.pending.operations() {
                let (key, value) = match operation {
                    Operation::Put { key, value, .. } => (key, Some(value)),
                    Operation::Delete { key } => (key, None),
                    Operation::DeleteRange { .. } => return None,
                };
                if is_forwarded(key) {
                    rows.insert(key, value);
                }
            }
            Some(rows)
        };
        self.forwarded.get_or_init(collect).as_ref()
    }

    fn may_write(&self, key: &[u8]) -> bool {
        let written = self.written.get_or_init(|| {
            let keys = self.pending.operations().map(|operation| match operation {
                Operation::Put { key, .. } | Operation::Delete { key } => Some(key),
                Operation::DeleteRange { .. } => None,
            });
            keys.collect()
        });
        written.as_ref().is_none_or(|written| written.contains(key))
    }
}

impl Reader for Lookahead<'_> {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        if is_forwarded(key) {
            if let Some(&pending) = self.forwarded().ok_or_else(conflict)?.get(key) {
                let Some(value) = pending else { return Ok(false) };
                visit(EntryRef { key, value, expires_at: None });
                return Ok(true);
            }
        } else if self.may_write(key) {
            return Err(conflict());
        }

        let clock = self.clock();
        let mut is_live = false;
        self.engine.get_with(key, &mut |entry| {
            is_live = entry.expires_at.is_none_or(|at| at > clock);
            if is_live {
                visit(entry);
            }
        })?;
        Ok(is_live)
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        Err(conflict())
    }

    fn scan<'a>(&'a self, _: KeyRange<'_>, _: Direction) -> Result<Box<dyn Scan + 'a>> {
        Err(conflict())
    }

    fn clock(&self) -> Timestamp {
        self.engine.clock().max(self.pending.clock())
    }
}

/// True if the row is read from the pending batch. No such row has an expiry time.
fn is_forwarded(key: &[u8]) -> bool {
    key.starts_with(&TIMELINE) || (&quota_rows::LEDGER[..]..&quota_rows::END[..]).contains(&key)
}

fn conflict() -> Error {
    Error::Invalid("the read may depend on an entry that is not applied yet".to_owned())
}
