//! The encoding of quota reads. Numbers are varints, and a list starts with its length.
//!
//! | Message | Fields |
//! |---|---|
//! | query | `0` for the catalog; `1` and the tenants; or `2`, prefix, start and limit |
//! | reading | statuses, catalog, rows, truncation flag |
//! | status | generation, counted flag, mark sequence |
//! | row | tenant, keys, bytes, index bytes, history bytes, mark flag, and the mark's keys and bytes |

use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::command::QuotaMark;
use kvstore_core::command::fields::{read_bool, read_many, read_text};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::put_count;
use crate::shard::tenant_reads::{PAGE_TENANTS_MAX, QuotaQuery, QuotaReading, QuotaStatus};
use crate::state_machine::quotas::rows::{TenantRow, Usage};

pub(super) fn put_query(buffer: &mut Vec<u8>, query: &QuotaQuery) {
    match query {
        QuotaQuery::Catalog => buffer.push(0),
        QuotaQuery::Tenants(tenants) => {
            buffer.push(1);
            put_count(buffer, tenants.len());
            for tenant in tenants {
                put_slice(buffer, tenant.as_bytes());
            }
        }
        QuotaQuery::Page { prefix, start, limit } => {
            buffer.push(2);
            put_slice(buffer, prefix.as_bytes());
            put_slice(buffer, start.as_bytes());
            put_count(buffer, *limit);
        }
    }
}

pub(super) fn read_query(cursor: &mut Cursor<'_>) -> Option<QuotaQuery> {
    Some(match cursor.u8()? {
        0 => QuotaQuery::Catalog,
        1 => QuotaQuery::Tenants(read_many(cursor, |it| read_text(it).map(str::to_owned))?),
        2 => QuotaQuery::Page {
            prefix: read_text(cursor)?.to_owned(),
            start: read_text(cursor)?.to_owned(),
            limit: usize::try_from(cursor.varint()?).ok().filter(|it| *it <= PAGE_TENANTS_MAX)?,
        },
        _ => return None,
    })
}

pub(super) fn put_reading(buffer: &mut Vec<u8>, reading: &QuotaReading) {
    put_count(buffer, reading.statuses.len());
    for status in &reading.statuses {
        put_varint(buffer, status.generation);
        buffer.push(status.is_counted.into());
        put_varint(buffer, status.mark_sequence);
    }
    reading.catalog.put(buffer);

    put_count(buffer, reading.rows.len());
    for TenantRow { tenant, usage, mark } in &reading.rows {
        put_slice(buffer, tenant.as_bytes());
        for number in [usage.keys, usage.bytes, usage.index_bytes, usage.history_bytes] {
            put_varint(buffer, number);
        }

        buffer.push(mark.is_some().into());
        if let Some(mark) = mark {
            put_varint(buffer, mark.keys);
            put_varint(buffer, mark.bytes);
        }
    }
    buffer.push(reading.is_truncated.into());
}

pub(super) fn read_reading(cursor: &mut Cursor<'_>) -> Option<QuotaReading> {
    Some(QuotaReading {
        statuses: read_many(cursor, read_status)?,
        catalog: QuotaCatalog::read(cursor)?,
        rows: read_many(cursor, read_row)?,
        is_truncated: read_bool(cursor)?,
    })
}

fn read_status(cursor: &mut Cursor<'_>) -> Option<QuotaStatus> {
    Some(QuotaStatus {
        generation: cursor.varint()?,
        is_counted: read_bool(cursor)?,
        mark_sequence: cursor.varint()?,
    })
}

fn read_row(cursor: &mut Cursor<'_>) -> Option<TenantRow> {
    let tenant = read_text(cursor)?.to_owned();
    let usage = Usage {
        keys: cursor.varint()?,
        bytes: cursor.varint()?,
        index_bytes: cursor.varint()?,
        history_bytes: cursor.varint()?,
    };

    let mut row = TenantRow { tenant, usage, mark: None };
    if read_bool(cursor)? {
        row.mark =
            Some(QuotaMark { keys: cursor.varint()?, bytes: cursor.varint()?, history_bytes: 0 });
    }
    Some(row)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_round_trip(tenant in ".{0,8}", numbers: [u64; 4], flags: [bool; 3]) {
            let page = QuotaQuery::Page { prefix: "p".into(), start: tenant.clone(), limit: 7 };
            for query in [QuotaQuery::Catalog, QuotaQuery::Tenants(vec![tenant.clone()]), page] {
                let mut buffer = Vec::new();
                put_query(&mut buffer, &query);
                prop_assert_eq!(read_query(&mut Cursor::new(&buffer)), Some(query));
            }

            let [keys, bytes, index_bytes, history_bytes] = numbers;
            let usage = Usage { keys, bytes, index_bytes, history_bytes };
            let mark = flags[0].then_some(QuotaMark { keys, bytes, history_bytes: 0 });
            let status = QuotaStatus { generation: keys, is_counted: flags[1], mark_sequence: bytes };
            let reading = QuotaReading {
                statuses: vec![status],
                catalog: QuotaCatalog::default(),
                rows: vec![TenantRow { tenant, usage, mark }],
                is_truncated: flags[2],
            };

            let mut buffer = Vec::new();
            put_reading(&mut buffer, &reading);
            prop_assert_eq!(read_reading(&mut Cursor::new(&buffer)), Some(reading));
            buffer.pop();
            prop_assert_eq!(read_reading(&mut Cursor::new(&buffer)), None);
        }
    }
}
