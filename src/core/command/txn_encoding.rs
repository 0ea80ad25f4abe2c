//! The binary encoding of transactions and their outcomes.
//!
//! | part | bytes |
//! |---|---|
//! | transaction | size limit for get results (varint); then the conditions, `operations` and `otherwise`, each as a count (varint) followed by its items |
//! | condition | key (slice), test (1): `1` version (varint); `2` exists (1); `3` value; `4` field, pointer (slice), comparison (1, see [`FieldTest::code`]), operand (slice); `5` lease (varint) |
//! | operation | tag (1): `1` put, key (slice), value, ttl in seconds (varint, 0: none); `2` delete, key (slice); `3` get, key (slice); `4` add, key (slice), number (8); `5` update, key (slice), has a required version (1), the version if any (varint), update (see `txn_update.rs`) |
//! | value | kind (1): `1` JSON text, `2` raw bytes; content (slice) |
//! | outcome | `0` rejected: conditions held (1), operation (varint), error; or `1` the conditions held, or `2` they did not; then the failed conditions (count-prefixed varints) and the results (count-prefixed) |
//! | result | tag (1): `1` put, version (varint); `2` delete, deleted (1); `3` get, nothing found; `4` get, version (varint), milliseconds until it expires (varint, 0: never), value; `5` add, sum (8), version (varint); `6` patch and `7` touch, version (varint); `8` get of a leased key, lease (varint), then as `4`; `9` adds to fields, count (varint), sums (8 each), version (varint) |
//! | error | tag (1): `0` no integer; `1` overflow; `2` too large; `3` key not found; `4` not JSON; `5` lease not found; `6` lease not owned; `7` mismatch, expected and actual version (varints); `8` edit, patch operation (varint), cause (1) |

use bytes::Bytes;
use kvstore_json::{Cause, FieldTest, PatchError, Pointer};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::fields::{put_value, read_key, read_many, read_text, read_value, value};
use super::{
    Condition, FoundValue, Operation, OperationError, OperationResult, Predicate, TtlSeconds, Txn,
    TxnOutcome, Update,
};
use crate::types::{LeaseId, Version};

/// What a transaction is encoded for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Log,
    /// Omits what a node adds to the request, because a retry may arrive at another node.
    Fingerprint,
}

impl Purpose {
    pub(super) fn put_limit(self, buffer: &mut Vec<u8>, limit: u64) {
        put_varint(buffer, if self == Self::Log { limit } else { 0 });
    }
}

const VERSION: u8 = 1;
const EXISTS: u8 = 2;
const VALUE: u8 = 3;
const FIELD: u8 = 4;
const LEASE: u8 = 5;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const GET: u8 = 3;
const ADD: u8 = 4;
const UPDATE: u8 = 5;

const REFUSED: u8 = 0;
const HELD: u8 = 1;
const NOT_HELD: u8 = 2;

const NO_INTEGER: u8 = 0;
const OVERFLOW: u8 = 1;
const TOO_LARGE: u8 = 2;
const KEY_NOT_FOUND: u8 = 3;
const NOT_JSON: u8 = 4;
const LEASE_NOT_FOUND: u8 = 5;
const LEASE_NOT_OWNED: u8 = 6;
const MISMATCH: u8 = 7;
const EDIT: u8 = 8;

const STORED: u8 = 1;
const DELETED: u8 = 2;
const NOTHING: u8 = 3;
const FOUND: u8 = 4;
const ADDED: u8 = 5;
const PATCHED: u8 = 6;
const TOUCHED: u8 = 7;
const FOUND_LEASED: u8 = 8;
const ADDED_FIELDS: u8 = 9;

impl Txn {
    /// Encodes the transaction.
    pub fn encode(&self) -> Vec<u8> {
        let mut buffer = Vec::with_capacity(self.size_bytes() + 64);
        self.put(&mut buffer);
        buffer
    }

    /// Returns the bytes that identify an idempotent retry of the transaction.
    pub fn fingerprint_input(&self) -> Vec<u8> {
        // The fingerprints that cluster version 2 has stored include the size limit.
        let purpose = if self.needs_version_3() { Purpose::Fingerprint } else { Purpose::Log };
        let mut buffer = Vec::with_capacity(self.size_bytes() + 64);
        self.put_for(&mut buffer, purpose);
        buffer
    }

