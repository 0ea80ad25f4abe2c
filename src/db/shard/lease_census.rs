//! Counts a shard's leases by owner, in bounded memory, with the Misra-Gries heavy hitters algorithm.

use std::collections::BTreeMap;

/// Maximum number of owners in a census.
pub(crate) const OWNERS_MAX: usize = 256;

/// The number of leases in a shard, and their largest owners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseCensus {
    pub(crate) total: u64,
    /// The counts are exact for up to [`OWNERS_MAX`] owners. With more owners, each count is too low
    /// by at most `total / OWNERS_MAX`.
    pub owners: BTreeMap<String, u64>,
}

impl LeaseCensus {
    /// Counts one lease.
    pub(super) fn add(&mut self, owner: String) {
        self.total += 1;
        *self.owners.entry(owner).or_default() += 1;

        if self.owners.len() > OWNERS_MAX {
            self.owners.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// Returns the number of leases that do not belong to `owner`.
    pub(crate) fn others(&self, owner: &str) -> u64 {
        self.total.saturating_sub(self.owners.get(owner).copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_owner_is_found_among_many_small_owners() {
        let mut census = LeaseCensus::default();
        for number in 0..10_000 {
            census.add(if number % 10 == 9 { "large".to_owned() } else { number.to_string() });
            assert!(census.owners.len() <= OWNERS_MAX);
        }

        assert!((9_000..9_040).contains(&census.others("large")), "{census:?}");
    }
}
