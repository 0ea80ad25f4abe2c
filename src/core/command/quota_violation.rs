//! The outcomes of writes that a quota rejects.
//!
//! | item | bytes |
//! |---|---|
//! | violation | quota and tenant (slices), flags (1): bit 0 the key limit, bit 1 history; the limit, the usage, and with bit 1 the history's bytes (varints) |
//! | findings of a branch | flags (1); with bit 0 an operation's position (varint) and its violation; with bit 1 the number of balances, each: a violation and the growth (8) |

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::Outcome;
use super::fields::{read_many, read_text};

const IS_KEY_LIMIT: u8 = 1;
const HAS_HISTORY: u8 = 2;

const HAS_VIOLATION: u8 = 1;
const HAS_BALANCES: u8 = 2;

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
    /// The part of `used` that is key history, or 0.
    pub history_bytes: u64,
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

/// The sum of a transaction's effects on the count that a full tenant has exhausted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaBalance {
    /// The tenant and its limit. This is the error if `growth` is positive.
    pub violation: QuotaViolation,
    /// The number of keys or bytes that the operations add.
    pub growth: i64,
}

/// What full tenants imply for a transaction's success branch, and for its failure branch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuotaFindings {
    /// The first operation that is rejected whatever the other operations do.
    pub violations: [Option<OperationViolation>; 2],
    /// One balance per tenant and limit.
    pub balances: [Vec<QuotaBalance>; 2],
}

impl QuotaViolation {
    /// True if both violations concern the same limit of the same tenant.
    pub fn has_limit_of(&self, other: &Self) -> bool {
        self.limit == other.limit && self.tenant == other.tenant
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        let has_history = self.history_bytes > 0;
        put_slice(buffer, self.quota.as_bytes());
        put_slice(buffer, self.tenant.as_bytes());
        buffer.push(
            flag(self.limit == QuotaLimit::Keys, IS_KEY_LIMIT) | flag(has_history, HAS_HISTORY),
        );

        put_varint(buffer, self.max);
        put_varint(buffer, self.used);
        if has_history {
            put_varint(buffer, self.history_bytes);
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let quota = read_text(cursor)?.to_owned();
        let tenant = read_text(cursor)?.to_owned();
        let flags = cursor.u8().filter(|flags| *flags <= IS_KEY_LIMIT | HAS_HISTORY)?;

        Some(Self {
            quota,
            tenant,
            limit: if flags & IS_KEY_LIMIT == 0 { QuotaLimit::Bytes } else { QuotaLimit::Keys },
            max: cursor.varint()?,
            used: cursor.varint()?,
            history_bytes: if flags & HAS_HISTORY == 0 { 0 } else { cursor.varint()? },
        })
    }
}

const fn flag(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

impl From<QuotaViolation> for Outcome {
    fn from(violation: QuotaViolation) -> Self {
        Self::OverQuota(Box::new(violation))
    }
}

impl QuotaFindings {
    /// True if neither branch affects a full tenant.
    pub fn is_empty(&self) -> bool {
        self.violations.iter().all(Option::is_none) && self.balances.iter().all(Vec::is_empty)
    }

    /// Records the violation of an operation, unless an earlier operation of `branch` has one.
    pub fn add(&mut self, branch: usize, position: u32, violation: QuotaViolation) {
        if self.violations[branch].as_ref().is_none_or(|first| position < first.position) {
            self.violations[branch] = Some(OperationViolation { position, violation });
        }
    }

    /// Returns the total size of the quotas' and tenants' names, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let rejected = self.violations.iter().flatten().map(|it| &it.violation);
        let balanced = self.balances.iter().flatten().map(|it| &it.violation);
        rejected.chain(balanced).map(|it| it.quota.len() + it.tenant.len()).sum()
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        for (rejected, balances) in self.violations.iter().zip(&self.balances) {
            let has_balances = !balances.is_empty();
            buffer.push(flag(rejected.is_some(), HAS_VIOLATION) | flag(has_balances, HAS_BALANCES));
            if let Some(OperationViolation { position, violation }) = rejected {
                put_varint(buffer, (*position).into());
                violation.put(buffer);
            }

            if has_balances {
                put_varint(buffer, balances.len() as u64);
            }
            for QuotaBalance { violation, growth } in balances {
                violation.put(buffer);
                buffer.extend_from_slice(&growth.to_le_bytes());
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut findings = Self::default();
        for branch in 0..2 {
            let flags = cursor.u8().filter(|flags| *flags <= HAS_VIOLATION | HAS_BALANCES)?;
            if flags & HAS_VIOLATION != 0 {
                let position = u32::try_from(cursor.varint()?).ok()?;
                findings.add(branch, position, QuotaViolation::read(cursor)?);
            }

            if flags & HAS_BALANCES != 0 {
                findings.balances[branch] = read_many(cursor, |cursor| {
                    let violation = QuotaViolation::read(cursor)?;
                    Some(QuotaBalance { violation, growth: cursor.u64()?.cast_signed() })
                })?;
            }
        }
        Some(findings)
    }
}

impl QuotaBalance {
    /// Adds the balance to that of the same limit in `balances`, or appends it.
    pub fn add_to(self, balances: &mut Vec<Self>) {
        match balances.iter_mut().find(|it| it.violation.has_limit_of(&self.violation)) {
            Some(known) => known.growth = known.growth.saturating_add(self.growth),
            None => balances.push(self),
        }
    }
}
