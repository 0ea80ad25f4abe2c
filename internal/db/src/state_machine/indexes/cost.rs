//! Upper bounds on the index rows that a command writes, which a leader needs before it proposes
//! the command. No bound depends on stored documents.

use kvstore_json::SORT_KEY_BYTES_MAX;

use super::ShardCatalog;
use crate::cluster::{INDEX_FIELDS_MAX, INDEXES_PER_KEY_MAX};
use crate::command::{Change, Command, IndexCommand, Split};
use crate::state_machine::entry::ENTRY_WRITE_BYTES_MAX;

/// Commands are batched into one entry only up to this [`worst_case`], which leaves room for their
/// documents. Index rows therefore never defer a plain write, which would reorder a session's writes.
pub(crate) const BATCHED_BYTES_MAX: usize = ENTRY_WRITE_BYTES_MAX / 8 * 7;

/// The prefix and the header of an index row.
const ROW_BYTES: usize = 32;

/// Bounds the rows that one write of `key` adds to an index: a tombstone for the old entry, the new
/// entry and the reverse row.
pub(super) const fn row_bytes(key: &[u8], fields: usize) -> usize {
    3 * (ROW_BYTES + key.len() + fields * SORT_KEY_BYTES_MAX)
}

/// Bounds the index rows that `command` writes to a shard with this `catalog`.
pub(crate) fn estimate(command: &Command, catalog: &ShardCatalog) -> usize {
    let of_key = |key: &[u8]| -> usize {
        catalog.covering(key).map(|index| row_bytes(key, index.definition.fields().len())).sum()
    };

    match &command.change {
        Change::Split(Split::Rows { rows, .. }) => {
            rows.iter().filter_map(|row| row.key.get(1..)).map(of_key).sum()
        }
        Change::Put { key, .. } | Change::Delete { key, .. } => of_key(key.as_bytes()),
        Change::Index(command) => match &**command {
            IndexCommand::Backfill(step) => {
                let keys = step.keys.iter().map(|key| row_bytes(key.as_bytes(), INDEX_FIELDS_MAX));
                catalog.encode().len() + keys.sum::<usize>()
            }
            IndexCommand::SetCatalog(_) => catalog.encode().len(),
        },
        // A transaction of etcd mode names no keys, and is charged as a rewrite (`disk_cost.rs`).
        change => change.keys().into_iter().map(|key| of_key(key.as_bytes())).sum(),
    }
}

/// Bounds the index rows that a write of named keys causes with any catalog.
pub(crate) fn worst_case(command: &Command) -> usize {
    let of_key = |key: &[u8]| INDEXES_PER_KEY_MAX * row_bytes(key, INDEX_FIELDS_MAX);

    match &command.change {
        // Avoid the allocation of `keys` for the most frequent commands.
        Change::Put { key, .. } | Change::Delete { key, .. } => of_key(key.as_bytes()),
        change => change.keys().into_iter().map(|key| of_key(key.as_bytes())).sum(),
    }
}
