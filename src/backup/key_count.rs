//! Counts the keys of a shard for a backup's summary.
//!
//! The LSM engine's estimate assumes that every tombstone removes an older key. After keys were
//! written and deleted again, it can be close to zero, so a bounded scan corrects it.

use kvstore_core::error::Result;
use kvstore_db::state_machine::record::{DOCUMENT, DOCUMENTS_END};
use kvstore_storage::engine::{Direction, KeyRange, StorageEngine};
use kvstore_storage::util::caching::without_caching;

/// Maximum bytes that the counts of one backup read, over all shards.
const SCAN_BYTES_MAX: usize = 128 << 20;

/// The cost of a row besides its bytes, which bounds the scan of many small rows.
const ROW_COST_BYTES: usize = 64;

/// Returns the number of keys in `engine`, which is one of `shards`. The number is an estimate if
/// the shard is large. Blocks on disk reads.
pub(super) fn count_keys(engine: &dyn StorageEngine, shards: usize) -> u64 {
    let mut keys = 0;
    let scan = || -> Result<bool> {
        let documents = KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END));
        let mut rows = engine.scan(documents, Direction::Forward)?;
        let mut bytes = 0;
        while bytes < SCAN_BYTES_MAX / shards.max(1) {
            let Some(row) = rows.next()? else { return Ok(true) };
            bytes += ROW_COST_BYTES + row.key.len() + row.value.len();
            keys += 1;
        }
        Ok(false)
    };

    // A read error is left to the verification of the backup's files, which names the file.
    if without_caching(scan).unwrap_or(false) { keys } else { keys.max(engine.status().keys) }
}
