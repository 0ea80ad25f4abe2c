//! The binary encoding of etcd mode's commands, reads and outcomes.
//!
//! | item | fields |
//! |---|---|
//! | command | `1` transaction, user; `2` compact, revision; `3` grant, id, ttl, owner, maximum leases; `4` revoke, id, user |
//! | read | `1` status; `2` transaction; `3` page, query, is a continuation (1) |
//! | transaction | comparisons, success operations, failure operations |
//! | comparison | span, expected order (1: `0` less, `1` equal, `2` greater), negated (1), then `1` writes, `2` create revision, `3` mod revision or `4` lease and a number, or `5` and a value (slice) |
//! | operation | `1` query; `2` put: key, has a value (1), the value, `0` detach or `1` keep or `2` and a lease, returns previous (1); `3` delete: span, returns previous (1); `4` transaction |
//! | span | `1` key; `2` start; `3` start, end (slices) |
//! | query | span, revision (optional), limit, sort target, descending, keys only, count only (1 each), bounds of the mod and create revisions |
//! | outcome | revision, then `0` and an error (1); `1` transaction result; `2` range result, resume key (slice, empty: none); `3` compacted revision (optional); `4` granted; `5` revoked, has more keys (1) |
//! | transaction result | succeeded (1), results, each a revision and: `1` range result; `2` records (at most one); `3` deleted, records; `4` transaction result |
//! | range result | records, count, more (1) |
//! | record | key, value, create revision, mod revision, writes, lease (0: none) |
//!
//! Numbers are varints, and signed numbers are cast. A list starts with its length, and an optional
//! number with a byte that says whether it is present. `lease.rs` and `fields.rs` encode users and
//! values.

use std::cmp::Ordering;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::super::fields::{self, put_value, read_bool, read_key, read_many, read_text};
use super::{
    Comparison, EtcdCommand, EtcdError, EtcdOperation, EtcdOperationResult, EtcdOutcome, EtcdPut,
    EtcdRead, EtcdResponse, EtcdTxn, KeySpan, Operand, PutLease, RangeQuery, RangeResult, Record,
    RecordMeta, SortTarget, TXN_DEPTH_MAX, TxnResult,
};
use crate::command::{LeaseUser, TtlSeconds};
use crate::types::{Key, LeaseId, Value};

const ORDERS: [Ordering; 3] = [Ordering::Less, Ordering::Equal, Ordering::Greater];

const SORT_TARGETS: [SortTarget; 5] = [
    SortTarget::Key,
    SortTarget::Writes,
    SortTarget::CreateRevision,
    SortTarget::ModRevision,
    SortTarget::Value,
];

const ERRORS: [EtcdError; 11] = [
    EtcdError::Compacted,
    EtcdError::FutureRevision,
    EtcdError::KeyNotFound,
    EtcdError::LeaseNotFound,
    EtcdError::LeaseNotOwned,
    EtcdError::LeaseExists,
    EtcdError::TooManyLeases,
    EtcdError::TooLarge,
    EtcdError::NotInEtcdMode,
    EtcdError::TtlUnsupported,
    EtcdError::KeyUnsupported,
];

impl EtcdCommand {
    pub(in crate::command) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Txn { txn, user } => {
                buffer.push(1);
                put_txn(buffer, txn);
                user.put(buffer);
            }
            Self::Compact(revision) => {
                buffer.push(2);
                put_varint(buffer, *revision);
            }
            Self::Grant { id, ttl, owner, leases_max } => {
                buffer.push(3);
                put_varint(buffer, id.get());
                put_varint(buffer, ttl.get().into());
                put_slice(buffer, owner.as_bytes());
                put_varint(buffer, *leases_max);
            }
            Self::Revoke { id, user } => {
                buffer.push(4);
                put_varint(buffer, id.get());
                user.put(buffer);
            }
        }
    }

    /// Reads a command without copying its values. `cursor` must point into `bytes`.
    pub(in crate::command) fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            1 => {
                Self::Txn { txn: read_txn(Some(bytes), cursor, 1)?, user: LeaseUser::read(cursor)? }
            }
            2 => Self::Compact(cursor.varint()?),
            3 => Self::Grant {
                id: LeaseId::new(cursor.varint()?)?,
                ttl: TtlSeconds::new(cursor.varint()?.try_into().ok()?)?,
                owner: read_text(cursor)?.to_owned(),
                leases_max: cursor.varint()?,
            },
            4 => {
                Self::Revoke { id: LeaseId::new(cursor.varint()?)?, user: LeaseUser::read(cursor)? }
            }
            _ => return None,
        })
    }
}

