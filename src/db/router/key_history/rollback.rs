//! Runs a rollback as a conditional transaction.
//!
//! A retry may be unable to rebuild that transaction, because the first attempt can trim the version
//! that it restores. The retry fingerprint therefore covers the requested steps instead of the values.
//! Only a Commit step carries its own fingerprint, so a rollback has a coordinator even in one shard.
//!
//! A request that cannot be built runs a **fence** instead: a transaction with the same keys and
//! fingerprint, whose conditions never hold. The fence returns an earlier attempt's outcome. If there
//! is none, it records its own failure, so that a delayed attempt can no longer be applied.

use kvstore_core::command::{
    Condition, Operation, OperationError, OperationResult, Predicate, TtlSeconds, Txn, TxnOutcome,
    Update,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, RequestId, Value, Version};
use kvstore_storage::util::coding::{put_slice, put_varint};
use tokio::time::Instant;

use super::KeyHistory;
use crate::state_machine::Fingerprint;

/// A version that no key has.
const IMPOSSIBLE: Version = Version(u64::MAX);

/// The rollback of one key, as the client requested it.
#[derive(Debug, Clone)]
pub struct RollbackStep {
    pub key: Key,
    /// The version to restore, or [`Version::ABSENT`] to delete the key.
    pub to_version: Version,
    pub if_version: Version,
    /// Replaces the version's TTL or lease. 0 means that the key never expires.
    pub ttl: Option<u32>,
}

/// The write that performs a [`RollbackStep`].
#[derive(Debug, Clone)]
pub enum Restoration {
    Delete,
    Put {
        value: Value,
        ttl: Option<TtlSeconds>,
    },
    /// Stores the value if the key is still attached to the lease, which it keeps.
    Leased {
        value: Value,
        lease: LeaseId,
    },
}

/// The outcome of the first attempt that had the rollback's request id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RollbackOutcome {
    /// The new version of each key, or [`Version::ABSENT`].
    Applied(Vec<Version>),
    /// The key of the step at this position did not have the required version or lease.
    Conflict(usize),
    /// The attempt was a fence.
    Fenced,
}

impl KeyHistory<'_> {
    /// Atomically applies one of `writes` for each of `steps`. Without `writes`, runs a fence.
    ///
    /// # Errors
    ///
    /// As [`Transactions::txn`](crate::router::Transactions::txn).
    pub async fn roll_back(
        self,
        steps: &[RollbackStep],
        writes: Option<Vec<Restoration>>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<RollbackOutcome> {
        assert!(!steps.is_empty(), "the API rejects an empty rollback");
        let fingerprint = fingerprint(steps);
        self.router.claim_id(request_id.as_ref(), || fingerprint)?;

        let txn = transaction(steps, writes);
        self.router.sample_write(txn.keys());
        let outcome = self
            .router
            .transactions()
            .coordinate_as(txn, fingerprint, request_id, deadline)
            .await?;
        rollback_outcome(&outcome, steps.len()).ok_or_else(|| {
            Error::new(Reason::Internal, format!("unexpected outcome of a rollback: {outcome:?}"))
        })
    }
}

/// Fingerprints are stored, so this encoding must not change.
fn fingerprint(steps: &[RollbackStep]) -> Fingerprint {
    let mut bytes = Vec::new();
    for RollbackStep { key, to_version, if_version, ttl } in steps {
        put_slice(&mut bytes, key.as_bytes());
        put_varint(&mut bytes, to_version.0);
        put_varint(&mut bytes, if_version.0);
        put_varint(&mut bytes, ttl.map_or(0, |ttl| u64::from(ttl) + 1));
    }
    Fingerprint::of_rollback(&bytes)
}

/// Builds the transaction. Each step has one condition at its own position, so that every attempt can
/// interpret a recorded outcome. A fence has one more.
fn transaction(steps: &[RollbackStep], writes: Option<Vec<Restoration>>) -> Txn {
    let mut txn = Txn::default();
    for RollbackStep { key, if_version, .. } in steps {
        txn.conditions.push(Condition { key: key.clone(), test: Predicate::Version(*if_version) });
    }

    let Some(writes) = writes else {
        let key = steps[0].key.clone();
        txn.conditions.push(Condition { key, test: Predicate::Version(IMPOSSIBLE) });
        return txn;
    };

    assert_eq!(writes.len(), steps.len(), "each step has one write");
    for ((step, write), condition) in steps.iter().zip(writes).zip(&mut txn.conditions) {
        let key = step.key.clone();
        txn.operations.push(match write {
            Restoration::Delete => Operation::Delete { key },
            Restoration::Put { value, ttl } => Operation::Put { key, value, ttl },
            // A touch detaches a key without changing its version, so this step checks both.
            Restoration::Leased { value, lease } => {
                condition.test = Predicate::Lease(lease);
                let update = Box::new(Update::Replace { value });
                Operation::Update { key, if_version: Some(step.if_version), update }
            }
        });
    }
    txn
}

fn rollback_outcome(outcome: &TxnOutcome, steps: usize) -> Option<RollbackOutcome> {
    let new_version = |result: &OperationResult| match result {
        OperationResult::Put(version) => Some(*version),
        OperationResult::Delete(_) => Some(Version::ABSENT),
        _ => None,
    };

    Some(match outcome {
        TxnOutcome::Done { succeeded: true, results, .. } => {
            RollbackOutcome::Applied(results.iter().map(new_version).collect::<Option<_>>()?)
        }
        TxnOutcome::Done { failed, .. } if failed.iter().any(|it| *it as usize >= steps) => {
            RollbackOutcome::Fenced
        }
        TxnOutcome::Done { failed, .. } => {
            RollbackOutcome::Conflict(*failed.iter().min()? as usize)
        }
        TxnOutcome::Refused { operation, why: OperationError::Mismatch { .. }, .. } => {
            RollbackOutcome::Conflict(*operation as usize)
        }
        TxnOutcome::Refused { .. } => return None,
    })
}
