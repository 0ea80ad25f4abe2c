//! The size of the index rows that a command writes, which a node needs before it proposes the
//! command. No result depends on stored documents.

use kvstore_core::cluster::{INDEX_FIELDS_MAX, INDEXES_PER_KEY_MAX, IndexCatalog, IndexDefinition};
use kvstore_core::command::{Change, Command, IndexCommand, Operation, Reshard, Split};
use kvstore_core::types::Value;
use kvstore_json::SORT_KEY_BYTES_MAX;

use super::entries::{
    DocumentEntries, ELEMENT_ROWS_BYTES_MAX, ROW_BYTES, has_elements, split_terms,
};
use super::{BACKFILL_BYTES_MAX, ENTRY_PARSED_BYTES_MAX, ShardCatalog, ShardIndex};
use crate::state_machine::entry::ENTRY_WRITE_BYTES_MAX;
use crate::state_machine::key_history;
use crate::state_machine::record::{DOCUMENT, StoredDocument};

/// Commands are batched into one entry only up to this [`worst_case`], which leaves room for their
/// documents. Index rows therefore never defer a plain write, which would reorder a session's writes.
pub(crate) const BATCHED_BYTES_MAX: usize = ENTRY_WRITE_BYTES_MAX / 8 * 7;

/// The bytes of element rows that a split or restore may write for each byte of a part's size.
/// Changing it changes the parts of a restore.
const COPY_AMPLIFICATION_MAX: usize = 128;

/// What a command shows of the document that it writes.
#[derive(Clone, Copy)]
enum Content<'a> {
    /// The JSON text, or `None` for a raw value.
    Known(Option<&'a [u8]>),
    Unknown,
}

/// Bounds the rows that one write of `key` adds to an index if the document has one entry: a
/// tombstone for the old entry, the new entry and the reverse row.
pub(super) const fn row_bytes(key: &[u8], fields: usize) -> usize {
    3 * (ROW_BYTES + key.len() + fields * SORT_KEY_BYTES_MAX)
}

/// As [`row_bytes`], for any document.
fn write_bytes_max(key: &[u8], definition: &IndexDefinition) -> usize {
    if has_elements(definition) {
        2 * ELEMENT_ROWS_BYTES_MAX + ROW_BYTES + key.len()
    } else {
        2 * row_bytes(key, definition.fields().len())
    }
}

/// Returns the size of the entries with these `terms`, or of their tombstones.
pub(super) fn entry_bytes(index: &ShardIndex, key: &[u8], terms: &[u8]) -> usize {
    split_terms(index, terms).len() * (ROW_BYTES + key.len()) + terms.len()
}

/// Returns the size of the entries and the reverse row with these `terms`.
pub(super) fn document_bytes(index: &ShardIndex, key: &[u8], terms: &[u8]) -> usize {
    entry_bytes(index, key, terms) + ROW_BYTES + key.len() + terms.len()
}

/// Returns the bytes that the rows with these `terms` count towards a quota. Ledger rows store the
/// result, so changing it needs a new cluster version.
pub(crate) fn quota_bytes(index: &ShardIndex, key: &[u8], terms: &[u8]) -> usize {
    if terms.is_empty() { 0 } else { document_bytes(index, key, terms) }
}

/// As [`quota_bytes`], for the rows that `value` would have.
pub(crate) fn quota_bytes_of_value(index: &ShardIndex, key: &[u8], value: &Value) -> usize {
    quota_bytes(index, key, &DocumentEntries::new(index, key, json_text(value)).terms)
}

/// Bounds the rows that one write of `key` adds to the element indexes of `catalog`.
pub(super) fn element_bytes(key: &[u8], catalog: &IndexCatalog) -> usize {
    covering(catalog, key).filter(|it| has_elements(it)).map(|it| write_bytes_max(key, it)).sum()
}

/// Returns the size that the document `key` adds to a part of a split or restore, beyond its own. A
/// shard cannot reject a part, so the sender must bound its element rows.
pub fn copy_surcharge(key: &[u8], catalog: &IndexCatalog) -> usize {
    element_bytes(key, catalog) / COPY_AMPLIFICATION_MAX
}

/// Bounds the index rows that `command` writes to a shard with this `catalog`.
pub(crate) fn estimate(command: &Command, catalog: &ShardCatalog) -> usize {
    sum_over_indexes(command, catalog, |index, key, _| write_bytes_max(key, &index.definition))
}

/// As [`estimate`], if each document has one entry in each index.
pub(crate) fn typical(command: &Command, catalog: &ShardCatalog) -> usize {
    sum_over_indexes(command, catalog, |index, key, _| {
        row_bytes(key, index.definition.fields().len())
    })
}

