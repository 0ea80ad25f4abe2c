//! The outcomes of writes that a quota rejects.
//!
//! A violation is encoded as its quota and tenant (slices), a flag for the key limit (1), and the
//! limit and the usage (varints). Each branch of a transaction has a flag (1) and, if that is set,
//! the operation's position (varint) and its violation.

use super::fields::{read_bool, read_text};
use super::{Outcome, TxnStepResult};
use crate::util::coding::{Cursor, put_slice, put_varint};

/// One of the limits of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaLimit {
    /// The limit on bytes.
    Bytes,
    /// The limit on the number of keys.
    Keys,
}

/// The reason why a quota rejects a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaViolation {
    /// The quota's prefix or pattern.
    pub quota: String,
    /// The tenant's prefix.
    pub tenant: String,
    /// The limit that the tenant has reached.
    pub limit: QuotaLimit,
    /// The value of that limit.
    pub max: u64,
    /// The tenant's usage, as far as the shard knows it.
    pub used: u64,
}

/// An operation of a cross-shard transaction that a participant's quota rejects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationViolation {
    /// The operation's position in its branch: of the sub-transaction in the result of a Prepare,
    /// and of the entire transaction in a Commit.
    pub position: u32,
    /// The reason for the rejection.
    pub violation: QuotaViolation,
}

/// The first violation in a transaction's success branch, and in its failure branch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BranchViolations(pub [Option<OperationViolation>; 2]);

/// The result of a Prepare step in which a quota rejects some operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedOverQuota {
    /// The result of the step, which has locked its keys as usual.
    pub result: TxnStepResult,
    /// A branch with a violation lacks write intents, so the Commit must carry these.
    pub violations: BranchViolations,
}

impl QuotaViolation {
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        put_slice(buffer, self.quota.as_bytes());
        put_slice(buffer, self.tenant.as_bytes());
        buffer.push((self.limit == QuotaLimit::Keys).into());
        put_varint(buffer, self.max);
        put_varint(buffer, self.used);
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            quota: read_text(cursor)?.to_owned(),
            tenant: read_text(cursor)?.to_owned(),
            limit: if read_bool(cursor)? { QuotaLimit::Keys } else { QuotaLimit::Bytes },
            max: cursor.varint()?,
            used: cursor.varint()?,
        })
    }
}

impl From<QuotaViolation> for Outcome {
    fn from(violation: QuotaViolation) -> Self {
        Self::OverQuota(Box::new(violation))
    }
}

impl BranchViolations {
    /// True if neither branch has a violation.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// Records the violation of an operation, unless an earlier operation of `branch` has one.
    pub fn add(&mut self, branch: usize, position: u32, violation: QuotaViolation) {
        if self.0[branch].as_ref().is_none_or(|first| position < first.position) {
            self.0[branch] = Some(OperationViolation { position, violation });
        }
    }

    /// Returns the total size of the quotas' and tenants' names, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.0.iter().flatten().map(|it| it.violation.quota.len() + it.violation.tenant.len()).sum()
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        for branch in &self.0 {
            buffer.push(branch.is_some().into());
            if let Some(OperationViolation { position, violation }) = branch {
                put_varint(buffer, (*position).into());
                violation.put(buffer);
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut violations = Self::default();
        for branch in 0..2 {
            if read_bool(cursor)? {
                let position = u32::try_from(cursor.varint()?).ok()?;
                violations.add(branch, position, QuotaViolation::read(cursor)?);
            }
        }
        Some(violations)
    }
}

impl PreparedOverQuota {
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        self.result.put(buffer);
        self.violations.put(buffer);
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            result: TxnStepResult::read(cursor)?,
            violations: BranchViolations::read(cursor)?,
        })
    }
}
