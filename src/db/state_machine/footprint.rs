//! Estimates the size of the rows that a resharding copies or rebuilds, from the engine's statistics.

use kvstore_core::cluster::ShardLayout;
use kvstore_core::error::Result;
use kvstore_core::types::beyond_prefix;
use kvstore_storage::engine::{Direction, KeyRange, RangeSize, Step, StorageEngine};
use serde::{Deserialize, Serialize};

use super::indexes::{ShardCatalog, ShardIndex};
use super::key_history::rows as history_rows;
use super::leases::rows as lease_rows;
use super::quotas::rows as quota_rows;
use super::record::{self, DOCUMENT};
use super::row_kinds::{Cost, ROW_KINDS};
use super::row_router::RowRouter;
use crate::injected_bugs::{self, Bug};

/// The size of a row in a table or a log entry, beyond its key and value.
const ROW_OVERHEAD_BYTES: u64 = 16;

/// Added to the measured size of each row, because a memtable does not count the row's header, and
/// the sparser keys of a target share shorter prefixes.
const ROW_GROWTH_BYTES: u64 = 8;

/// The assumed size of a document's rows in an index that has no rows yet.
const INDEX_ROWS_BYTES: u64 = 128;

/// The number of steps in which request rows are sampled, and the expired rows that a step may skip.
const SAMPLE_STEPS: u32 = 256;
const STEP_SKIPS_MAX: u64 = 64;

/// The sizes of a shard's rows in bytes, including the rows in memtables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Footprint {
    /// The documents and their history as stored, which may be compressed.
    pub(crate) documents: u64,
    /// The documents, their history and the leases in a Raft log, which is not compressed.
    pub(crate) logged: u64,
    /// The rows of indexes and quotas.
    pub(crate) indexes: u64,
    /// The expiry index and all rows of leases.
    pub(crate) lifetimes: u64,
    /// The request rows, uncompressed.
    pub(crate) requests: u64,
    /// The part of `requests` that goes to several targets even without key groups.
    pub(crate) shared_requests: u64,
    pub(crate) change_log: u64,
}

impl Footprint {
    /// Measures the rows of `engine`. Performs a bounded amount of blocking I/O.
    pub(crate) fn measure(engine: &dyn StorageEngine) -> Result<Self> {
        let status = engine.status();
        let logical = status.bytes + status.keys * ROW_OVERHEAD_BYTES;
        let leases = size(engine, &lease_rows::LEASE, &lease_rows::LEASES_END)?;

        let mut footprint = Self {
            // The logical size ignores compression, and the stored size includes garbage.
            documents: logical.min(stored(size_of_rows(engine, Cost::Documents)?)),
            logged: logical + stored(leases) + leases.entries * ROW_OVERHEAD_BYTES,
            lifetimes: stored(size_of_rows(engine, Cost::Lifetimes)?),
            change_log: size_of_rows(engine, Cost::ChangeLog)?.bytes,
            ..Self::default()
        };
        footprint.measure_requests(engine)?;
        footprint.measure_history(engine)?;
        if quota_rows::read_catalog(engine)?.is_some() {
            footprint.indexes += stored(size_of_rows(engine, Cost::Quotas)?);
        }

        if !injected_bugs::is(Bug::EstimateWithoutIndexes) {
            for index in ShardCatalog::read(engine)?.unwrap_or_default().indexes {
                footprint.indexes += index_bytes(engine, &index)?;
            }
        }
        Ok(footprint)
    }

    /// Returns the footprint of a shard of which only the total size is known.
    pub(crate) fn of_documents(bytes: u64) -> Self {
        Self { documents: bytes, logged: bytes, ..Self::default() }
    }

    /// Returns the stored size of the documents and of the rows that derive from them.
    pub(crate) const fn data_bytes(self) -> u64 {
        self.documents + self.indexes + self.lifetimes
    }

    /// Adds the history of keys, assuming that it compresses like the documents.
    fn measure_history(&mut self, engine: &dyn StorageEngine) -> Result<()> {
        if history_rows::read_catalog(engine)?.is_none_or(|it| it.policies.is_empty()) {
            return Ok(());
        }

        let bytes = stored(size_of_rows(engine, Cost::KeyHistory)?);
        let expansion = self.logged.div_ceil(self.documents.max(1)).max(1);
        self.documents += bytes;
        self.logged = self.logged.saturating_add(bytes.saturating_mul(expansion));
        Ok(())
    }

    /// Extrapolates from the first request rows, whose ids are usually random.
    fn measure_requests(&mut self, engine: &dyn StorageEngine) -> Result<()> {
        let halves = RowRouter::new(0, ShardLayout::ungrouped(1), ShardLayout::ungrouped(2));
        let range = KeyRange::new(&record::REQUEST, Some(&record::REQUESTS_END));
        let entries = size_of_rows(engine, Cost::Requests)?.entries;

        let mut scan = engine.scan(range, Direction::Forward)?;
        let mut live = 0;
        for _ in 0..SAMPLE_STEPS {
            let row = match scan.step(STEP_SKIPS_MAX)? {
                Step::Entry(row) => row,
                Step::Paused(_) => continue,
                Step::End => return Ok(()),
            };

            let bytes = (row.key.len() + row.value.len()) as u64 + ROW_OVERHEAD_BYTES;
            live += 1;
            self.requests += bytes;
            if halves.route_request(row.value).is_ok_and(|targets| targets.len() > 1) {
                self.shared_requests += bytes;
            }
        }

        let sampled = (live + scan.skipped()).max(1);
        for bytes in [&mut self.requests, &mut self.shared_requests] {
            *bytes = bytes.saturating_mul(entries.max(sampled)) / sampled;
        }
        Ok(())
    }
}

/// Returns the size that `index` has once it is built.
fn index_bytes(engine: &dyn StorageEngine, index: &ShardIndex) -> Result<u64> {
    let [entries, reverse] = index.row_ranges();
    let reverse = size(engine, &reverse.start, &reverse.end)?;
    let built = stored(size(engine, &entries.start, &entries.end)?) + stored(reverse);
    let Some(cursor) = &index.cursor else { return Ok(built) };

    // Keys are UTF-8, so no byte is 255.
    let end = [&[DOCUMENT], index.definition.prefix().as_bytes(), &[u8::MAX]].concat();
    let remaining = size(engine, &record::document_key(cursor), &end)?.entries;
    Ok(built + remaining * built.checked_div(reverse.entries).unwrap_or(INDEX_ROWS_BYTES))
}

/// Returns the size of the rows of all kinds that count towards `cost`.
fn size_of_rows(engine: &dyn StorageEngine, cost: Cost) -> Result<RangeSize> {
    let mut total = RangeSize::default();
    for kind in ROW_KINDS.iter().filter(|kind| kind.cost == cost) {
        let end = beyond_prefix(kind.prefix);
        let part = engine.approximate_size(KeyRange::new(kind.prefix, end.as_deref()))?;
        total.bytes += part.bytes;
        total.entries += part.entries;
    }
    Ok(total)
}

fn size(engine: &dyn StorageEngine, start: &[u8], end: &[u8]) -> Result<RangeSize> {
    Ok(engine.approximate_size(KeyRange::new(start, Some(end)))?)
}

const fn stored(size: RangeSize) -> u64 {
    size.bytes + size.entries * ROW_GROWTH_BYTES
}
