//! Wire format of the reads of the key history. Numbers are varints, and a list starts with its length.
//!
//! | item | bytes |
//! |---|---|
//! | query | scope, task, end of the previous page, maximum items, maximum bytes |
//! | scope | `0` and a list of: policy, key (slice), version, shard; or `1` and a list of: policy, prefix (slice) |
//! | task | `0` list: since, deleted only (1), omit values (1); `1` get; `2` plan: time; `3` read at: time, omit values (1); `4` count: versions, since |
//! | position | key (slice), version |
//! | end | `0` for none, or `1` and a position |
//! | page | a list of: position, detail; then the page's end |
//! | detail | `0` retained: row (slice), is a removal (1), previous version or 0, is truncated (1); `1` missing: a list of versions; `2` step: current version, bytes; `3` unreachable; `4` leased; `5` and `6` as `0` and `2`, with a TTL at the end; `7` surplus: count, time of the removal or 0 |

use bytes::Bytes;
use kvstore_core::command::fields::{read_bool, read_count, read_key, read_many, read_text};
use kvstore_core::types::Version;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::{put_count, read_shard};
use crate::shard::key_history::query::{
    RetainedVersion, VersionDetail, VersionFilter, VersionItem, VersionPage, VersionPosition,
    VersionQuery, VersionScope, VersionTask, VersionedKey,
};
use crate::state_machine::key_history::rows::VersionRow;

const KEYS: u8 = 0;
const PREFIXES: u8 = 1;

const LIST: u8 = 0;
const GET: u8 = 1;
const PLAN: u8 = 2;
const READ_AT: u8 = 3;
const COUNT: u8 = 4;

const RETAINED: u8 = 0;
const MISSING: u8 = 1;
const STEP: u8 = 2;
const UNREACHABLE: u8 = 3;
const LEASED: u8 = 4;
const RETAINED_WITH_TTL: u8 = 5;
const STEP_WITH_TTL: u8 = 6;
const SURPLUS: u8 = 7;

pub(super) fn put_query(buffer: &mut Vec<u8>, query: &VersionQuery) {
    match &query.scope {
        VersionScope::Keys(keys) => {
            buffer.push(KEYS);
            put_count(buffer, keys.len());
            for VersionedKey { policy, key, version, shard } in keys {
                put_varint(buffer, *policy);
                put_slice(buffer, key.as_bytes());
                put_varint(buffer, version.0);
                put_varint(buffer, shard.0.into());
            }
        }
        VersionScope::Prefixes(prefixes) => {
            buffer.push(PREFIXES);
            put_count(buffer, prefixes.len());
            for (policy, prefix) in prefixes {
                put_varint(buffer, *policy);
                put_slice(buffer, prefix.as_bytes());
            }
        }
    }

    match query.task {
        VersionTask::List(VersionFilter { since, deleted_only, omit_values }) => {
            buffer.push(LIST);
            put_varint(buffer, since.as_millis());
            buffer.extend([deleted_only, omit_values].map(u8::from));
        }
        VersionTask::Get => buffer.push(GET),
        VersionTask::Plan(time) => {
            buffer.push(PLAN);
            put_varint(buffer, time.as_millis());
        }
        VersionTask::ReadAt { cut, omit_values } => {
            buffer.push(READ_AT);
            put_varint(buffer, cut.as_millis());
            buffer.push(omit_values.into());
        }
        VersionTask::Count { versions, since } => {
            buffer.push(COUNT);
            put_varint(buffer, versions.into());
            put_varint(buffer, since.as_millis());
        }
    }

    put_end(buffer, query.after.as_ref());
    put_count(buffer, query.items_max);
    put_count(buffer, query.bytes_max);
}