impl EtcdRead {
    /// Appends the encoding.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Status => buffer.push(1),
            Self::Txn(txn) => {
                buffer.push(2);
                put_txn(buffer, txn);
            }
            Self::Page { query, is_continuation } => {
                buffer.push(3);
                put_query(buffer, query);
                buffer.push((*is_continuation).into());
            }
        }
    }

    /// Reads what [`Self::put`] wrote. A transaction that writes is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            1 => Self::Status,
            2 => Self::Txn(read_txn(None, cursor, 1).filter(EtcdTxn::is_read_only)?),
            3 => Self::Page { query: read_query(cursor)?, is_continuation: read_bool(cursor)? },
            _ => return None,
        })
    }
}

impl EtcdOutcome {
    /// Appends the encoding.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.revision);
        match &self.result {
            Err(error) => buffer.extend_from_slice(&[0, *error as u8]),
            Ok(EtcdResponse::Txn(result)) => {
                buffer.push(1);
                put_txn_result(buffer, result);
            }
            Ok(EtcdResponse::Page { result, resume }) => {
                buffer.push(2);
                put_range_result(buffer, result);
                put_slice(buffer, resume.as_ref().map_or(&[], Key::as_bytes));
            }
            Ok(EtcdResponse::Compacted(revision)) => {
                buffer.push(3);
                put_optional(buffer, *revision);
            }
            Ok(EtcdResponse::Granted) => buffer.push(4),
            Ok(EtcdResponse::Revoked { has_more_keys }) => {
                buffer.extend_from_slice(&[5, (*has_more_keys).into()]);
            }
        }
    }

    /// Reads what [`Self::put`] wrote. Values refer to `shared` if `cursor` points into it, and are
    /// otherwise copied.
    pub fn read(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<Self> {
        let revision = cursor.varint()?;
        let result = match cursor.u8()? {
            0 => {
                let code = cursor.u8()?;
                Err(ERRORS.into_iter().find(|error| *error as u8 == code)?)
            }
            1 => Ok(EtcdResponse::Txn(read_txn_result(shared, cursor, 1)?)),
            2 => Ok(EtcdResponse::Page {
                result: read_range_result(shared, cursor)?,
                resume: match read_text(cursor)? {
                    "" => None,
                    key => Some(Key::new(key.to_owned()).ok()?),
                },
            }),
            3 => Ok(EtcdResponse::Compacted(if read_bool(cursor)? {
                Some(cursor.varint()?)
            } else {
                None
            })),
            4 => Ok(EtcdResponse::Granted),
            5 => Ok(EtcdResponse::Revoked { has_more_keys: read_bool(cursor)? }),
            _ => return None,
        };
        Some(Self { revision, result })
    }
}

fn put_txn(buffer: &mut Vec<u8>, txn: &EtcdTxn) {
    put_list(buffer, &txn.comparisons, put_comparison);
    put_list(buffer, &txn.success, put_operation);
    put_list(buffer, &txn.failure, put_operation);
}

fn read_txn(shared: Option<&Bytes>, cursor: &mut Cursor<'_>, depth: usize) -> Option<EtcdTxn> {
    if depth > TXN_DEPTH_MAX {
        return None;
    }

    Some(EtcdTxn {
        comparisons: read_many(cursor, |cursor| read_comparison(shared, cursor))?,
        success: read_many(cursor, |cursor| read_operation(shared, cursor, depth))?,
        failure: read_many(cursor, |cursor| read_operation(shared, cursor, depth))?,
    })
}

fn put_comparison(buffer: &mut Vec<u8>, comparison: &Comparison) {
    put_span(buffer, &comparison.span);
    buffer.push((comparison.expected as i8 + 1).cast_unsigned());
    buffer.push(comparison.is_negated.into());

    let (tag, number) = match &comparison.operand {
        Operand::Writes(number) => (1, number),
        Operand::CreateRevision(number) => (2, number),
        Operand::ModRevision(number) => (3, number),
        Operand::Lease(number) => (4, number),
        Operand::Value(value) => {
            buffer.push(5);
            return put_slice(buffer, value);
        }
    };
    buffer.push(tag);
    put_varint(buffer, number.cast_unsigned());
}