    /// Appends the encoded transaction to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        self.put_for(buffer, Purpose::Log);
    }

    fn put_for(&self, buffer: &mut Vec<u8>, purpose: Purpose) {
        purpose.put_limit(buffer, self.found_bytes_max);

        put_varint(buffer, self.conditions.len() as u64);
        for Condition { key, test } in &self.conditions {
            put_slice(buffer, key.as_bytes());
            match test {
                Predicate::Version(version) => {
                    buffer.push(VERSION);
                    put_varint(buffer, version.0);
                }
                Predicate::Exists(exists) => buffer.extend_from_slice(&[EXISTS, (*exists).into()]),
                Predicate::Value(value) => {
                    buffer.push(VALUE);
                    put_value(buffer, value);
                }
                Predicate::Field(test) => {
                    buffer.push(FIELD);
                    put_slice(buffer, test.pointer().as_str().as_bytes());
                    // Whether a time is inferred depends on the cluster version, which may change
                    // between the attempts of a request.
                    buffer.push(match purpose {
                        Purpose::Log => test.code(),
                        Purpose::Fingerprint => test.test().code(),
                    });
                    put_slice(buffer, test.operand().as_bytes());
                }
                Predicate::Lease(id) => {
                    buffer.push(LEASE);
                    put_varint(buffer, id.get());
                }
            }
        }

        for operations in [&self.operations, &self.otherwise] {
            put_varint(buffer, operations.len() as u64);
            for operation in operations {
                operation.put(buffer, purpose);
            }
        }
    }

    /// Decodes a transaction. Its values reference the `bytes` buffer instead of copying it.
    pub(super) fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        let found_bytes_max = cursor.varint()?;
        let mut conditions = Vec::new();
        for _ in 0..cursor.varint()? {
            let key = read_key(cursor)?;
            let test = match cursor.u8()? {
                VERSION => Predicate::Version(Version(cursor.varint()?)),
                EXISTS => Predicate::Exists(cursor.u8()? != 0),
                VALUE => Predicate::Value(read_value(bytes, cursor)?),
                FIELD => {
                    let pointer = Pointer::parse(read_text(cursor)?).ok()?;
                    let test = FieldTest::from_code(pointer, cursor.u8()?, read_text(cursor)?)?;
                    Predicate::Field(Box::new(test))
                }
                LEASE => Predicate::Lease(LeaseId::new(cursor.varint()?)?),
                _ => return None,
            };
            conditions.push(Condition { key, test });
        }
        let operations = read_many(cursor, |cursor| Operation::read(bytes, cursor))?;
        let otherwise = read_many(cursor, |cursor| Operation::read(bytes, cursor))?;
        Some(Self { conditions, operations, otherwise, found_bytes_max })
    }
}

impl Operation {
    fn put(&self, buffer: &mut Vec<u8>, purpose: Purpose) {
        buffer.push(match self {
            Self::Put { .. } => PUT,
            Self::Delete { .. } => DELETE,
            Self::Get { .. } => GET,
            Self::Add { .. } => ADD,
            Self::Update { .. } => UPDATE,
        });
        put_slice(buffer, self.key().as_bytes());

        match self {
            Self::Put { value, ttl, .. } => {
                put_value(buffer, value);
                put_varint(buffer, ttl.map_or(0, |ttl| ttl.get().into()));
            }
            Self::Add { by, .. } => buffer.extend_from_slice(&by.to_le_bytes()),
            Self::Update { if_version, update, .. } => {
                buffer.push(if_version.is_some().into());
                if let Some(version) = if_version {
                    put_varint(buffer, version.0);
                }
                update.put(buffer, purpose);
            }
            Self::Delete { .. } | Self::Get { .. } => {}
        }
    }

    fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        let tag = cursor.u8()?;
        let key = read_key(cursor)?;
        Some(match tag {
            PUT => {
                let value = read_value(bytes, cursor)?;
                let ttl = TtlSeconds::new(u32::try_from(cursor.varint()?).ok()?);
                Self::Put { key, value, ttl }
            }
            DELETE => Self::Delete { key },
            GET => Self::Get { key },
            ADD => Self::Add { key, by: i64::from_le_bytes(cursor.u64()?.to_le_bytes()) },
            UPDATE => {
                let if_version = match cursor.u8()? {
                    0 => None,
                    _ => Some(Version(cursor.varint()?)),
                };
                Self::Update { key, if_version, update: Box::new(Update::read(bytes, cursor)?) }
            }
            _ => return None,
        })
    }
}

impl TxnOutcome {
    /// Appends the encoded outcome to `buffer`.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        let (succeeded, failed, results) = match self {
            Self::Refused { succeeded, operation, why } => {
                buffer.extend_from_slice(&[REFUSED, (*succeeded).into()]);
                put_varint(buffer, (*operation).into());
                return why.put(buffer);
            }
            Self::Done { succeeded, failed, results } => (succeeded, failed, results),
        };
        buffer.push(if *succeeded { HELD } else { NOT_HELD });
        put_varint(buffer, failed.len() as u64);
        for &position in failed {
            put_varint(buffer, position.into());
        }
        put_varint(buffer, results.len() as u64);
        for result in results {
            result.put(buffer);
        }
    }

    /// Decodes a transaction outcome, copying its values out of the input buffer.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let succeeded = match cursor.u8()? {
            REFUSED => {
                let succeeded = cursor.u8()? != 0;
                let operation = u32::try_from(cursor.varint()?).ok()?;
                let why = OperationError::read(cursor)?;
                return Some(Self::Refused { succeeded, operation, why });
            }
            HELD => true,
            NOT_HELD => false,
            _ => return None,
        };
        let failed = read_many(cursor, |cursor| u32::try_from(cursor.varint()?).ok())?;
        let results = read_many(cursor, OperationResult::read)?;
        Some(Self::Done { succeeded, failed, results })
    }
}

