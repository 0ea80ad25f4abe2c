//! Recomputes the usage from a shard's other rows. `state_machine/tests/quotas.rs` tests commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_core::cluster::{KeyPattern, KeyScope, Quota, QuotaCatalog};
use kvstore_storage::engine::{Direction, EntryRef, KeyRange, Reader};
use kvstore_storage::util::coding::Cursor;

use super::cost::VERSION_BYTES;
use super::rows::{LEDGER, LedgerRow, Usage, read_tenants};
use crate::state_machine::key_history::rows::{HistoryRowKey, VersionRow, read_timeline};
use crate::state_machine::record::{DOCUMENT, StoredDocument};
use crate::state_machine::{ShardHeader, indexes};

/// Returns a catalog from scopes with their limits on bytes and keys. A scope with `*` is a pattern.
pub fn catalog(generation: u64, limits: &[(&str, u64, u64)]) -> QuotaCatalog {
    let quotas = (1..).zip(limits).map(|(id, &(text, bytes, keys))| {
        let scope = KeyPattern::new(text, "")
            .map_or_else(|_| KeyScope::Prefix(text.to_owned()), KeyScope::Pattern);
        Quota { id, scope, max_bytes: Some(bytes), max_keys: Some(keys) }
    });
    QuotaCatalog { generation, quotas: quotas.collect() }
}

/// Compares the counters with the ledger and, unless a recount is due, with the data.
pub fn audit(engine: &dyn Reader) -> Result<(), String> {
    let head = ShardHeader::read(engine).expect("reads");
    let Some(quotas) = &head.quotas else { return Ok(()) };

    let mut of_ledger = BTreeMap::<Vec<u8>, Usage>::new();
    let mut of_data = of_ledger.clone();
    let mut scan = engine.scan(KeyRange::ALL, Direction::Forward).expect("scans");
    while let Some(row) = scan.next().expect("reads") {
        if let Some(key) = row.key.strip_prefix(&LEDGER) {
            let ledger = LedgerRow::read(key, &mut Cursor::new(row.value)).expect("valid");
            for &length in &ledger.tenants {
                of_ledger
                    .entry(key[..usize::from(length)].to_vec())
                    .or_default()
                    .add(ledger.usage());
            }
        } else if let Some((key, usage)) = usage_of(engine, &head, row) {
            for (tenant, _) in quotas.catalog.tenants(key) {
                of_data.entry(tenant.to_vec()).or_default().add(usage);
            }
        }
    }

    let tenants = read_tenants(engine, &[], &[], usize::MAX).expect("reads").into_iter();
    let tenants = tenants.filter(|row| row.mark.is_none() || row.usage.bytes > 0);
    let counters: BTreeMap<_, _> = tenants.map(|it| (it.tenant.into_bytes(), it.usage)).collect();
    if counters != of_ledger || (quotas.is_counted() && counters != of_data) {
        return Err(format!("counters {counters:?}, ledger {of_ledger:?}, data {of_data:?}"));
    }
    Ok(())
}

/// Returns the key and the usage of a document or a version.
fn usage_of<'a>(
    engine: &dyn Reader,
    head: &ShardHeader,
    row: EntryRef<'a>,
) -> Option<(&'a [u8], Usage)> {
    if let Some(key) = row.key.strip_prefix(&[DOCUMENT]) {
        let value = StoredDocument::decode(row.value).expect("valid").value();
        let mut index_bytes = 0;
        for index in head.indexes.iter().flat_map(|catalog| catalog.covering(key)) {
            // A document may lack its rows during a backfill.
            index_bytes += if index.is_backfilled() {
                indexes::cost::quota_bytes_of_value(index, key, &value) as u64
            } else {
                let terms = engine.get(&index.reverse_key(key)).expect("reads");
                terms.map_or(0, |terms| indexes::cost::quota_bytes(index, key, &terms.value) as u64)
            };
        }

        let bytes = (key.len() + value.bytes().len()) as u64 + index_bytes;
        return Some((key, Usage { keys: 1, bytes, index_bytes, history_bytes: 0 }));
    }

    let HistoryRowKey { id, key, version } = HistoryRowKey::decode(row.key)?;
    head.key_history.as_ref()?.get(id)?;
    let entries = read_timeline(engine, id, key).expect("reads").entries;
    let recorded = entries.iter().find(|entry| Some(entry.version) == version)?.bytes as usize;

    // A purge removes the comment, which is `why` in these tests.
    let stored = VersionRow::decode(&Bytes::copy_from_slice(row.value)).expect("valid");
    let size = stored.attribution.as_bytes().len() + stored.value.map_or(0, |it| it.bytes().len());
    assert!([size, size + "why".len()].contains(&recorded));

    let bytes = (VERSION_BYTES + key.len() + recorded) as u64;
    Some((key, Usage { bytes, history_bytes: bytes, ..Usage::default() }))
}
