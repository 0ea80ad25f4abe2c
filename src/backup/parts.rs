//! Partitions a backup into the numbered parts that a restore sends to each slice of the target
//! cluster. A slice is the range of key hashes that one shard owns.
//!
//! The same backup and layout always give the same parts, so an interrupted restore can skip
//! the parts that the cluster already has. Request ids are sent after all documents of a slice.
//! Document parts therefore have the same numbers as in releases that restored no request ids, and
//! either release can resume a restore that the other started.
//!
//! Request ids are routed as in a resharding ([`RowRouter`]).

use kvstore_core::cluster::{ShardLayout, slice_of};
use kvstore_core::command::etcd::RecordMeta;
use kvstore_core::command::lease_hash;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, Value};
use kvstore_db::state_machine::indexes::cost::copy_surcharge;
use kvstore_db::state_machine::request_rows;
use kvstore_db::state_machine::row_router::{RoutedRequest, RowRouter};
use kvstore_json::Field;
use kvstore_net::proto::admin::loaded_row::Value as LoadedValue;
use kvstore_net::proto::admin::{
    LoadedEtcdRow, LoadedHistoryRecord, LoadedLease, LoadedRequestId, LoadedRow,
};
use kvstore_storage::engine::{EntryRef, KeyRange};
use kvstore_storage::util::time::Timestamp;

use super::prepared::VerifiedBackup;
use super::restore::{Row, read};
use super::{indexes, key_history, leases};

/// The version of the algorithm that divides a backup into numbered parts. Change it whenever any
/// part would get different rows. It is included in the restore's fingerprint, so that an
/// interrupted restore starts over if the algorithm has changed.
const SCHEME: u32 = 1;

/// The target size in bytes of one part, the batch of rows that one restore request carries.
const PART_BYTES: usize = 1 << 20;

/// The total size in bytes of the rows buffered for all hash slices. A cluster with many slices
/// gets smaller parts, so that the buffers fit.
const BUFFERED_BYTES: usize = 64 << 20;

/// The lower bound on the target size of a part, in bytes, however many hash slices there are.
const PART_BYTES_MIN: usize = 64 << 10;

/// The size that a lease or a leased key adds to its part, for the rows that the shard derives from
/// it. This keeps a part of many small keys within the write limit of a log entry.
const LEASE_BYTES: usize = 128;

/// The size that a key adds to its part in etcd mode, for its metadata and its revision index row.
const REVISION_BYTES: usize = 128;

/// The size that a history record adds to its part, beyond its key and content.
const HISTORY_BYTES: usize = 64;

/// The rows of one restore request.
#[derive(Debug, Clone)]
pub(super) struct RestorePart {
    pub(super) slice: u32,
    /// The zero-based sequence number of this part within its hash slice.
    pub(super) number: u64,
    pub(super) rows: PartRows,
}

/// The rows, all of one kind, that one restore request carries.
#[derive(Debug, Clone)]
pub(super) enum PartRows {
    Documents(Vec<LoadedRow>),
    /// The documents of a backup in etcd mode.
    EtcdDocuments(Vec<LoadedEtcdRow>),
    History(Vec<LoadedHistoryRecord>),
    Leases(Vec<LoadedLease>),
    RequestIds(Vec<LoadedRequestId>),
}

/// Returns the [`SCHEME`] for this backup. Element indexes make its parts smaller than those of
/// release 0.4.0, and key history adds parts. Blocks on disk reads.
pub(super) fn scheme(prepared: &VerifiedBackup) -> Result<u32> {
    let catalog = indexes::catalog(prepared, &())?;
    let has_elements = catalog.indexes.values().flat_map(|it| it.expressions()).any(Field::is_each);
    let has_history = !key_history::catalog(prepared)?.policies.is_empty();
    Ok(SCHEME + (u32::from(has_elements) << 16) + (u32::from(has_history) << 17))
}

/// Divides the backup into batches of rows for a cluster with this `layout`, and calls `emit` with
/// each batch. Returns the total number of documents in the batches.
pub(super) fn partition(
    prepared: &VerifiedBackup,
    layout: ShardLayout,
    mut emit: impl FnMut(RestorePart) -> Result<()>,
) -> Result<u64> {
    let mut next = vec![0; layout.shards as usize];
    let mut emit = |slice: u32, rows: PartRows| {
        let number = next[slice as usize];
        next[slice as usize] += 1;
        emit(RestorePart { slice, number, rows })
    };

    // The history precedes the documents, whose TTLs run from when they are loaded.
    let mut batcher =
        Batcher::new(layout.shards, |slice, rows| emit(slice, PartRows::History(rows)));
    key_history::read(prepared, |record| {
        let bytes = HISTORY_BYTES + record.key.len() + record.record.len();
        batcher.push(layout.slice_of(record.key.as_bytes()), record, bytes)
    })?;
    batcher.finish()?;

    let keys = if prepared.contents.etcd {
        etcd_documents(prepared, |slice, rows| emit(slice, PartRows::EtcdDocuments(rows)))?
    } else {
        documents(prepared, layout, |slice, rows| emit(slice, PartRows::Documents(rows)))?
    };

    // Leases follow the documents, because their remaining time runs from when they are loaded.
    let mut batcher =
        Batcher::new(layout.shards, |slice, rows| emit(slice, PartRows::Leases(rows)));
    leases::read(prepared, |id, lease| {
        let bytes = LEASE_BYTES + lease.owner.len();
        batcher.push(slice_of(lease_hash(id), layout.shards), lease, bytes)
    })?;
    batcher.finish()?;

    // The base of a restore point has the ids of its own time.
    if prepared.overlay.is_none() {
        request_ids(prepared, layout, |slice, ids| emit(slice, PartRows::RequestIds(ids)))?;
    }
    Ok(keys)
}

