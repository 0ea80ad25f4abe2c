//! Reads the rows of a source in chunks, and divides them among the targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::CopiedRow;
use kvstore_core::error::{Error, Result};
use kvstore_storage::engine::{Direction, EntryRef, KeyRange, StorageEngine};
use kvstore_storage::util::time::Timestamp;

use super::checkpoint::{SCAN_END, Watermark};
use super::clocks::millis_between;
use super::verification::ReadSet;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::copied_history::{HISTORY_ROWS, read_trim_marker};
use crate::state_machine::copied_leases;
use crate::state_machine::indexes::cost::copy_surcharge;
use crate::state_machine::key_history::rows::TIMELINE;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::row_kinds::copied_prefixes;
use crate::state_machine::row_router::RowRouter;

/// Maximum number of rows in a chunk, which bounds the index rows that a target writes for it.
const ROWS_MAX: usize = 10_000;

/// A trim marker adds this multiple of its key to a chunk's weight, for the rows that it deletes.
const TRIM_MARKER_WEIGHT: usize = 32;

/// The rows that a copier sends at a time.
#[derive(Default)]
pub(super) struct Chunk {
    /// The rows by target position.
    pub(super) parts: BTreeMap<u32, Vec<CopiedRow>>,
    /// The documents and the rows of their history, which measure the progress.
    pub(super) documents: u64,
    pub(super) bytes: usize,
    /// The part of `bytes` to which the move rate applies.
    pub(super) throttled_bytes: usize,
    /// The rows that a scan has read, including unsent rows.
    pub(super) scanned_rows: usize,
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
    pub(super) throttled_bytes_max: usize,
}

impl ChunkReader {
    /// Reads the rows from `start`, and returns the start of the next chunk. Rows that were written
    /// after the scan `started` are not throttled, because clients could add them faster than the rate.
    pub(super) fn scan(&self, start: &[u8], started: Watermark) -> Result<(Chunk, Vec<u8>)> {
        self.scan_with(start, &SCAN_END, |chunk, key, row| {
            let bytes_before = chunk.bytes;
            self.add(chunk, &key, Some(row.value), row.expires_at);
            if !started.precedes(row) || injected_bugs::is(Bug::ThrottledAppends) {
                chunk.throttled_bytes += chunk.bytes - bytes_before;
            }
        })
    }

    /// As [`Self::scan`] up to `end`, but only verifies the request ids from before `synced`.
    pub(super) fn rescan(
        &self,
        start: &[u8],
        end: &[u8],
        synced: Watermark,
    ) -> Result<(Chunk, Vec<u8>)> {
        self.scan_with(start, end, |chunk, key, row| {
            if synced.follows_request(row) {
                chunk.reads.add_row(key, row.value, row.expires_at);
            } else {
                self.add(chunk, &key, Some(row.value), row.expires_at);
            }
        })
    }

    fn scan_with(
        &self,
        start: &[u8],
        end: &[u8],
        add: impl Fn(&mut Chunk, Bytes, EntryRef<'_>),
    ) -> Result<(Chunk, Vec<u8>)> {
        let mut chunk = Chunk::default();
        let mut next = end.to_vec();

        'prefixes: for prefix in copied_prefixes() {
            let from = prefix.max(start);
            if !from.starts_with(prefix) || from >= end {
                continue;
            }

            let mut scan = self.engine.scan(KeyRange::new(from, Some(end)), Direction::Forward)?;
            while let Some(row) = scan.next()?.filter(|row| row.key.starts_with(prefix)) {
                if self.is_full(&chunk) {
                    next = row.key.to_vec();
                    break 'prefixes;
                }
                chunk.scanned_rows += 1;
                add(&mut chunk, Bytes::copy_from_slice(row.key), row);
            }
        }

        chunk.reads.select_range(start, Some(&next));
        Ok((chunk, next))
    }

    /// Removes the first of `keys` and reads their rows. A missing row becomes a deletion, and so does
    /// a row from `cursor` on, which the scan has yet to copy.
    pub(super) fn look_up(&self, keys: &mut BTreeSet<Vec<u8>>, cursor: &[u8]) -> Result<Chunk> {
        let mut chunk = Chunk::default();
        while !self.is_full(&chunk)
            && let Some(key) = keys.pop_first()
        {
            let key = Bytes::from(key);
            if let Some(oldest) = read_trim_marker(&*self.engine, &key)? {
                chunk.weight += TRIM_MARKER_WEIGHT * key.len();
                self.route(&mut chunk, &key, Some(&oldest), None);
                continue;
            }
            if &key[..] >= cursor {
                self.add(&mut chunk, &key, None, None);
                continue;
            }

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
            || chunk.throttled_bytes >= self.throttled_bytes_max
            || chunk.scanned_rows >= ROWS_MAX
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
        let mut lives_ms = expires_at.map(|at| match self.origin {
            Some(origin) => millis_between(origin, at),
            None => millis_between(self.now, at).max(1),
        });

        if let Some(name) = key.strip_prefix(&[DOCUMENT]) {
            chunk.documents += 1;
            chunk.weight += copy_surcharge(name, &self.indexes);
        } else if HISTORY_ROWS.contains(key) {
            chunk.documents += 1;
            lives_ms =
                key.starts_with(&TIMELINE).then(|| self.origin.unwrap_or(self.now).as_millis());
        }
        self.route(chunk, key, value, lives_ms);
    }

    fn route(&self, chunk: &mut Chunk, key: &Bytes, value: Option<&[u8]>, lives_ms: Option<u64>) {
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