impl OperationError {
    /// Appends the encoded error to `buffer`.
    pub(super) fn put(self, buffer: &mut Vec<u8>) {
        match self {
            Self::NoInteger => buffer.push(NO_INTEGER),
            Self::Overflow => buffer.push(OVERFLOW),
            Self::TooLarge => buffer.push(TOO_LARGE),
            Self::KeyNotFound => buffer.push(KEY_NOT_FOUND),
            Self::NotJson => buffer.push(NOT_JSON),
            Self::LeaseNotFound => buffer.push(LEASE_NOT_FOUND),
            Self::LeaseNotOwned => buffer.push(LEASE_NOT_OWNED),
            Self::Mismatch { expected, actual } => {
                buffer.push(MISMATCH);
                put_varint(buffer, expected.0);
                put_varint(buffer, actual.0);
            }
            Self::Edit(PatchError { operation, cause }) => {
                buffer.push(EDIT);
                put_varint(buffer, operation.into());
                buffer.push(cause.code());
            }
        }
    }

    /// Decodes an error.
    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            NO_INTEGER => Self::NoInteger,
            OVERFLOW => Self::Overflow,
            TOO_LARGE => Self::TooLarge,
            KEY_NOT_FOUND => Self::KeyNotFound,
            NOT_JSON => Self::NotJson,
            LEASE_NOT_FOUND => Self::LeaseNotFound,
            LEASE_NOT_OWNED => Self::LeaseNotOwned,
            MISMATCH => Self::Mismatch {
                expected: Version(cursor.varint()?),
                actual: Version(cursor.varint()?),
            },
            EDIT => Self::Edit(PatchError {
                operation: cursor.varint()?.try_into().ok()?,
                cause: Cause::from_code(cursor.u8()?)?,
            }),
            _ => return None,
        })
    }
}

impl FoundValue {
    fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.version.0);
        put_varint(buffer, self.lives_ms.unwrap_or(0));
        put_value(buffer, &self.value);
    }

    fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let version = Version(cursor.varint()?);
        let lives_ms = Some(cursor.varint()?).filter(|lives| *lives > 0);
        let kind = cursor.u8()?;
        let value = value(kind, Bytes::copy_from_slice(cursor.slice()?))?;
        Some(Self { value, version, lives_ms })
    }
}

impl OperationResult {
    /// Appends the encoded result to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Put(version) => {
                buffer.push(STORED);
                put_varint(buffer, version.0);
            }
            Self::Delete(deleted) => buffer.extend_from_slice(&[DELETED, (*deleted).into()]),
            Self::Get(None) => buffer.push(NOTHING),
            Self::Get(Some(found)) => {
                buffer.push(FOUND);
                found.put(buffer);
            }
            Self::GetLeased(found, lease) => {
                buffer.push(FOUND_LEASED);
                put_varint(buffer, lease.get());
                found.put(buffer);
            }
            Self::Patch(version) => {
                buffer.push(PATCHED);
                put_varint(buffer, version.0);
            }
            Self::Touch(version) => {
                buffer.push(TOUCHED);
                put_varint(buffer, version.0);
            }
            Self::Add { sum, version } => {
                buffer.push(ADDED);
                buffer.extend_from_slice(&sum.to_le_bytes());
                put_varint(buffer, version.0);
            }
            Self::AddFields { sums, version } => {
                buffer.push(ADDED_FIELDS);
                put_varint(buffer, sums.len() as u64);
                buffer.extend(sums.iter().flat_map(|sum| sum.to_le_bytes()));
                put_varint(buffer, version.0);
            }
        }
    }

    /// Decodes an operation's result, copying its value out of the input buffer.
    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            STORED => Self::Put(Version(cursor.varint()?)),
            DELETED => Self::Delete(cursor.u8()? != 0),
            NOTHING => Self::Get(None),
            FOUND => Self::Get(Some(FoundValue::read(cursor)?)),
            FOUND_LEASED => {
                let lease = LeaseId::new(cursor.varint()?)?;
                Self::GetLeased(FoundValue::read(cursor)?, lease)
            }
            PATCHED => Self::Patch(Version(cursor.varint()?)),
            TOUCHED => Self::Touch(Version(cursor.varint()?)),
            ADDED => Self::Add {
                sum: i64::from_le_bytes(cursor.u64()?.to_le_bytes()),
                version: Version(cursor.varint()?),
            },
            ADDED_FIELDS => Self::AddFields {
                sums: read_many(cursor, |cursor| cursor.u64().map(u64::cast_signed))?,
                version: Version(cursor.varint()?),
            },
            _ => return None,
        })
    }
}