/// As [`estimate`], but parses the command's documents. Each pays for its actual rows and for their
/// eventual tombstones, instead of for the tombstones of the document that it replaces.
pub(crate) fn measure(command: &Command, catalog: &ShardCatalog) -> usize {
    let mut parsed_bytes = 0;
    sum_over_indexes(command, catalog, |index, key, content| match content {
        Content::Known(json) if parsed_bytes <= ENTRY_PARSED_BYTES_MAX => {
            let entries = DocumentEntries::new(index, key, json);
            parsed_bytes += json.map_or(0, <[u8]>::len) * index.definition.fields().len();
            parsed_bytes += entries.container_bytes;
            document_bytes(index, key, &entries.terms) + entry_bytes(index, key, &entries.terms)
        }
        _ => write_bytes_max(key, &index.definition),
    })
}

/// Bounds the index rows that a write of named keys causes with `catalog`, and also with any catalog
/// of cluster version 4. The bound for `catalog` includes the rows of any history policy.
pub(crate) fn worst_case(command: &Command, catalog: &IndexCatalog) -> usize {
    let of_key = |key: &[u8]| {
        let known: usize = covering(catalog, key).map(|it| write_bytes_max(key, it)).sum();
        let known = known + key_history::cost::worst_case(key, command);
        known.max(INDEXES_PER_KEY_MAX * row_bytes(key, INDEX_FIELDS_MAX))
    };

    match &command.change {
        // Avoid the allocation of `keys` for the most frequent commands.
        Change::Put { key, .. } | Change::Delete { key, .. } => of_key(key.as_bytes()),
        change => change.keys().into_iter().map(|key| of_key(key.as_bytes())).sum(),
    }
}

/// Returns the text of a JSON value, or `None` for a raw value.
pub(crate) fn json_text(value: &Value) -> Option<&[u8]> {
    match value {
        Value::Json(text) => Some(text),
        Value::Raw(_) => None,
    }
}

fn covering<'a>(
    catalog: &'a IndexCatalog,
    key: &[u8],
) -> impl Iterator<Item = &'a IndexDefinition> {
    catalog
        .indexes
        .values()
        .map(AsRef::as_ref)
        .filter(move |it: &&IndexDefinition| it.scope(key).is_some())
}

/// Sums `cost` over each key of `command` and each index that covers the key.
fn sum_over_indexes(
    command: &Command,
    catalog: &ShardCatalog,
    mut cost: impl FnMut(&ShardIndex, &[u8], Content<'_>) -> usize,
) -> usize {
    if let Change::Index(command) = &command.change {
        return catalog.encode().len() + backfill_bytes(command, catalog);
    }

    let mut bytes = 0;
    visit_keys(command, |key, content| {
        bytes += catalog.covering(key).map(|index| cost(index, key, content)).sum::<usize>();
    });
    bytes
}

fn backfill_bytes(command: &IndexCommand, catalog: &ShardCatalog) -> usize {
    let IndexCommand::Backfill(step) = command else { return 0 };
    let Some(index) = catalog.indexes.iter().find(|it| it.id == step.id) else { return 0 };

    let bytes =
        step.keys.iter().map(|key| write_bytes_max(key.as_bytes(), &index.definition)).sum();
    if catalog.needs_version_5() { (2 * BACKFILL_BYTES_MAX).min(bytes) } else { bytes }
}

/// Visits the keys whose index rows `command` may change.
fn visit_keys(command: &Command, mut visit: impl FnMut(&[u8], Content<'_>)) {
    let known = |value| Content::Known(json_text(value));

    match (&command.change, command.txn()) {
        (Change::Put { key, value, .. }, _) => visit(key.as_bytes(), known(value)),
        (Change::Delete { key, .. }, _) => visit(key.as_bytes(), Content::Unknown),
        (Change::PutMany { entries, .. }, _) => {
            for (key, value) in entries {
                visit(key.as_bytes(), known(value));
            }
        }
        (
            Change::Split(Split::Rows { rows, .. }) | Change::Reshard(Reshard::Rows { rows, .. }),
            _,
        ) => {
            for row in rows {
                let Some(key) = row.key.strip_prefix(&[DOCUMENT]) else { continue };
                let stored = row.value.as_deref().and_then(StoredDocument::decode);
                visit(key, stored.map_or(Content::Unknown, |it| Content::Known(it.json_text())));
            }
        }
        // Locking the key of a condition is charged as a rewrite (`disk_cost.rs`).
        (_, Some(txn)) => {
            for operation in txn.operations.iter().chain(&txn.otherwise) {
                match operation {
                    Operation::Put { key, value, .. } => visit(key.as_bytes(), known(value)),
                    _ => visit(operation.key().as_bytes(), Content::Unknown),
                }
            }
        }
        // So is a transaction of etcd mode, which names no keys.
        (change, None) => {
            for key in change.keys() {
                visit(key.as_bytes(), Content::Unknown);
            }
        }
    }
}
