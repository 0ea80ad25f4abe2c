//! Wire format of lease reads. Numbers are varints, and a list starts with its length.
//!
//! | item | bytes |
//! |---|---|
//! | query | `1` find, ids; `2` list, first id, user, limit; `3` keys, id; `4` unreleased, ids |
//! | report | leases (each: id, ttl, milliseconds left, owner as a slice), unreleased ids, keys (slices), more keys (1) |

use std::time::Duration;

use super::{put_count, read_bool, read_count, read_key, read_many, read_text};
use crate::command::{LeaseUser, TtlSeconds, put_lease_ids, read_lease_ids};
use crate::shard::leases::{LeaseQuery, LeaseReport, LiveLease};
use crate::types::LeaseId;
use crate::util::coding::{Cursor, put_slice, put_varint};

const FIND: u8 = 1;
const LIST: u8 = 2;
const KEYS: u8 = 3;
const UNRELEASED: u8 = 4;

pub(super) fn put_query(buffer: &mut Vec<u8>, query: &LeaseQuery) {
    match query {
        LeaseQuery::Find(ids) => {
            buffer.push(FIND);
            put_lease_ids(buffer, ids);
        }
        LeaseQuery::List { from, user, limit } => {
            buffer.push(LIST);
            put_varint(buffer, from.get());
            user.put(buffer);
            put_count(buffer, *limit);
        }
        LeaseQuery::Keys(id) => {
            buffer.push(KEYS);
            put_varint(buffer, id.get());
        }
        LeaseQuery::Unreleased(ids) => {
            buffer.push(UNRELEASED);
            put_lease_ids(buffer, ids);
        }
    }
}

pub(super) fn read_query(cursor: &mut Cursor<'_>) -> Option<LeaseQuery> {
    Some(match cursor.u8()? {
        FIND => LeaseQuery::Find(read_lease_ids(cursor)?),
        LIST => LeaseQuery::List {
            from: LeaseId::new(cursor.varint()?)?,
            user: LeaseUser::read(cursor)?,
            limit: read_count(cursor)?,
        },
        KEYS => LeaseQuery::Keys(LeaseId::new(cursor.varint()?)?),
        UNRELEASED => LeaseQuery::Unreleased(read_lease_ids(cursor)?),
        _ => return None,
    })
}

pub(super) fn put_report(buffer: &mut Vec<u8>, report: &LeaseReport) {
    put_count(buffer, report.leases.len());
    for LiveLease { id, ttl, left, owner } in &report.leases {
        put_varint(buffer, id.get());
        put_varint(buffer, ttl.get().into());
        put_varint(buffer, u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
        put_slice(buffer, owner.as_bytes());
    }
    put_lease_ids(buffer, &report.unreleased);
    put_count(buffer, report.keys.len());
    for key in &report.keys {
        put_slice(buffer, key.as_bytes());
    }
    buffer.push(report.more_keys.into());
}

pub(super) fn read_report(cursor: &mut Cursor<'_>) -> Option<LeaseReport> {
    Some(LeaseReport {
        leases: read_many(cursor, |cursor| {
            Some(LiveLease {
                id: LeaseId::new(cursor.varint()?)?,
                ttl: TtlSeconds::new(u32::try_from(cursor.varint()?).ok()?)?,
                left: Duration::from_millis(cursor.varint()?),
                owner: read_text(cursor)?.to_owned(),
            })
        })?,
        unreleased: read_lease_ids(cursor)?,
        keys: read_many(cursor, read_key)?,
        more_keys: read_bool(cursor)?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::Key;

    proptest! {
        #[test]
        fn queries_and_reports_round_trip(
            id: LeaseId, ids: Vec<LeaseId>, ttl: TtlSeconds, limit: usize, name in "\\PC{1,9}",
        ) {
            for query in [
                LeaseQuery::Find(ids.clone()),
                LeaseQuery::List { from: id, user: LeaseUser::Named(name.clone()), limit },
                LeaseQuery::Keys(id),
                LeaseQuery::Unreleased(ids.clone()),
            ] {
                let mut bytes = Vec::new();
                put_query(&mut bytes, &query);
                prop_assert_eq!(read_query(&mut Cursor::new(&bytes)), Some(query));
            }
            let keys = vec![Key::new(name.clone()).expect("a key")];
            let left = Duration::from_millis(limit as u64);
            let leases = vec![LiveLease { id, ttl, left, owner: name }];
            let report = LeaseReport { leases, unreleased: ids, keys, more_keys: true };
            let mut bytes = Vec::new();
            put_report(&mut bytes, &report);
            prop_assert_eq!(read_report(&mut Cursor::new(&bytes)), Some(report));
            prop_assert_eq!(read_report(&mut Cursor::new(&bytes[..limit % bytes.len()])), None);
        }
    }
}
