//! Reads and writes a change log outside the state machine, for `node/retired_logs`.
//!
//! A copy has the same rows as the original, so [`read_changes`](super::read_changes) reads both.

use bytes::Bytes;
use kvstore_core::cluster::ChangePosition;
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::engine::{Reader, WriteBatch};
use kvstore_storage::util::time::Timestamp;

use super::change_log::change_key;
use super::record::HISTORY;
use super::{ChangeLogBounds, Changes};

const ENGINE_PREFIX: &str = "retired-log-";

/// Returns the position before the change `next`.
pub(crate) fn position_before(engine: &dyn Reader, next: u64) -> Result<ChangePosition> {
    let mut checksum = 0;
    let key = change_key(next.saturating_sub(1));
    engine.get_with(&key, &mut |row| checksum = crc32c::crc32c(row.value))?;
    Ok(ChangePosition { next, checksum })
}

/// Returns the end of the change log, or `None` if there is no change log.
pub(crate) fn end_position(engine: &dyn Reader) -> Result<Option<ChangePosition>> {
    let bounds = ChangeLogBounds::read_stored(engine)?;
    bounds.map(|bounds| position_before(engine, bounds.next)).transpose()
}

/// Returns the encoded bounds of the newest `bytes_max` bytes before the change `next`. They include
/// the last row even if it is larger, because its checksum identifies the log.
pub(crate) fn tail_bounds(engine: &dyn Reader, next: u64, bytes_max: u64) -> Result<Option<Bytes>> {
    let Some(mut bounds) = ChangeLogBounds::read_stored(engine)? else { return Ok(None) };
    let within = bounds.cut(engine, Timestamp::BEGINNING, bytes_max)?;

    bounds.first = bounds.first.max(within.min(next.saturating_sub(1)));
    bounds.next = next;
    Ok(Some(Bytes::copy_from_slice(&bounds.encode())))
}

/// Returns a batch that stores `changes`.
pub(crate) fn changes_batch(changes: &Changes) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.lift_size_limit();
    for (number, row) in (changes.from..).zip(&changes.rows) {
        batch.put(&[&change_key(number)], &[row], None);
    }
    batch
}

/// Returns a batch that stores `bounds`, which makes the stored changes readable.
pub(crate) fn bounds_batch(bounds: ChangeLogBounds) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(&[&HISTORY], &[&bounds.encode()], None);
    batch
}

/// Returns the name of the engine that stores a copy of the log of `shard`.
pub(crate) fn engine_name(shard: ShardId) -> String {
    format!("{ENGINE_PREFIX}{}", shard.0)
}

/// The inverse of [`engine_name`]. Returns `None` for all other engines.
pub(crate) fn shard_of_engine(name: &str) -> Option<ShardId> {
    name.strip_prefix(ENGINE_PREFIX)?.parse().ok().map(ShardId)
}
