//! The encoding of a shard's history status: its catalog (`HistoryCatalog::put`), and then the bytes
//! of each policy (varints).

use kvstore_core::cluster::HistoryCatalog;
use kvstore_storage::util::coding::{Cursor, put_varint};

use super::put_count;
use crate::shard::key_history::maintenance::HistoryStatus;

pub(super) fn put_all(buffer: &mut Vec<u8>, statuses: &[HistoryStatus]) {
    put_count(buffer, statuses.len());
    for HistoryStatus { catalog, sizes } in statuses {
        debug_assert_eq!(catalog.policies.len(), sizes.len());
        catalog.put(buffer);
        for bytes in sizes {
            put_varint(buffer, *bytes);
        }
    }
}

pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<HistoryStatus> {
    let catalog = HistoryCatalog::read(cursor)?;
    let sizes = catalog.policies.iter().map(|_| cursor.varint()).collect::<Option<_>>()?;
    Some(HistoryStatus { catalog, sizes })
}
