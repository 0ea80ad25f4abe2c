//! Conditional transactions in the style of etcd's `Txn`: conditions on keys, and two branches of
//! operations. The first branch runs if all conditions hold, and the second runs otherwise. The
//! chosen branch is applied atomically. A single-shard transaction is one command, while a
//! cross-shard transaction uses two-phase commit (`txn_step.rs`).

use kvstore_json::{FieldTest, PatchError};

use super::{LeaseRef, TtlSeconds, Update};
use crate::types::{Key, LeaseId, Value, Version};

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
    Field(Box<FieldTest>),
    /// The key is attached to this lease.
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
    /// An [`Update::AddFields`] stored the new sums.
    AddFields {
        /// The sum after each add.
        sums: Vec<i64>,
        /// The version of the key.
        version: Version,
    },
    /// The patched document is stored.
    Patch(Version),
    /// The expiry is set. The key still has this version.
    Touch(Version),
    /// As [`Self::Get`], for a key that is attached to a lease.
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

impl Txn {
    /// Creates a transaction that stores a batch atomically. Batches arrive as unordered maps, so
    /// the keys are sorted to give every retry the same fingerprint (the hash that identifies an
    /// idempotent retry).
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
    pub fn leases(&self) -> impl Iterator<Item = (&Key, &LeaseRef)> {
        self.operations.iter().chain(&self.otherwise).filter_map(|operation| {
            let Operation::Update { key, update, .. } = operation else { return None };
            let Update::PutLeased { lease, .. } = &**update else { return None };
            Some((key, lease))
        })
    }

    /// As [`Self::leases`], for marking the leases as verified.
    pub fn leases_mut(&mut self) -> impl Iterator<Item = (&Key, &mut LeaseRef)> {
        self.operations.iter_mut().chain(&mut self.otherwise).filter_map(|operation| {
            let Operation::Update { key, update, .. } = operation else { return None };
            let Update::PutLeased { lease, .. } = &mut **update else { return None };
            Some((&*key, lease))
        })
    }

    /// True if the transaction has an update, a field condition or a lease condition, which nodes
    /// of cluster version 2 cannot decode.
    pub fn needs_version_3(&self) -> bool {
        let mut tests = self.conditions.iter().map(|condition| &condition.test);
        let mut operations = self.operations.iter().chain(&self.otherwise);
        tests.any(|test| matches!(test, Predicate::Field(_) | Predicate::Lease(_)))
            || operations.any(|operation| matches!(operation, Operation::Update { .. }))
    }

    /// True if either branch has a get operation.
    pub fn has_gets(&self) -> bool {
        self.operations.iter().chain(&self.otherwise).any(|it| matches!(it, Operation::Get { .. }))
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
}

impl TxnOutcome {
    /// True if all conditions held.
    pub const fn succeeded(&self) -> bool {
        match *self {
            Self::Done { succeeded, .. } | Self::Refused { succeeded, .. } => succeeded,
        }
    }

    /// Returns the size of the documents that the gets found, or `None` if no get has run.
    pub fn found_bytes(&self) -> Option<usize> {
        let Self::Done { results, .. } = self else { return None };
        let gets = results.iter().filter(|result| result.is_get());
        gets.map(OperationResult::found_bytes).reduce(|total, bytes| total + bytes)
    }

    /// Returns the outcome without the values that its get operations read.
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
}

impl OperationResult {
    /// True if this is the result of a get.
    pub const fn is_get(&self) -> bool {
        matches!(self, Self::Get(_) | Self::GetLeased(..))
    }

    /// Returns the size of the value that a get found, or 0.
    pub fn found_bytes(&self) -> usize {
        match self {
            Self::Get(Some(found)) | Self::GetLeased(found, _) => found.value.bytes().len(),
            _ => 0,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use kvstore_json::{Cause, Pointer, Test};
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
        let adds = prop::collection::vec((pointers(), any::<i64>()), 0..4);
        prop_oneof![
            any::<Option<TtlSeconds>>().prop_map(|ttl| Update::Touch { ttl }),
            values().prop_map(|value| Update::Replace { value }),
            values().prop_map(|value| Update::ReplaceExisting { value }),
            (prop::sample::select(patches), any::<bool>(), any::<usize>())
                .prop_map(|(patch, create, bytes_max)| Update::Patch { patch, create, bytes_max }),
            (any::<(i64, Option<TtlSeconds>, usize)>(), prop::option::of(pointers())).prop_map(
                |((by, ttl, bytes_max), pointer)| Update::Add { by, pointer, ttl, bytes_max }
            ),
            (adds, any::<Option<TtlSeconds>>(), any::<usize>())
                .prop_map(|(adds, ttl, bytes_max)| Update::AddFields { adds, ttl, bytes_max }),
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
            pointers().prop_map(|pointer| {
                let test = FieldTest::new(pointer, Test::Less, r#""2026-03-01T00:00:00Z""#);
                Predicate::Field(test.expect("valid").inferring_time().into())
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
            any::<(Vec<i64>, u64)>().prop_map(|(sums, version)| OperationResult::AddFields {
                sums,
                version: Version(version),
            }),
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