pub(super) fn read_query(cursor: &mut Cursor<'_>) -> Option<VersionQuery> {
    let scope = match cursor.u8()? {
        KEYS => VersionScope::Keys(read_many(cursor, |cursor| {
            Some(VersionedKey {
                policy: cursor.varint()?,
                key: read_key(cursor)?,
                version: Version(cursor.varint()?),
                shard: read_shard(cursor)?,
            })
        })?),
        PREFIXES => VersionScope::Prefixes(read_many(cursor, |cursor| {
            Some((cursor.varint()?, read_text(cursor)?.to_owned()))
        })?),
        _ => return None,
    };

    let task = match cursor.u8()? {
        LIST => VersionTask::List(VersionFilter {
            since: Timestamp::from_millis(cursor.varint()?),
            deleted_only: read_bool(cursor)?,
            omit_values: read_bool(cursor)?,
        }),
        GET => VersionTask::Get,
        PLAN => VersionTask::Plan(Timestamp::from_millis(cursor.varint()?)),
        READ_AT => VersionTask::ReadAt {
            cut: Timestamp::from_millis(cursor.varint()?),
            omit_values: read_bool(cursor)?,
        },
        COUNT => VersionTask::Count {
            versions: read_u32(cursor)?,
            since: Timestamp::from_millis(cursor.varint()?),
        },
        _ => return None,
    };

    let after = if read_bool(cursor)? { Some(VersionPosition::read(cursor)?) } else { None };
    let items_max = read_count(cursor)?;
    Some(VersionQuery { scope, task, after, items_max, bytes_max: read_count(cursor)? })
}

pub(super) fn put_page(buffer: &mut Vec<u8>, page: &VersionPage) {
    put_count(buffer, page.items.len());
    for VersionItem { position, detail } in &page.items {
        position.put(buffer);
        put_detail(buffer, detail);
    }
    put_end(buffer, page.resume_after.as_ref());
}

