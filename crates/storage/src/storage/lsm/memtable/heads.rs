//! Key heads (abbreviated keys): 64-bit integers that decide most comparisons without loading the
//! key. If two heads differ, they are ordered like their keys.
//!
//! The top bit of a head distinguishes reserved keys (the caller's metadata, which starts with a
//! zero byte) from ordinary keys. Most keys of each kind share a prefix, which is estimated from
//! the previous memtable. The remaining 63 bits are the key bits that follow this prefix. A key
//! without the prefix gets the minimum or maximum head of its kind.

use crate::storage::RESERVED_PREFIX;
use crate::storage::lsm::key::common_prefix;

/// Minimum number of sampled keys needed to estimate a common prefix. Reserved (metadata) keys and
/// ordinary keys are counted separately.
const KEYS_MIN: usize = 8;

/// Abbreviates keys to 64-bit integers for fast comparison, omitting the prefix that most keys
/// share.
#[derive(Debug, Clone, Default)]
pub(super) struct Heads {
    /// The common prefix of reserved keys, and the common prefix of ordinary keys.
    shared: [Box<[u8]>; 2],
}

impl Heads {
    /// Chooses the prefix shared by the middle half of the sampled keys, separately for reserved
    /// (metadata) keys and for ordinary keys. `sample` must be sorted.
    pub(super) fn from_sample(sample: &[&[u8]]) -> Self {
        let (reserved, others) = sample.split_at(sample.partition_point(|key| !is_ordinary(key)));
        let shared = [reserved, others].map(|keys| {
            if keys.len() < KEYS_MIN {
                return Box::default();
            }
            let (early, late) = (keys[keys.len() / 4], keys[keys.len() * 3 / 4]);
            early[..common_prefix(early, late)].into()
        });
        Self { shared }
    }

    #[inline]
    pub(super) fn of(&self, key: &[u8]) -> u64 {
        let kind = is_ordinary(key);
        let shared = &*self.shared[usize::from(kind)];
        let within = match key.strip_prefix(shared) {
            Some(rest) => prefix_of(rest),
            None if key < shared => 0,
            None => u64::MAX,
        };
        u64::from(kind) << 63 | within >> 1
    }
}

/// True if the key sorts after all reserved keys.
#[inline]
fn is_ordinary(key: &[u8]) -> bool {
    key.first().is_some_and(|first| *first > RESERVED_PREFIX)
}

/// Returns the first eight bytes of a key as an order-preserving integer.
#[inline]
fn prefix_of(key: &[u8]) -> u64 {
    if let Some(head) = key.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_order_long_reserved_and_ordinary_keys() {
        let family = |name: &'static str| (10..90).map(move |n| format!("{name}/00000000/{n}"));
        let keys: Vec<_> = family("\0history").chain(family("document")).collect();
        let mut keys: Vec<_> = keys.iter().map(String::as_bytes).collect();
        let heads = Heads::from_sample(&keys);
        assert!(keys.is_sorted_by(|a, b| heads.of(a) < heads.of(b)));
        keys.extend([&b""[..], b"\0", b"\0z", b"\x01", b"document", b"\xff\xff"]);
        keys.sort_unstable();
        assert!(keys.is_sorted_by_key(|key| heads.of(key)));
    }
}
