//! Conditional transactions in the style of etcd's `Txn`: conditions on keys, and two branches of
//! operations. The first branch runs if all conditions hold, and the second runs otherwise. The
//! chosen branch is applied atomically. A single-shard transaction is one command, while a
//! cross-shard transaction uses two-phase commit (`txn_step.rs`).
//!
//! # Encoding
//!
//! | part | bytes |
//! |---|---|
//! | transaction | size limit for get results (varint); then the conditions, `operations` and `otherwise`, each as a count (varint) followed by its items |
//! | condition | key (slice), test (1): `1` version (varint); `2` exists (1); `3` value; `4` field, pointer (slice), comparison (1), operand (slice); `5` lease (varint) |
//! | operation | tag (1): `1` put, key (slice), value, ttl in seconds (varint, 0: none); `2` delete, key (slice); `3` get, key (slice); `4` add, key (slice), number (8); `5` update, key (slice), has a required version (1), the version if any (varint), update (see `txn_update.rs`) |
//! | value | kind (1): `1` JSON text, `2` raw bytes; content (slice) |
//! | outcome | `0` rejected: conditions held (1), operation (varint), error; or `1` the conditions held, or `2` they did not; then the failed conditions (count-prefixed varints) and the results (count-prefixed) |
//! | result | tag (1): `1` put, version (varint); `2` delete, deleted (1); `3` get, nothing found; `4` get, version (varint), milliseconds until it expires (varint, 0: never), value; `5` add, sum (8), version (varint); `6` patch and `7` touch, version (varint); `8` get of a leased key, lease (varint), then as `4` |
//! | error | tag (1): `0` no integer; `1` overflow; `2` too large; `3` key not found; `4` not JSON; `5` lease not found; `6` lease not owned; `7` mismatch, expected and actual version (varints); `8` edit, patch operation (varint), cause (1) |

use bytes::Bytes;
use kvstore_json::{Cause, FieldTest, PatchError, Pointer, Test};

use super::{LeaseRef, TtlSeconds, Update};
use crate::types::{Key, LeaseId, Value, Version};
use crate::util::coding::{Cursor, put_slice, put_varint};

/// A transaction: conditions, and the operations to run if they hold or fail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions that must all hold for `operations` to run.
    pub conditions: Vec<Condition>,
    /// The branch that runs if all conditions hold. A branch never writes a key twice.
    pub operations: Vec<Operation>,
    /// The branch that runs if any condition fails.
    pub otherwise: Vec<Operation>,
    /// Maximum total size of the keys and values that the gets may return.
    pub found_bytes_max: u64,
}

/// A condition on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The key.
    pub key: Key,
    /// The predicate that the key must satisfy.
    pub test: Predicate,
}

/// A predicate on a key's current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Predicate {
    /// The key has this version. [`Version::ABSENT`]: it does not exist.
    Version(Version),
    /// Requires that the key exists (`true`) or does not exist (`false`).
    Exists(bool),
    /// The key has this value, of the same kind and byte for byte.
    Value(Value),
    /// The key's document passes this test.
    #[doc(hidden)]
    Field(Box<FieldTest>),
    /// The key is attached to this lease.
    #[doc(hidden)]
    Lease(LeaseId),
}

/// An operation on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Stores a value.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Value,
        /// The time to live, counted from the command's timestamp. `None` means no expiry.
        ttl: Option<TtlSeconds>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Key,
    },
    /// Reads a key as it was before the transaction.
    Get {
        /// The key.
        key: Key,
    },
    /// Adds to a JSON integer. A missing key counts as 0. The key keeps its lifetime.
    Add {
        /// The key.
        key: Key,
        /// The number to add.
        by: i64,
    },
    /// Edits a document or its lifetime.
    #[doc(hidden)]
    Update {
        /// The key.
        key: Key,
        /// Required version of the key. [`Version::ABSENT`] requires that there is no such key.
        if_version: Option<Version>,
        /// The edit.
        update: Box<Update>,
    },
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOutcome {
    /// One branch was applied.
    Done {
        /// True if all conditions held.
        succeeded: bool,
        /// Positions of the conditions that did not hold.
        failed: Vec<u32>,
        /// The results of the operations, in their order.
        results: Vec<OperationResult>,
    },
    /// An operation failed, so nothing changed.
    Refused {
        /// True if all conditions held.
        succeeded: bool,
        /// The operation's index in the chosen branch.
        operation: u32,
        /// The reason.
        why: OperationError,
    },
}

