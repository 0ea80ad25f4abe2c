//! The sizes that quotas count, and the disk space and memory that counting needs.

use kvstore_core::cluster::{QuotaCatalog, TENANTS_PER_KEY_MAX};
use kvstore_core::command::{
    Attribution, AttributionFields, Change, Command, IndexCommand, KeyHistoryCommand, QuotaCommand,
};
use kvstore_core::types::{KEY_BYTES_MAX, Key};
use kvstore_storage::util::time::Timestamp;

use crate::state_machine::key_history::rows::{HistoryRowKey, Timeline};
use crate::state_machine::memory::KEY_OVERHEAD_BYTES;
use crate::state_machine::record::DOCUMENT;

/// Bounds a ledger row, a counter or a mark, besides the name in its key. It counts against the
/// limits of an entry, so changing it needs a new cluster version.
pub(super) const ROW_BYTES: usize = 48;

/// What a version counts for its headers and its timeline entry. This is part of the stored format.
pub(super) const VERSION_BYTES: usize = 32;

/// Returns the bytes that the versions of `key` count towards a quota.
pub(super) fn history_bytes(key: &[u8], timeline: &Timeline) -> u64 {
    let overhead = (VERSION_BYTES + key.len()) as u64;
    timeline.entries.iter().map(|entry| overhead + u64::from(entry.bytes)).sum()
}

/// Returns what a new history policy adds at `time` to the usage of `keys` documents, whose keys and
/// values have `bytes`.
pub fn backfill_bytes(keys: u64, bytes: u64, time: Timestamp) -> u64 {
    let attribution = Attribution::new(AttributionFields::at(time));
    bytes + keys * (VERSION_BYTES + attribution.as_bytes().len()) as u64
}

/// Bounds the row of a key or a tenant.
pub(super) const fn row_bytes(name: &[u8]) -> usize {
    ROW_BYTES + name.len()
}

/// Bounds the memory that an entry holds for a key or a tenant.
pub(super) const fn held_bytes(name: &[u8]) -> usize {
    KEY_OVERHEAD_BYTES + name.len()
}

/// Bounds the quota rows that `command` writes, and those for the eventual removal of its keys. The
/// rows of etcd transactions are charged as rewrites (`disk_cost.rs`).
pub(crate) fn estimate(command: &Command, catalog: &QuotaCatalog) -> usize {
    2 * of_command(command, catalog, row_bytes)
}

/// Bounds the memory for the rows that an entry keeps after `command`.
pub(crate) fn memory_bytes(command: &Command, catalog: &QuotaCatalog) -> usize {
    of_command(command, catalog, held_bytes)
}

/// Sums `cost` over `key` and its tenants. A key without a quota costs nothing.
pub(super) fn of_key(key: &[u8], catalog: &QuotaCatalog, cost: fn(&[u8]) -> usize) -> usize {
    let tenants: usize = catalog.tenants(key).map(|(tenant, _)| cost(tenant)).sum();
    if tenants == 0 { 0 } else { tenants + cost(key) }
}

fn of_command(command: &Command, catalog: &QuotaCatalog, cost: fn(&[u8]) -> usize) -> usize {
    let of_name = |key: &[u8]| of_key(key, catalog, cost);
    let of_keys = |keys: &[Key]| -> usize { keys.iter().map(|key| of_name(key.as_bytes())).sum() };

    match &command.change {
        // Avoid the allocation of `keys` for the most frequent commands.
        Change::Put { key, .. } | Change::Delete { key, .. } => of_name(key.as_bytes()),
        Change::Index(command) => match &**command {
            IndexCommand::SetCatalog(_) => 0,
            IndexCommand::Backfill(step) => of_keys(&step.keys),
        },
        Change::KeyHistory(command) => match &**command {
            KeyHistoryCommand::SetCatalog(_) | KeyHistoryCommand::AdvanceClock(_) => 0,
            KeyHistoryCommand::Reconcile { keys, .. }
            | KeyHistoryCommand::PurgeKeys { keys, .. } => of_keys(keys),
            KeyHistoryCommand::Purge { key } => of_name(key.as_bytes()),
        },
        Change::Quota(command) => {
            let rows: usize = match &**command {
                QuotaCommand::SetCatalog(_) => 0,
                QuotaCommand::Mark { marks, .. } => {
                    marks.iter().map(|(tenant, _)| cost(tenant.as_bytes())).sum()
                }
                // The keys may leave tenants that the catalog does not have.
                QuotaCommand::Recount(step) => {
                    let keys = step.keys.iter().map(|key| cost(key.as_bytes()));
                    (1 + TENANTS_PER_KEY_MAX) * keys.sum::<usize>()
                }
            };
            // The progress row may contain a key.
            rows + KEY_BYTES_MAX
        }
        change => match change.copied_rows() {
            Some(rows) => rows.iter().filter_map(|row| copied_key(&row.key)).map(of_name).sum(),
            None => change.keys().into_iter().map(|key| of_name(key.as_bytes())).sum(),
        },
    }
}

/// Returns the key whose usage a copied row changes.
fn copied_key(row_key: &[u8]) -> Option<&[u8]> {
    let timeline = || HistoryRowKey::decode(row_key).filter(|row| row.version.is_none());
    row_key.strip_prefix(&[DOCUMENT]).or_else(|| Some(timeline()?.key))
}
