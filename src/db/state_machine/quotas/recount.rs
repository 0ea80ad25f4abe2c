//! Corrects the ledger after a change that affects too many keys for one entry.
//!
//! The leader scans the timelines, the ledger and the covered documents, in the order of their row
//! keys, and proposes the keys that are miscounted. Each replica measures those keys again. The scan
//! needs no snapshot, because a concurrent write sets the sizes that it changes.

use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::command::RecountStep;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, beyond_prefix};
use kvstore_storage::engine::{Direction, KeyRange, Reader, Step};

use super::cost;
use super::rows::{LEDGER, LedgerRow};
use crate::state_machine::key_history::rows::{HistoryRowKey, TIMELINE};
use crate::state_machine::memory::MemoryPlan;
use crate::state_machine::record::{DOCUMENT, RowKey, document_key};
use crate::state_machine::{CommandBatch, ShardHeader};

/// The leader's scan stops after reading this many bytes.
const SCANNED_BYTES_MAX: usize = 1 << 20;

/// If the keys have grown beyond this size since the scan, a replica stops and keeps its cursor.
/// Changing it needs a new cluster version.
const MEASURED_BYTES_MAX: usize = 4 * SCANNED_BYTES_MAX;

/// The number of dead rows that count as one row of a step.
const SKIPS_MAX: u64 = 64;

/// True if a recount is due and can proceed. It waits for a complete expiry index, because a
/// counted key could otherwise expire unnoticed.
pub(crate) fn is_due(head: &ShardHeader) -> bool {
    head.is_recounting() && head.history.is_some_and(|log| log.is_whole)
}

/// Examines up to `rows_max` rows, and returns the step to propose if one [is due](is_due). `engine`
/// must be at least as recent as `head`.
pub(crate) fn next_step(
    engine: &dyn Reader,
    head: &ShardHeader,
    rows_max: usize,
) -> Result<Option<RecountStep>> {
    let Some(quotas) = head.quotas.as_ref().filter(|_| is_due(head)) else { return Ok(None) };
    let cursor = quotas.cursor.clone().unwrap_or_default();
    let mut step = RecountStep { pass: quotas.pass, cursor, keys: Vec::new(), next: None };

    let state = CommandBatch::new(engine, head.clone(), MemoryPlan::UNLIMITED);
    let mut start = step.cursor.clone();
    let mut rows = 0;
    let mut bytes = 0;
    while let Some((prefix, end)) = next_range(&quotas.catalog, &start) {
        let range = KeyRange::new(start.as_slice().max(prefix.as_slice()), Some(&end));
        let mut scan = engine.scan(range, Direction::Forward)?;
        loop {
            let (row_key, key, value_bytes) = match scan.step(SKIPS_MAX)? {
                Step::End => break,
                Step::Paused(row_key) => (row_key, None, 0),
                Step::Entry(row) => (row.key, key_of(row.key), row.value.len()),
            };
            rows += 1;
            bytes += row_key.len() + value_bytes;

            if let Some(key) = key {
                let (actual, read_bytes) = state.measure_key(&key)?;
                bytes += read_bytes;
                if actual != state.ledger_row(key.as_bytes())? {
                    step.keys.push(key);
                }
            }

            if rows >= rows_max || bytes >= SCANNED_BYTES_MAX {
                step.next = Some([row_key, &[0]].concat());
                return Ok(Some(step));
            }
        }
        start = end;
    }
    Ok(Some(step))
}

/// Returns the first range of rows to scan that ends after `start`.
fn next_range(catalog: &QuotaCatalog, start: &[u8]) -> Option<(RowKey, Vec<u8>)> {
    let prefixes = catalog.quotas.iter().map(|quota| quota.scope.literal_prefix().as_bytes());
    let tables = [RowKey::from(&TIMELINE), RowKey::from(&LEDGER)];

    let starts = prefixes.map(document_key).chain(tables);
    let ranges = starts.filter_map(|prefix| beyond_prefix(&prefix).map(|end| (prefix, end)));
    ranges.filter(|(_, end)| end.as_slice() > start).min()
}

/// Returns the key to which a document, a ledger row or a timeline belongs.
fn key_of(row_key: &[u8]) -> Option<Key> {
    let key = row_key.strip_prefix(&[DOCUMENT]).or_else(|| row_key.strip_prefix(&LEDGER));
    let key = key.or_else(|| Some(HistoryRowKey::decode(row_key)?.key))?;
    Key::new(String::from_utf8(key.to_vec()).ok()?).ok()
}

impl CommandBatch<'_> {
    /// Starts a recount from the first row, if the shard has a quota.
    pub(in crate::state_machine) fn restart_recount(&mut self) {
        if self.head.quotas.as_ref().is_some_and(|quotas| !quotas.catalog.quotas.is_empty()) {
            let quotas = self.quotas_mut();
            quotas.pass += 1;
            quotas.cursor = Some(Vec::new());
        }
    }

    pub(super) fn recount(&mut self, step: &RecountStep) -> Result<()> {
        let position = self.head.quotas.as_ref().map(|it| (it.pass, it.cursor.as_ref()));
        if position != Some((step.pass, Some(&step.cursor))) {
            return Ok(());
        }

        let mut bytes = 0;
        for key in &step.keys {
            if bytes >= MEASURED_BYTES_MAX {
                return Ok(());
            }

            let (actual, read_bytes) = self.measure_key(key)?;
            self.update_ledger(key.as_bytes(), &|row| row.clone_from(&actual))?;
            bytes += read_bytes;
        }

        self.quotas_mut().cursor.clone_from(&step.next);
        Ok(())
    }

    /// Returns the ledger row that `key` must have, and roughly the number of bytes read.
    pub(super) fn measure_key(&self, key: &Key) -> Result<(LedgerRow, usize)> {
        let name = key.as_bytes();
        if !self.has_quota(name) {
            return Ok((LedgerRow::default(), 0));
        }

        let document_bytes = self.info(key)?.map_or(0, |info| name.len() + info.bytes);
        let index_bytes = self.stored_index_bytes(name)?;
        let timeline = self.history_policy_of(name).map(|id| self.timeline(id, name));
        let timeline = timeline.transpose()?.unwrap_or_default();

        let row = LedgerRow {
            document_bytes: document_bytes as u64,
            index_bytes: index_bytes as u64,
            history_bytes: cost::history_bytes(name, &timeline),
            ..LedgerRow::default()
        };
        Ok((self.with_current_tenants(name, row), document_bytes + index_bytes))
    }
}
