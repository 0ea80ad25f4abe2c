//! Wire format of lease reads. Numbers are varints, and a list starts with its length.
//!
//! | item | bytes |
//! |---|---|
//! | query | `1` find, ids; `2` list, first id, user, limit; `3` keys, id; `4` unreleased, ids; `5` census; `6` key page, id, first key (slice, empty: none) |
//! | report | leases (each: id, ttl, milliseconds left, owner as a slice), unreleased ids, keys (slices), flags (1): `1` more keys, `2` a census follows, `4` the next key follows (slice, before any census) |
//! | census | total, owners (each: principal as a slice, count) |

use std::time::Duration;

use kvstore_core::command::{LeaseUser, TtlSeconds, put_lease_ids, read_lease_ids};
use kvstore_core::types::{Key, LeaseId};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{put_count, read_count, read_key, read_many, read_text};
use crate::shard::lease_census::LeaseCensus;
use crate::shard::leases::{LeaseQuery, LeaseReport, LiveLease};

const FIND: u8 = 1;
const LIST: u8 = 2;
const KEYS: u8 = 3;
const UNRELEASED: u8 = 4;
const CENSUS: u8 = 5;
const KEY_PAGE: u8 = 6;

const MORE_KEYS: u8 = 1;
const HAS_CENSUS: u8 = 2;
const HAS_NEXT_KEY: u8 = 4;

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
        LeaseQuery::KeyPage { id, from } => {
            buffer.push(KEY_PAGE);
            put_varint(buffer, id.get());
            put_slice(buffer, from.as_ref().map_or(&[], Key::as_bytes));
        }
        LeaseQuery::Census => buffer.push(CENSUS),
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
        KEY_PAGE => LeaseQuery::KeyPage {
            id: LeaseId::new(cursor.varint()?)?,
            from: match read_text(cursor)? {
                "" => None,
                key => Some(Key::new(key.to_owned()).ok()?),
            },
        },
        UNRELEASED => LeaseQuery::Unreleased(read_lease_ids(cursor)?),
        CENSUS => LeaseQuery::Census,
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

    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    buffer.push(
        flag(report.more_keys, MORE_KEYS)
            | flag(report.census.is_some(), HAS_CENSUS)
            | flag(report.next_key.is_some(), HAS_NEXT_KEY),
    );
    if let Some(key) = &report.next_key {
        put_slice(buffer, key.as_bytes());
    }

    let Some(census) = &report.census else { return };
    put_varint(buffer, census.total);
    put_count(buffer, census.owners.len());
    for (owner, count) in &census.owners {
        put_slice(buffer, owner.as_bytes());
        put_varint(buffer, *count);
    }
}

pub(super) fn read_report(cursor: &mut Cursor<'_>) -> Option<LeaseReport> {
    let leases = read_many(cursor, |cursor| {
        Some(LiveLease {
            id: LeaseId::new(cursor.varint()?)?,
            ttl: TtlSeconds::new(u32::try_from(cursor.varint()?).ok()?)?,
            left: Duration::from_millis(cursor.varint()?),
            owner: read_text(cursor)?.to_owned(),
        })
    })?;
    let unreleased = read_lease_ids(cursor)?;
    let keys = read_many(cursor, read_key)?;

    let flags =
        cursor.u8().filter(|flags| flags & !(MORE_KEYS | HAS_CENSUS | HAS_NEXT_KEY) == 0)?;
    let next_key = if flags & HAS_NEXT_KEY == 0 { None } else { Some(read_key(cursor)?) };
    let census = if flags & HAS_CENSUS == 0 { None } else { Some(read_census(cursor)?) };
    Some(LeaseReport {
        leases,
        unreleased,
        keys,
        more_keys: flags & MORE_KEYS != 0,
        next_key,
        census,
    })
}

fn read_census(cursor: &mut Cursor<'_>) -> Option<LeaseCensus> {
    let total = cursor.varint()?;
    let owners =
        read_many(cursor, |cursor| Some((read_text(cursor)?.to_owned(), cursor.varint()?)))?;
    Some(LeaseCensus { total, owners: owners.into_iter().collect() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn queries_and_reports_round_trip(
            id: LeaseId, ids: Vec<LeaseId>, ttl: TtlSeconds, limit: usize, name in "\\PC{1,9}",
            total: Option<u64>, more_keys: bool, has_next_key: bool,
        ) {
            let next_key = has_next_key.then(|| Key::new(name.clone()).expect("a key"));
            for query in [
                LeaseQuery::Find(ids.clone()),
                LeaseQuery::List { from: id, user: LeaseUser::Named(name.clone()), limit },
                LeaseQuery::Keys(id),
                LeaseQuery::KeyPage { id, from: next_key.clone() },
                LeaseQuery::Census,
                LeaseQuery::Unreleased(ids.clone()),
            ] {
                let mut bytes = Vec::new();
                put_query(&mut bytes, &query);
                prop_assert_eq!(read_query(&mut Cursor::new(&bytes)), Some(query));
            }
            let keys = vec![Key::new(name.clone()).expect("a key")];
            let left = Duration::from_millis(limit as u64);
            let owners = [(name.clone(), id.get())].into();
            let census = total.map(|total| LeaseCensus { total, owners });
            let leases = vec![LiveLease { id, ttl, left, owner: name }];
            let report = LeaseReport { leases, unreleased: ids, keys, more_keys, next_key, census };
            let mut bytes = Vec::new();
            put_report(&mut bytes, &report);
            prop_assert_eq!(read_report(&mut Cursor::new(&bytes)), Some(report));
            prop_assert_eq!(read_report(&mut Cursor::new(&bytes[..limit % bytes.len()])), None);
        }
    }
}