/// The reason why an operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationError {
    /// The value is not a 64-bit JSON integer.
    NoInteger,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The results of the gets exceed the size limit.
    TooLarge,
    /// The key does not exist.
    KeyNotFound,
    /// The key holds raw bytes instead of a document.
    NotJson,
    /// The lease has ended or never existed.
    LeaseNotFound,
    /// The lease belongs to another user.
    LeaseNotOwned,
    /// The key does not have the required version.
    Mismatch {
        /// The version that the operation required.
        expected: Version,
        /// The version of the key.
        actual: Version,
    },
    /// A patch, or an add with a pointer, does not apply to the document.
    #[doc(hidden)]
    Edit(PatchError),
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationResult {
    /// The value is stored.
    Put(Version),
    /// The result of a delete: true if the key existed before.
    Delete(bool),
    /// The key as it was before the transaction.
    Get(Option<FoundValue>),
    /// An add operation stored the new sum.
    Add {
        /// The sum.
        sum: i64,
        /// The version of the key.
        version: Version,
    },
    /// The patched document is stored.
    Patch(Version),
    /// The expiry is set. The key still has this version.
    Touch(Version),
    /// As [`Self::Get`], for a key that is attached to a lease.
    #[doc(hidden)]
    GetLeased(FoundValue, LeaseId),
}

/// A key that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundValue {
    /// Its value.
    pub value: Value,
    /// Its version.
    pub version: Version,
    /// Milliseconds until it expires; `None`: never.
    pub lives_ms: Option<u64>,
}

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

const JSON: u8 = 1;
const RAW: u8 = 2;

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

impl Txn {
    /// Creates a transaction that stores a batch atomically. Batches arrive as unordered maps, so
    /// the keys are sorted to give every retry the same fingerprint (the hash that identifies an
    /// idempotent retry).
    #[doc(hidden)]
    pub fn of_batch(mut entries: Vec<(Key, Value)>, ttl: Option<TtlSeconds>) -> Self {
        entries.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let put = |(key, value)| Operation::Put { key, value, ttl };
        Self { operations: entries.into_iter().map(put).collect(), ..Self::default() }
    }

    /// Returns the keys of all conditions and operations, possibly with duplicates.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let conditions = self.conditions.iter().map(|condition| &condition.key);
        conditions.chain(self.operations.iter().chain(&self.otherwise).map(Operation::key))
    }

    /// Returns the leases of the puts in both branches, each with the put's key.
    #[doc(hidden)]
    pub fn leases(&self) -> impl Iterator<Item = (&Key, &LeaseRef)> {
        self.operations.iter().chain(&self.otherwise).filter_map(|operation| {
            let Operation::Update { key, update, .. } = operation else { return None };
            let Update::PutLeased { lease, .. } = &**update else { return None };
            Some((key, lease))
        })
    }

    /// As [`Self::leases`], for marking the leases as verified.
    #[doc(hidden)]
    pub fn leases_mut(&mut self) -> impl Iterator<Item = (&Key, &mut LeaseRef)> {
        self.operations.iter_mut().chain(&mut self.otherwise).filter_map(|operation| {
            let Operation::Update { key, update, .. } = operation else { return None };
            let Update::PutLeased { lease, .. } = &mut **update else { return None };
            Some((&*key, lease))
        })
    }

    /// True if the transaction has an update, a field condition or a lease condition, which nodes
    /// of cluster version 2 cannot decode.
    #[doc(hidden)]
    pub fn needs_version_3(&self) -> bool {
        let mut tests = self.conditions.iter().map(|condition| &condition.test);
        let mut operations = self.operations.iter().chain(&self.otherwise);
        tests.any(|test| matches!(test, Predicate::Field(_) | Predicate::Lease(_)))
            || operations.any(|operation| matches!(operation, Operation::Update { .. }))
    }

    /// True if both branches contain only delete and get operations.
    pub fn is_delete(&self) -> bool {
        let frees = |operation: &Operation| {
            matches!(operation, Operation::Delete { .. } | Operation::Get { .. })
        };
        self.operations.iter().chain(&self.otherwise).all(frees)
    }

    /// Returns the total size of the transaction's keys and values, in bytes.
    pub fn size_bytes(&self) -> usize {
        let tests = self.conditions.iter().map(|condition| match &condition.test {
            Predicate::Value(value) => value.bytes().len(),
            Predicate::Field(test) => test.pointer().as_str().len() + test.operand().len(),
            Predicate::Version(_) | Predicate::Exists(_) | Predicate::Lease(_) => 0,
        });
        let values =
            self.operations.iter().chain(&self.otherwise).map(|operation| match operation {
                Operation::Put { value, .. } => value.bytes().len(),
                Operation::Update { update, .. } => update.size_bytes(),
                Operation::Delete { .. } | Operation::Get { .. } | Operation::Add { .. } => 0,
            });
        let keys = self.keys().map(|key| key.as_bytes().len());
        keys.chain(tests).chain(values).sum()
    }

    /// Encodes the transaction.
    #[doc(hidden)]
    pub fn encode(&self) -> Vec<u8> {
        let mut buffer = Vec::with_capacity(self.size_bytes() + 64);
        self.put(&mut buffer);
        buffer
    }

    /// Returns the bytes that identify an idempotent retry of the transaction.
    #[doc(hidden)]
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
                    buffer.push(test.test().code());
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
                    let test = Test::from_code(cursor.u8()?)?;
                    let test = FieldTest::new(pointer, test, read_text(cursor)?).ok()?;
                    Predicate::Field(Box::new(test))
                }
                LEASE => Predicate::Lease(LeaseId::new(cursor.varint()?)?),
                _ => return None,
            };
            conditions.push(Condition { key, test });
        }
        let mut operations = || {
            let mut operations = Vec::new();
            for _ in 0..cursor.varint()? {
                operations.push(Operation::read(bytes, cursor)?);
            }
            Some(operations)
        };
        let (operations, otherwise) = (operations()?, operations()?);
        Some(Self { conditions, operations, otherwise, found_bytes_max })
    }
}

