//! Wire format of the size and use of indexes. All numbers are varints.
//!
//! | item | bytes |
//! |---|---|
//! | request | number of indexes, each an id |
//! | report | number of indexes, each: reads, time of the last read; number of shards, each: shard id, number of indexes, each a size |

use kvstore_core::command::fields::read_many;
use kvstore_storage::util::coding::{Cursor, put_varint};

use super::{put_count, read_shard};
use crate::router::index_statistics::{IndexReport, IndexUse};

pub(super) fn put_numbers(buffer: &mut Vec<u8>, numbers: &[u64]) {
    put_count(buffer, numbers.len());
    for number in numbers {
        put_varint(buffer, *number);
    }
}

pub(super) fn read_numbers(cursor: &mut Cursor<'_>) -> Option<Vec<u64>> {
    (0..cursor.varint()?).map(|_| cursor.varint()).collect()
}

pub(super) fn put_report(buffer: &mut Vec<u8>, report: &IndexReport) {
    put_count(buffer, report.uses.len());
    for IndexUse { reads, last_read_ms } in &report.uses {
        put_varint(buffer, *reads);
        put_varint(buffer, *last_read_ms);
    }

    put_count(buffer, report.sizes.len());
    for (shard, sizes) in &report.sizes {
        put_varint(buffer, shard.0.into());
        put_numbers(buffer, sizes);
    }
}

pub(super) fn read_report(cursor: &mut Cursor<'_>) -> Option<IndexReport> {
    let uses = read_many(cursor, |cursor| {
        Some(IndexUse { reads: cursor.varint()?, last_read_ms: cursor.varint()? })
    })?;
    let sizes = read_many(cursor, |cursor| Some((read_shard(cursor)?, read_numbers(cursor)?)))?;
    Some(IndexReport { uses, sizes })
}
