//! The outcomes of writes that a quota rejects, and the error that clients receive.
//!
//! A violation is encoded as its quota and tenant (slices), a flag for the key limit (1), and the
//! limit and the usage (varints).

use std::time::Duration;

use super::fields::{read_bool, read_text};
use super::{OperationError, TxnStepResult};
use crate::error::Error;
use crate::types::Version;
use crate::util::coding::{Cursor, put_slice, put_varint};

/// Exceeds the usual deadlines, so that released clients do not retry either.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// The result of a transaction's operation that a quota rejects. The released [`OperationError`]
/// cannot gain a variant, and a real mismatch has two different versions. This value is never
/// recorded under a request id, and never reaches a client.
pub const OVER_QUOTA: OperationError =
    OperationError::Mismatch { expected: Version::ABSENT, actual: Version::ABSENT };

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

/// The result of a Prepare step in which some operations have the result [`OVER_QUOTA`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedOverQuota {
    /// The result of the step, which has locked its keys as usual.
    pub result: TxnStepResult,
    /// The first violation in each branch.
    pub violations: [Option<QuotaViolation>; 2],
}

impl QuotaViolation {
    /// Returns the error for the client.
    pub fn error(&self) -> Error {
        let Self { quota, tenant, limit, max, used } = self;
        let unit = match limit {
            QuotaLimit::Bytes => "bytes",
            QuotaLimit::Keys => "keys",
        };

        let message = format!(
            "the tenant {tenant:?} uses {used} {unit}, and the quota {quota:?} allows {max}; delete some of its data, or raise the limit with `kvstore quota set`"
        );
        Error::tenant_full(message, RETRY_AFTER)
            .with("quota", quota)
            .with("tenant", tenant)
            .with("limit", unit)
            .with("max", max)
            .with("used", used)
    }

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

impl PreparedOverQuota {
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        self.result.put(buffer);
        for violation in &self.violations {
            buffer.push(violation.is_some().into());
            if let Some(violation) = violation {
                violation.put(buffer);
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let result = TxnStepResult::read(cursor)?;

        let mut violations = [None, None];
        for violation in &mut violations {
            if read_bool(cursor)? {
                *violation = Some(QuotaViolation::read(cursor)?);
            }
        }
        Some(Self { result, violations })
    }
}
