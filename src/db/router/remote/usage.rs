//! The encoding of usage queries and reports. Numbers are varints, and a list starts with its length.
//!
//! | Item | Fields |
//! |---|---|
//! | query | prefix (slice), delimiter (1 byte), list of candidates (slices) |
//! | report | direct size, other size, list of folders |
//! | folder | prefix (slice), size, peak bytes |
//! | size | keys, bytes, whether they are estimates (1 byte) |

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{put_count, read_many};
use crate::shard::usage::{Folder, Size, UsageQuery, UsageReport};

pub(super) fn put_query(buffer: &mut Vec<u8>, query: &UsageQuery) {
    put_slice(buffer, query.prefix.as_bytes());
    buffer.push(query.delimiter);
    put_count(buffer, query.candidates.len());
    for candidate in &query.candidates {
        put_slice(buffer, candidate);
    }
}

pub(super) fn read_query(cursor: &mut Cursor<'_>) -> Option<UsageQuery> {
    Some(UsageQuery {
        prefix: str::from_utf8(cursor.slice()?).ok()?.to_owned(),
        delimiter: cursor.u8().filter(u8::is_ascii_punctuation)?,
        candidates: read_many(cursor, |cursor| Some(cursor.slice()?.to_vec()))?,
    })
}

pub(super) fn put_report(buffer: &mut Vec<u8>, report: &UsageReport) {
    put_size(buffer, report.direct);
    put_size(buffer, report.other);
    put_count(buffer, report.folders.len());
    for folder in &report.folders {
        put_slice(buffer, &folder.prefix);
        put_size(buffer, folder.size);
        put_varint(buffer, folder.peak_bytes);
    }
}

pub(super) fn read_report(cursor: &mut Cursor<'_>) -> Option<UsageReport> {
    let direct = read_size(cursor)?;
    let other = read_size(cursor)?;
    let folders = read_many(cursor, |cursor| {
        let prefix = cursor.slice()?.to_vec();
        Some(Folder { prefix, size: read_size(cursor)?, peak_bytes: cursor.varint()? })
    })?;
    Some(UsageReport { folders, direct, other })
}

fn put_size(buffer: &mut Vec<u8>, size: Size) {
    put_varint(buffer, size.keys);
    put_varint(buffer, size.bytes);
    buffer.push(size.is_estimate.into());
}

fn read_size(cursor: &mut Cursor<'_>) -> Option<Size> {
    let keys = cursor.varint()?;
    let bytes = cursor.varint()?;
    Some(Size { keys, bytes, is_estimate: cursor.u8().filter(|flag| *flag <= 1)? == 1 })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_round_trip_and_truncations_are_rejected(
            prefix in "\\PC{0,8}",
            (keys, bytes, peak_bytes, is_estimate) in any::<(u64, u64, u64, bool)>(),
        ) {
            let size = Size { keys, bytes, is_estimate };
            let folder = Folder { prefix: prefix.clone().into(), size, peak_bytes };
            let query = UsageQuery { prefix, delimiter: b':', candidates: vec![folder.prefix.clone()] };
            let report = UsageReport { folders: vec![folder], direct: size, other: Size::default() };

            let mut buffer = Vec::new();
            put_query(&mut buffer, &query);
            put_report(&mut buffer, &report);
            let read = |length: usize| {
                let mut cursor = Cursor::new(&buffer[..length]);
                Some((read_query(&mut cursor)?, read_report(&mut cursor)?))
            };

            prop_assert_eq!(read(buffer.len()), Some((query, report)));
            prop_assert!((0..buffer.len()).all(|length| read(length).is_none()));
        }
    }
}