fn documents(
    prepared: &VerifiedBackup,
    layout: ShardLayout,
    emit: impl FnMut(u32, Vec<LoadedRow>) -> Result<()>,
) -> Result<u64> {
    let catalog = indexes::catalog(prepared, &())?;
    let mut batcher = Batcher::new(layout.shards, emit);
    let mut keys = 0;
    read(prepared, KeyRange::ALL, |Row { key, value, meta, lives_ms }| {
        let bytes = key.len()
            + value.bytes().len()
            + meta.lease.map_or(0, |_| LEASE_BYTES)
            + copy_surcharge(key.as_bytes(), &catalog);
        keys += 1;
        let row = LoadedRow { lives_ms, ..loaded_row(key.to_owned(), value, &meta) };
        batcher.push(layout.slice_of(key.as_bytes()), row, bytes)
    })?;
    batcher.finish()?;
    Ok(keys)
}

fn etcd_documents(
    prepared: &VerifiedBackup,
    emit: impl FnMut(u32, Vec<LoadedEtcdRow>) -> Result<()>,
) -> Result<u64> {
    let catalog = indexes::catalog(prepared, &())?;
    let mut batcher = Batcher::new(1, emit);
    let mut keys = 0;
    read(prepared, KeyRange::ALL, |Row { key, value, meta, .. }| {
        let bytes = key.len()
            + value.bytes().len()
            + REVISION_BYTES
            + copy_surcharge(key.as_bytes(), &catalog);
        keys += 1;
        batcher.push(0, loaded_etcd_row(key.to_owned(), value, &meta), bytes)
    })?;
    batcher.finish()?;
    Ok(keys)
}

fn loaded_row(key: String, value: Value, meta: &RecordMeta) -> LoadedRow {
    let value = Some(match value {
        Value::Json(text) => LoadedValue::Json(text),
        Value::Raw(bytes) => LoadedValue::Raw(bytes),
    });
    let lease = meta.lease.map(LeaseId::get);
    LoadedRow { key, value, version: meta.mod_revision, lives_ms: None, lease }
}

/// Builds the message that loads a document into a cluster in etcd mode.
pub fn loaded_etcd_row(key: String, value: Value, meta: &RecordMeta) -> LoadedEtcdRow {
    LoadedEtcdRow {
        row: Some(loaded_row(key, value, meta)),
        create_revision: meta.create_revision,
        writes: meta.writes,
    }
}

fn request_ids(
    prepared: &VerifiedBackup,
    layout: ShardLayout,
    emit: impl FnMut(u32, Vec<LoadedRequestId>) -> Result<()>,
) -> Result<()> {
    let mut batcher = Batcher::new(layout.shards, emit);
    let count = u32::try_from(prepared.shards.len()).expect("a cluster has few shards");
    let source = ShardLayout { shards: count, key_groups: prepared.contents.key_groups };

    let shards = prepared.contents.shards.iter().zip(&prepared.shards);
    for (position, (shard, rows)) in (0..).zip(shards) {
        let router = RowRouter::new(position, source, layout);

        rows.read(request_rows::range(), |entry: EntryRef<'_>| {
            let expires_ms = entry.expires_at.map_or(u64::MAX, Timestamp::as_millis);
            let lives_ms = expires_ms.saturating_sub(shard.now_ms);
            if lives_ms == 0 {
                return Ok::<(), Error>(());
            }

            let id = request_rows::id_of(entry.key).ok_or_else(|| {
                let message = format!("shard {} has a malformed request id", shard.shard);
                Error::new(Reason::Corruption, message)
            })?;
            for RoutedRequest { target, value, weight } in router.route_request(entry.value)? {
                let row = LoadedRequestId { id: id.to_owned(), result: value, lives_ms };
                batcher.push(target, row, id.len() + weight)?;
            }
            Ok(())
        })?;
    }
    batcher.finish()
}

/// Buffers rows for each target shard, and emits a shard's rows once they fill a restore request.
struct Batcher<T, F> {
    /// The buffered rows of each slice, and their size in bytes.
    buffers: Vec<(Vec<T>, usize)>,
    part_bytes: usize,
    emit: F,
}

impl<T, F: FnMut(u32, Vec<T>) -> Result<()>> Batcher<T, F> {
    fn new(slices: u32, emit: F) -> Self {
        let part_bytes = BUFFERED_BYTES / (slices as usize).max(1);
        let part_bytes = part_bytes.clamp(PART_BYTES_MIN, PART_BYTES);
        Self { buffers: (0..slices).map(|_| (Vec::new(), 0)).collect(), part_bytes, emit }
    }

    fn push(&mut self, slice: u32, row: T, bytes: usize) -> Result<()> {
        let buffer = &mut self.buffers[slice as usize];
        buffer.0.push(row);
        buffer.1 += bytes;
        if buffer.1 < self.part_bytes {
            return Ok(());
        }
        (self.emit)(slice, std::mem::take(buffer).0)
    }

    fn finish(mut self) -> Result<()> {
        for (slice, (rows, _)) in (0..).zip(self.buffers) {
            if !rows.is_empty() {
                (self.emit)(slice, rows)?;
            }
        }
        Ok(())
    }
}