impl Operation {
    /// Returns the key that the operation reads or writes.
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Get { key }
            | Self::Add { key, .. }
            | Self::Update { key, .. } => key,
        }
    }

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
    /// True if all conditions held.
    #[doc(hidden)]
    pub const fn succeeded(&self) -> bool {
        match *self {
            Self::Done { succeeded, .. } | Self::Refused { succeeded, .. } => succeeded,
        }
    }

    /// Returns the outcome without the values that its get operations read. The shard stores this
    /// form to answer idempotent retries.
    #[doc(hidden)]
    #[must_use]
    pub fn without_found(mut self) -> Self {
        if let Self::Done { results, .. } = &mut self {
            for result in results {
                if result.is_get() {
                    *result = OperationResult::Get(None);
                }
            }
        }
        self
    }

    /// Appends the encoded outcome to `buffer`.
    #[doc(hidden)]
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
    #[doc(hidden)]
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
        let mut failed = Vec::new();
        for _ in 0..cursor.varint()? {
            failed.push(u32::try_from(cursor.varint()?).ok()?);
        }
        let mut results = Vec::new();
        for _ in 0..cursor.varint()? {
            results.push(OperationResult::read(cursor)?);
        }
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
    /// True if this is the result of a get.
    #[doc(hidden)]
    pub const fn is_get(&self) -> bool {
        matches!(self, Self::Get(_) | Self::GetLeased(..))
    }

    /// Returns the size of the value that a get found, or 0.
    #[doc(hidden)]
    pub fn found_bytes(&self) -> usize {
        match self {
            Self::Get(Some(found)) | Self::GetLeased(found, _) => found.value.bytes().len(),
            _ => 0,
        }
    }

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
            _ => return None,
        })
    }
}

pub(super) fn put_value(buffer: &mut Vec<u8>, value: &Value) {
    buffer.push(match value {
        Value::Json(_) => JSON,
        Value::Raw(_) => RAW,
    });
    put_slice(buffer, value.bytes());
}