pub(super) fn read_page(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<VersionPage> {
    let items = read_many(cursor, |cursor| {
        Some(VersionItem {
            position: VersionPosition::read(cursor)?,
            detail: read_detail(bytes, cursor)?,
        })
    })?;
    let resume_after = if read_bool(cursor)? { Some(VersionPosition::read(cursor)?) } else { None };
    Some(VersionPage { items, resume_after })
}

fn put_detail(buffer: &mut Vec<u8>, detail: &VersionDetail) {
    match detail {
        VersionDetail::Retained(version) => {
            buffer.push(version.touched_ttl.map_or(RETAINED, |_| RETAINED_WITH_TTL));
            put_slice(buffer, &version.row.encode());
            buffer.push(version.is_removal.into());
            put_varint(buffer, version.previous.unwrap_or(Version::ABSENT).0);
            buffer.push(version.is_truncated.into());
            put_ttl(buffer, version.touched_ttl);
        }
        VersionDetail::Missing(retained) => {
            buffer.push(MISSING);
            put_count(buffer, retained.len());
            for version in retained {
                put_varint(buffer, version.0);
            }
        }
        VersionDetail::Step { current, value_bytes, ttl } => {
            buffer.push(ttl.map_or(STEP, |_| STEP_WITH_TTL));
            put_varint(buffer, current.0);
            put_count(buffer, *value_bytes);
            put_ttl(buffer, *ttl);
        }
        VersionDetail::Surplus { count, removed_at } => {
            buffer.push(SURPLUS);
            put_varint(buffer, (*count).into());
            put_varint(buffer, removed_at.map_or(0, Timestamp::as_millis));
        }
        VersionDetail::Unreachable => buffer.push(UNREACHABLE),
        VersionDetail::Leased => buffer.push(LEASED),
    }
}

fn read_detail(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<VersionDetail> {
    Some(match cursor.u8()? {
        tag @ (RETAINED | RETAINED_WITH_TTL) => VersionDetail::Retained(RetainedVersion {
            row: VersionRow::decode(&bytes.slice_ref(cursor.slice()?))?,
            is_removal: read_bool(cursor)?,
            previous: Some(Version(cursor.varint()?)).filter(|it| *it != Version::ABSENT),
            is_truncated: read_bool(cursor)?,
            touched_ttl: if tag == RETAINED { None } else { Some(read_u32(cursor)?) },
        }),
        MISSING => VersionDetail::Missing(read_many(cursor, |it| it.varint().map(Version))?),
        tag @ (STEP | STEP_WITH_TTL) => VersionDetail::Step {
            current: Version(cursor.varint()?),
            value_bytes: read_count(cursor)?,
            ttl: if tag == STEP { None } else { Some(read_u32(cursor)?) },
        },
        SURPLUS => VersionDetail::Surplus {
            count: read_u32(cursor)?,
            removed_at: Some(cursor.varint()?).filter(|it| *it > 0).map(Timestamp::from_millis),
        },
        UNREACHABLE => VersionDetail::Unreachable,
        LEASED => VersionDetail::Leased,
        _ => return None,
    })
}

fn put_ttl(buffer: &mut Vec<u8>, ttl: Option<u32>) {
    if let Some(seconds) = ttl {
        put_varint(buffer, seconds.into());
    }
}

fn read_u32(cursor: &mut Cursor<'_>) -> Option<u32> {
    cursor.varint()?.try_into().ok()
}

fn put_end(buffer: &mut Vec<u8>, end: Option<&VersionPosition>) {
    buffer.push(end.is_some().into());
    if let Some(end) = end {
        end.put(buffer);
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::{Attribution, AttributionFields};
    use kvstore_core::types::{Key, Value};
    use proptest::prelude::*;

    use super::*;
    use crate::state_machine::key_history::rows::VersionOperation;

    fn positions() -> impl Strategy<Value = VersionPosition> {
        (".{1,8}", 1_u64..).prop_map(|(key, version)| VersionPosition {
            key: Key::new(key).expect("a key"),
            version: Version(version),
        })
    }

    proptest! {
        #[test]
        fn queries_round_trip(position in positions(), task in 0..5_usize, flags: [bool; 4]) {
            let VersionPosition { key, version } = position.clone();
            let since = Timestamp::from_millis(version.0 / 2);
            let filter = VersionFilter { since, deleted_only: flags[0], omit_values: flags[1] };
            let task = [VersionTask::List(filter), VersionTask::Get, VersionTask::Plan(since), VersionTask::ReadAt { cut: since, omit_values: flags[1] }, VersionTask::Count { versions: 3, since }][task];
            let scope = if flags[2] {
                VersionScope::Keys(vec![VersionedKey::new(3, key, version)])
            } else {
                VersionScope::Prefixes(vec![(3, key.into_string())])
            };
            let after = flags[3].then_some(position);
            let query = VersionQuery { scope, task, after, items_max: 5, bytes_max: 700 };

            let mut bytes = Vec::new();
            put_query(&mut bytes, &query);
            prop_assert_eq!(read_query(&mut Cursor::new(&bytes)), Some(query));
            for end in 0..bytes.len() {
                prop_assert_eq!(read_query(&mut Cursor::new(&bytes[..end])), None);
            }
        }

        #[test]
        fn pages_round_trip(position in positions(), value: Option<Vec<u8>>, ttl: Option<u32>, flags: [bool; 4]) {
            let version = position.version;
            let row = VersionRow {
                operation: VersionOperation::Put,
                attribution: Attribution::new(AttributionFields::at(Timestamp::from_millis(9))),
                ttl: None,
                lease: None,
                value: value.map(|value| Value::Raw(value.into())),
            };
            let [is_removal, is_truncated, has_previous, has_more] = flags;
            let previous = has_previous.then_some(version);
            let details = [
                VersionDetail::Retained(RetainedVersion { row, is_removal, previous, is_truncated, touched_ttl: ttl }),
                VersionDetail::Missing(vec![Version(1), version]),
                VersionDetail::Step { current: version, value_bytes: 300, ttl },
                VersionDetail::Surplus { count: 2, removed_at: has_more.then_some(Timestamp::from_millis(9)) },
                VersionDetail::Unreachable,
                VersionDetail::Leased,
            ];
            let items = details.map(|detail| VersionItem { position: position.clone(), detail });
            let page = VersionPage { items: items.into(), resume_after: has_more.then_some(position) };

            let mut bytes = Vec::new();
            put_page(&mut bytes, &page);
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(read_page(&bytes, &mut Cursor::new(&bytes)), Some(page));
            for end in 0..bytes.len() {
                prop_assert_eq!(read_page(&bytes, &mut Cursor::new(&bytes[..end])), None);
            }
        }
    }
}