fn read_comparison(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<Comparison> {
    Some(Comparison {
        span: read_span(cursor)?,
        expected: *ORDERS.get(usize::from(cursor.u8()?))?,
        is_negated: read_bool(cursor)?,
        operand: match cursor.u8()? {
            1 => Operand::Writes(cursor.varint()?.cast_signed()),
            2 => Operand::CreateRevision(cursor.varint()?.cast_signed()),
            3 => Operand::ModRevision(cursor.varint()?.cast_signed()),
            4 => Operand::Lease(cursor.varint()?.cast_signed()),
            5 => Operand::Value(read_bytes(shared, cursor)?),
            _ => return None,
        },
    })
}

fn put_operation(buffer: &mut Vec<u8>, operation: &EtcdOperation) {
    match operation {
        EtcdOperation::Range(query) => {
            buffer.push(1);
            put_query(buffer, query);
        }
        EtcdOperation::Put(EtcdPut { key, value, lease, returns_previous }) => {
            buffer.push(2);
            put_slice(buffer, key.as_bytes());
            buffer.push(value.is_some().into());
            if let Some(value) = value {
                put_value(buffer, value);
            }
            match lease {
                PutLease::Detach => buffer.push(0),
                PutLease::Keep => buffer.push(1),
                PutLease::Attach(id) => {
                    buffer.push(2);
                    put_varint(buffer, id.get());
                }
            }
            buffer.push((*returns_previous).into());
        }
        EtcdOperation::Delete { span, returns_previous } => {
            buffer.push(3);
            put_span(buffer, span);
            buffer.push((*returns_previous).into());
        }
        EtcdOperation::Txn(txn) => {
            buffer.push(4);
            put_txn(buffer, txn);
        }
    }
}

fn read_operation(
    shared: Option<&Bytes>,
    cursor: &mut Cursor<'_>,
    depth: usize,
) -> Option<EtcdOperation> {
    Some(match cursor.u8()? {
        1 => EtcdOperation::Range(read_query(cursor)?),
        2 => EtcdOperation::Put(EtcdPut {
            key: read_key(cursor)?,
            value: if read_bool(cursor)? { Some(read_value(shared, cursor)?) } else { None },
            lease: match cursor.u8()? {
                0 => PutLease::Detach,
                1 => PutLease::Keep,
                2 => PutLease::Attach(LeaseId::new(cursor.varint()?)?),
                _ => return None,
            },
            returns_previous: read_bool(cursor)?,
        }),
        3 => {
            EtcdOperation::Delete { span: read_span(cursor)?, returns_previous: read_bool(cursor)? }
        }
        4 => EtcdOperation::Txn(read_txn(shared, cursor, depth + 1)?),
        _ => return None,
    })
}

fn put_span(buffer: &mut Vec<u8>, span: &KeySpan) {
    let (tag, start, end) = match span {
        KeySpan::One(key) => (1, key.as_bytes(), None),
        KeySpan::Range { start, end: None } => (2, &start[..], None),
        KeySpan::Range { start, end: Some(end) } => (3, &start[..], Some(end)),
    };

    buffer.push(tag);
    put_slice(buffer, start);
    if let Some(end) = end {
        put_slice(buffer, end);
    }
}

fn read_span(cursor: &mut Cursor<'_>) -> Option<KeySpan> {
    Some(match cursor.u8()? {
        1 => KeySpan::One(read_key(cursor)?),
        2 => KeySpan::Range { start: cursor.slice()?.to_vec(), end: None },
        3 => {
            KeySpan::Range { start: cursor.slice()?.to_vec(), end: Some(cursor.slice()?.to_vec()) }
        }
        _ => return None,
    })
}

fn put_query(buffer: &mut Vec<u8>, query: &RangeQuery) {
    put_span(buffer, &query.span);
    put_optional(buffer, query.revision);
    put_varint(buffer, query.limit);
    buffer.push(query.sort as u8);
    buffer.extend([query.is_descending, query.keys_only, query.count_only].map(u8::from));

    for revisions in [&query.mod_revisions, &query.create_revisions] {
        put_varint(buffer, *revisions.start());
        put_varint(buffer, *revisions.end());
    }
}

fn read_query(cursor: &mut Cursor<'_>) -> Option<RangeQuery> {
    Some(RangeQuery {
        span: read_span(cursor)?,
        revision: if read_bool(cursor)? { Some(cursor.varint()?) } else { None },
        limit: cursor.varint()?,
        sort: *SORT_TARGETS.get(usize::from(cursor.u8()?))?,
        is_descending: read_bool(cursor)?,
        keys_only: read_bool(cursor)?,
        count_only: read_bool(cursor)?,
        mod_revisions: cursor.varint()?..=cursor.varint()?,
        create_revisions: cursor.varint()?..=cursor.varint()?,
    })
}

fn put_txn_result(buffer: &mut Vec<u8>, result: &TxnResult) {
    buffer.push(result.succeeded.into());
    put_list(buffer, &result.results, |buffer, (revision, result)| {
        put_varint(buffer, *revision);
        match result {
            EtcdOperationResult::Range(result) => {
                buffer.push(1);
                put_range_result(buffer, result);
            }
            EtcdOperationResult::Put(previous) => {
                buffer.push(2);
                put_list(buffer, previous.as_slice(), put_record);
            }
            EtcdOperationResult::Delete { deleted, previous } => {
                buffer.push(3);
                put_varint(buffer, *deleted);
                put_list(buffer, previous, put_record);
            }
            EtcdOperationResult::Txn(result) => {
                buffer.push(4);
                put_txn_result(buffer, result);
            }
        }
    });
}

fn read_txn_result(
    shared: Option<&Bytes>,
    cursor: &mut Cursor<'_>,
    depth: usize,
) -> Option<TxnResult> {
    if depth > TXN_DEPTH_MAX {
        return None;
    }

    let succeeded = read_bool(cursor)?;
    let results = read_many(cursor, |cursor| {
        let revision = cursor.varint()?;
        let result = match cursor.u8()? {
            1 => EtcdOperationResult::Range(read_range_result(shared, cursor)?),
            2 => EtcdOperationResult::Put(
                read_records(shared, cursor).filter(|it| it.len() <= 1)?.pop(),
            ),
            3 => EtcdOperationResult::Delete {
                deleted: cursor.varint()?,
                previous: read_records(shared, cursor)?,
            },
            4 => EtcdOperationResult::Txn(read_txn_result(shared, cursor, depth + 1)?),
            _ => return None,
        };
        Some((revision, result))
    })?;
    Some(TxnResult { succeeded, results })
}

fn put_range_result(buffer: &mut Vec<u8>, result: &RangeResult) {
    put_list(buffer, &result.records, put_record);
    put_varint(buffer, result.count);
    buffer.push(result.more.into());
}

fn read_range_result(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<RangeResult> {
    let records = read_records(shared, cursor)?;
    Some(RangeResult { records, count: cursor.varint()?, more: read_bool(cursor)? })
}

fn put_record(buffer: &mut Vec<u8>, Record { key, value, meta }: &Record) {
    put_slice(buffer, key.as_bytes());
    put_value(buffer, value);

    let lease = meta.lease.map_or(0, LeaseId::get);
    for number in [meta.create_revision, meta.mod_revision, meta.writes, lease] {
        put_varint(buffer, number);
    }
}

fn read_records(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<Vec<Record>> {
    read_many(cursor, |cursor| {
        Some(Record {
            key: read_key(cursor)?,
            value: read_value(shared, cursor)?,
            meta: RecordMeta {
                create_revision: cursor.varint()?,
                mod_revision: cursor.varint()?,
                writes: cursor.varint()?,
                lease: LeaseId::new(cursor.varint()?),
            },
        })
    })
}

fn put_list<T>(buffer: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(buffer, items.len() as u64);
    for item in items {
        put(buffer, item);
    }
}

fn put_optional(buffer: &mut Vec<u8>, number: Option<u64>) {
    buffer.push(number.is_some().into());
    if let Some(number) = number {
        put_varint(buffer, number);
    }
}

fn read_value(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<Value> {
    let kind = cursor.u8()?;
    fields::value(kind, read_bytes(shared, cursor)?)
}

fn read_bytes(shared: Option<&Bytes>, cursor: &mut Cursor<'_>) -> Option<Bytes> {
    let slice = cursor.slice()?;
    Some(shared.map_or_else(|| Bytes::copy_from_slice(slice), |bytes| bytes.slice_ref(slice)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(depth: usize) -> EtcdRead {
        let wrap = |txn, _| EtcdTxn::of(EtcdOperation::Txn(txn));
        EtcdRead::Txn((1..depth).fold(EtcdTxn::default(), wrap))
    }

    fn round_trip(read: &EtcdRead) -> Option<EtcdRead> {
        let mut bytes = Vec::new();
        read.put(&mut bytes);
        EtcdRead::read(&mut Cursor::new(&bytes))
    }

    #[test]
    fn reads_that_write_or_nest_too_deeply_are_malformed() {
        assert_eq!(round_trip(&nested(TXN_DEPTH_MAX)), Some(nested(TXN_DEPTH_MAX)));
        assert_eq!(round_trip(&nested(TXN_DEPTH_MAX + 1)), None);

        let delete =
            EtcdOperation::Delete { span: KeySpan::from_etcd(b"k", b""), returns_previous: false };
        assert_eq!(round_trip(&EtcdRead::Txn(EtcdTxn::of(delete))), None);
    }
}