pub(super) fn read_value(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Value> {
    let kind = cursor.u8()?;
    value(kind, bytes.slice_ref(cursor.slice()?))
}

fn value(kind: u8, content: Bytes) -> Option<Value> {
    match kind {
        JSON => Some(Value::Json(content)),
        RAW => Some(Value::Raw(content)),
        _ => None,
    }
}

fn read_key(cursor: &mut Cursor<'_>) -> Option<Key> {
    Key::new(read_text(cursor)?.to_owned()).ok()
}

pub(super) fn read_text<'a>(cursor: &mut Cursor<'a>) -> Option<&'a str> {
    std::str::from_utf8(cursor.slice()?).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Key> {
        "\\PC{1,20}".prop_map(|text| Key::new(text).expect("1 to 80 bytes"))
    }

    fn values() -> impl Strategy<Value = Value> {
        (any::<bool>(), any::<Vec<u8>>()).prop_map(|(json, bytes)| {
            if json { Value::Json(bytes.into()) } else { Value::Raw(bytes.into()) }
        })
    }

    fn pointers() -> impl Strategy<Value = Pointer> {
        "(/[a-z0-9]{0,3}){0,3}".prop_map(|text| Pointer::parse(&text).expect("a pointer"))
    }

    fn updates() -> impl Strategy<Value = Update> {
        let patches = [
            kvstore_json::Patch::merge(r#"{"a": null}"#),
            kvstore_json::Patch::json_patch(r#"[{"op": "remove", "path": "/a"}]"#),
        ];
        let patches = patches.map(|patch| std::sync::Arc::new(patch.expect("a patch"))).to_vec();
        prop_oneof![
            any::<Option<TtlSeconds>>().prop_map(|ttl| Update::Touch { ttl }),
            values().prop_map(|value| Update::Replace { value }),
            (prop::sample::select(patches), any::<bool>(), any::<usize>())
                .prop_map(|(patch, create, bytes_max)| Update::Patch { patch, create, bytes_max }),
            (any::<(i64, Option<TtlSeconds>, usize)>(), prop::option::of(pointers())).prop_map(
                |((by, ttl, bytes_max), pointer)| Update::Add { by, pointer, ttl, bytes_max }
            ),
        ]
        .boxed()
    }

    pub(in crate::command) fn errors() -> impl Strategy<Value = OperationError> {
        prop::sample::select(vec![
            OperationError::NoInteger,
            OperationError::Overflow,
            OperationError::TooLarge,
            OperationError::KeyNotFound,
            OperationError::NotJson,
            OperationError::LeaseNotFound,
            OperationError::LeaseNotOwned,
            OperationError::Mismatch { expected: Version(300), actual: Version::ABSENT },
            OperationError::Edit(PatchError { operation: 999, cause: Cause::TestFailed }),
        ])
    }

    fn operations() -> impl Strategy<Value = Vec<Operation>> {
        let operation = prop_oneof![
            (keys(), values(), any::<Option<TtlSeconds>>())
                .prop_map(|(key, value, ttl)| Operation::Put { key, value, ttl }),
            keys().prop_map(|key| Operation::Delete { key }),
            keys().prop_map(|key| Operation::Get { key }),
            (keys(), any::<i64>()).prop_map(|(key, by)| Operation::Add { key, by }),
            (keys(), any::<Option<u64>>(), updates()).prop_map(|(key, version, update)| {
                Operation::Update { key, if_version: version.map(Version), update: update.into() }
            }),
        ];
        prop::collection::vec(operation, 0..4)
    }

    pub(in crate::command) fn transactions() -> impl Strategy<Value = Txn> {
        let test = prop_oneof![
            any::<u64>().prop_map(|version| Predicate::Version(Version(version))),
            any::<bool>().prop_map(Predicate::Exists),
            values().prop_map(Predicate::Value),
            any::<LeaseId>().prop_map(Predicate::Lease),
            pointers().prop_map(|pointer| {
                Predicate::Field(FieldTest::new(pointer, Test::Less, "1e3").expect("valid").into())
            }),
        ];
        let condition = (keys(), test).prop_map(|(key, test)| Condition { key, test });
        let conditions = prop::collection::vec(condition, 0..4);
        (conditions, operations(), operations(), any::<u64>()).prop_map(
            |(conditions, operations, otherwise, found_bytes_max)| Txn {
                conditions,
                operations,
                otherwise,
                found_bytes_max,
            },
        )
    }

    pub(in crate::command) fn results() -> impl Strategy<Value = OperationResult> {
        let found = (values(), any::<u64>(), any::<Option<u64>>());
        let found = found.prop_map(|(value, version, lives_ms)| FoundValue {
            value,
            version: Version(version),
            lives_ms: lives_ms.filter(|lives| *lives > 0),
        });
        prop_oneof![
            any::<u64>().prop_map(|version| OperationResult::Put(Version(version))),
            any::<bool>().prop_map(OperationResult::Delete),
            any::<u64>().prop_map(|version| OperationResult::Patch(Version(version))),
            any::<u64>().prop_map(|version| OperationResult::Touch(Version(version))),
            (prop::option::of(found), any::<Option<LeaseId>>()).prop_map(|pair| match pair {
                (Some(found), Some(lease)) => OperationResult::GetLeased(found, lease),
                (found, _) => OperationResult::Get(found),
            }),
            (any::<i64>(), any::<u64>())
                .prop_map(|(sum, version)| OperationResult::Add { sum, version: Version(version) }),
        ]
    }

    pub(in crate::command) fn outcomes() -> impl Strategy<Value = TxnOutcome> {
        let done = (any::<bool>(), any::<Vec<u32>>(), prop::collection::vec(results(), 0..4));
        prop_oneof![
            done.prop_map(|(succeeded, failed, results)| {
                TxnOutcome::Done { succeeded, failed, results }
            }),
            (any::<bool>(), any::<u32>(), errors()).prop_map(|(succeeded, operation, why)| {
                TxnOutcome::Refused { succeeded, operation, why }
            }),
        ]
    }
}
