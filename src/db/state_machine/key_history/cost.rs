//! The size of the history rows that a command writes, which a node needs before it proposes the
//! command. No result depends on stored rows.

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{Change, Command, KeyHistoryCommand};
use kvstore_core::types::Key;

use super::maintenance::STEP_BYTES_MAX;
use super::timeline::{DROPPED_MAX, TIMELINE_BYTES_MAX, timeline_bytes_max};
use crate::state_machine::memory::KEY_OVERHEAD_BYTES;

/// The average size of a row's headers, including the policy id and the version in its key.
const ROW_BYTES: usize = 40;

/// Bounds the rows of one change besides its value: the timeline, the version, and the tombstones.
/// A Prepare step reserves this much, so changing it needs a new cluster version.
pub(super) const fn change_bytes(key: &[u8], timeline: usize, attribution: usize) -> usize {
    (2 + DROPPED_MAX) * (ROW_BYTES + key.len()) + timeline + attribution
}

/// As [`change_bytes`], for a key of `command` under any policy.
pub(crate) fn worst_case(key: &[u8], command: &Command) -> usize {
    change_bytes(key, TIMELINE_BYTES_MAX, command.attribution_bytes())
}

/// Bounds the history rows that `command` writes, once the timelines are within the limits of
/// `catalog`. The copies of stored documents are charged as rewrites (`disk_cost.rs`).
pub(crate) fn estimate(command: &Command, catalog: &HistoryCatalog) -> usize {
    // A write that may have a TTL or a lease also pays for the removal.
    let changes = match &command.change {
        Change::KeyHistory(command) => return maintenance_bytes(command),
        Change::Put { ttl, .. } | Change::PutMany { ttl, .. } => 1 + usize::from(ttl.is_some()),
        Change::Delete { .. } | Change::DeleteMany { .. } => 1,
        _ => 2,
    };

    let bytes = sum_over_covered_keys(command, catalog, |key, policy| {
        let timeline_bytes = timeline_bytes_max(policy.versions as usize);
        changes * change_bytes(key, timeline_bytes, command.attribution_bytes())
    });
    if bytes == 0 { 0 } else { bytes + command.change.size_bytes() }
}

/// Bounds the memory for the timelines that an entry keeps after `command` has written them.
pub(crate) fn memory_bytes(command: &Command, catalog: &HistoryCatalog) -> usize {
    sum_over_covered_keys(command, catalog, |key, _| held_bytes(key, TIMELINE_BYTES_MAX))
}

/// Bounds the memory that an entry holds for one change of `key`.
pub(super) const fn held_bytes(key: &[u8], timeline_bytes: usize) -> usize {
    2 * KEY_OVERHEAD_BYTES + 3 * key.len() + timeline_bytes
}

fn maintenance_bytes(command: &KeyHistoryCommand) -> usize {
    let of_key = |key: &Key| {
        let tombstones =
            *HistoryPolicy::VERSIONS.end() as usize * (ROW_BYTES + key.as_bytes().len());
        tombstones + change_bytes(key.as_bytes(), TIMELINE_BYTES_MAX, 0)
    };

    match command {
        // Each gap between two ids takes two range deletes.
        KeyHistoryCommand::SetCatalog(catalog) => 2 * ROW_BYTES * catalog.policies.len(),
        KeyHistoryCommand::AdvanceClock(_) => 0,
        KeyHistoryCommand::Reconcile { keys, .. } | KeyHistoryCommand::PurgeKeys { keys, .. } => {
            keys.iter().map(of_key).sum::<usize>().min(2 * STEP_BYTES_MAX)
        }
        KeyHistoryCommand::Purge { key } => of_key(key),
    }
}

fn sum_over_covered_keys(
    command: &Command,
    catalog: &HistoryCatalog,
    cost: impl Fn(&[u8], &HistoryPolicy) -> usize,
) -> usize {
    let of_key =
        |key: &Key| catalog.covering(key.as_bytes()).map_or(0, |it| cost(key.as_bytes(), it));

    match &command.change {
        // Avoid the allocation of `keys` for the most frequent commands.
        Change::Put { key, .. } | Change::Delete { key, .. } => of_key(key),
        change => change.keys().into_iter().map(of_key).sum(),
    }
}
