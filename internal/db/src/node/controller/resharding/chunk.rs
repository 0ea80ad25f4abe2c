//! Reads the rows of a source in chunks, and divides them among the targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::clocks::millis_between;
use super::verification::ReadSet;
use crate::cluster::IndexCatalog;
use crate::command::CopiedRow;
use crate::error::{Error, Result};
use crate::state_machine::copied_leases;
use crate::state_machine::indexes::cost::copy_surcharge;
use crate::state_machine::indexes::rows as index_rows;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::row_router::RowRouter;
use crate::state_machine::split::is_copied;
use crate::storage::{Direction, KeyRange, StorageEngine};
use crate::util::time::Timestamp;

/// Maximum number of rows in a chunk, which bounds the index rows that a target writes for it.
const ROWS_MAX: usize = 10_000;

/// A chunk ends after skipping this many bytes, such as a part of the change log.
const SKIPPED_BYTES_MAX: usize = 16 << 20;

/// The rows that a copier sends at a time.
#[derive(Default)]
pub(super) struct Chunk {
    /// The rows by target position.
    pub(super) parts: BTreeMap<u32, Vec<CopiedRow>>,
    pub(super) documents: u64,
    pub(super) bytes: usize,
    /// The bytes plus an allowance for index rows.
    pub(super) weight: usize,
    pub(super) reads: ReadSet,
    /// The error of a malformed row. It is reported after the verification, which starts a repair if
    /// the other replicas are intact.
    pub(super) malformed: Option<Error>,
    rows: usize,
}

/// Reads one chunk. Its methods block.
pub(super) struct ChunkReader {
    pub(super) engine: Arc<dyn StorageEngine>,
    pub(super) router: RowRouter,
    pub(super) indexes: Arc<IndexCatalog>,
    /// The time from which lifetimes are measured. Without an origin, they are measured from `now`.
    pub(super) origin: Option<Timestamp>,
    pub(super) now: Timestamp,
    pub(super) weight_max: usize,
}

impl ChunkReader {
    /// Reads the rows from `start`, and returns the start of the next chunk.
    pub(super) fn scan(&self, start: &[u8]) -> Result<(Chunk, Option<Vec<u8>>)> {
        let mut chunk = Chunk::default();
        let mut skipped_bytes = 0;
        let mut next = None;

        let mut scan = self.engine.scan(KeyRange::new(start, None), Direction::Forward)?;
        while let Some(entry) = scan.next()? {
            if self.is_full(&chunk) || skipped_bytes >= SKIPPED_BYTES_MAX {
                next = Some(entry.key.to_vec());
                break;
            }
            // The targets index the rows that they receive.
            if entry.key == index_rows::CATALOG {
                next = Some(index_rows::END.to_vec());
                break;
            }

            if is_copied(entry.key) {
                let key = Bytes::copy_from_slice(entry.key);
                self.add(&mut chunk, &key, Some(entry.value), entry.expires_at);
            } else {
                skipped_bytes += entry.key.len() + entry.value.len();
            }
        }

        chunk.reads.select_range(start, next.as_deref());
        Ok((chunk, next))
    }

    /// Removes the first of `keys` and reads their rows. A missing row becomes a deletion.
    pub(super) fn look_up(&self, keys: &mut BTreeSet<Vec<u8>>) -> Result<Chunk> {
        let mut chunk = Chunk::default();
        while !self.is_full(&chunk)
            && let Some(key) = keys.pop_first()
        {
            let key = Bytes::from(key);
            chunk.reads.select_key(key.clone());
            match self.engine.get(&key)? {
                Some(entry) => self.add(&mut chunk, &key, Some(&entry.value), entry.expires_at),
                None => self.add(&mut chunk, &key, None, None),
            }
        }
        Ok(chunk)
    }

    const fn is_full(&self, chunk: &Chunk) -> bool {
        chunk.weight >= self.weight_max
            || chunk.rows >= ROWS_MAX
            || chunk.reads.selected_keys() >= ROWS_MAX
    }

    fn add(
        &self,
        chunk: &mut Chunk,
        key: &Bytes,
        value: Option<&[u8]>,
        expires_at: Option<Timestamp>,
    ) {
        if let Some(value) = value {
            chunk.reads.add_row(key.clone(), value, expires_at);
        }

        let expires_at = expires_at.or_else(|| copied_leases::deadline_of(key, value?));
        let lives_ms = expires_at.map(|at| match self.origin {
            Some(origin) => millis_between(origin, at),
            None => millis_between(self.now, at).max(1),
        });

        if let Some(name) = key.strip_prefix(&[DOCUMENT]) {
            chunk.documents += 1;
            chunk.weight += copy_surcharge(name, &self.indexes);
        }

        let routed = self.router.route(key, value, |target, value| {
            let row = CopiedRow { key: key.clone(), value, lives_ms };
            chunk.rows += 1;
            chunk.bytes += row.size_bytes();
            chunk.weight += row.size_bytes();
            chunk.parts.entry(target).or_default().push(row);
        });
        if let Err(error) = routed {
            chunk.malformed = Some(error);
        }
    }
}
