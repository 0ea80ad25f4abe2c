//! Compares a tenant's usage with its quota.

use kvstore_core::cluster::Quota;
use kvstore_core::command::QuotaMark;

use crate::state_machine::quotas::rows::TenantRow;

/// The share of a limit from which a tenant is filling.
const FILLING_PERCENT: u128 = 80;

/// How close a tenant is to a limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fullness {
    #[default]
    Low,
    Filling,
    Full,
}

/// A tenant's usage of each limit that it has reached. A mark is replaced only if this changes, so
/// overwrites at the key limit cause no commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReachedLimits {
    bytes: Option<u64>,
    keys: Option<u64>,
}

impl ReachedLimits {
    pub(crate) fn of(quota: &Quota, used: QuotaMark) -> Self {
        Self {
            bytes: quota.max_bytes.is_some_and(|limit| used.bytes >= limit).then_some(used.bytes),
            keys: quota.max_keys.is_some_and(|limit| used.keys >= limit).then_some(used.keys),
        }
    }

    pub(crate) const fn any(self) -> bool {
        self.bytes.is_some() || self.keys.is_some()
    }
}

impl Fullness {
    /// A tenant without data is `Low` even under a limit of 0, which each shard enforces alone.
    pub(crate) fn of(quota: &Quota, used: QuotaMark) -> Self {
        if !fills_share(quota, used, 1) {
            Self::Low
        } else if ReachedLimits::of(quota, used).any() {
            Self::Full
        } else {
            Self::Filling
        }
    }
}

/// Returns the usage that the shard of `row` enforces: the larger of its counters and its mark.
pub(crate) fn known_usage(row: &TenantRow) -> QuotaMark {
    let mark = row.mark.unwrap_or_default();
    QuotaMark {
        keys: row.usage.keys.max(mark.keys),
        bytes: row.usage.bytes.max(mark.bytes),
        ..mark
    }
}

/// True if the tenant has a mark in the shard of `row`, or is filling that shard's equal share of
/// its quota. By the pigeonhole principle, a filling tenant is notable in at least one of the `shards`.
pub(crate) fn is_notable(row: &TenantRow, quota: Option<&Quota>, shards: u32) -> bool {
    row.mark.is_some() || quota.is_some_and(|quota| fills_share(quota, known_usage(row), shards))
}

fn fills_share(quota: &Quota, used: QuotaMark, shares: u32) -> bool {
    let fills = |used: u64, limit: Option<u64>| {
        let percent = u128::from(used) * u128::from(shares) * 100;
        used > 0 && limit.is_some_and(|limit| percent >= u128::from(limit) * FILLING_PERCENT)
    };
    fills(used.bytes, quota.max_bytes) || fills(used.keys, quota.max_keys)
}
