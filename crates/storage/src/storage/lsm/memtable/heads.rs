//! Heads of keys: numbers that decide most comparisons. Heads that differ are ordered like their
//! keys.
//!
//! The first bit of a head tells reserved keys from the others. Most keys of one kind have the same
//! beginning, which they share with the memtable before. The other 63 bits follow that beginning.
//! A key with another beginning has the least or the greatest head of its kind.

use crate::storage::RESERVED_PREFIX;
use crate::storage::lsm::key::common_prefix;

/// Fewest keys of a kind that tell its common beginning.
const KEYS_MIN: usize = 8;

/// See the [module](self).
#[derive(Debug, Clone, Default)]
pub(super) struct Heads {
    /// The beginning of reserved keys, and that of the others.
    shared: [Box<[u8]>; 2],
}

impl Heads {
    /// Leaves out the common beginning of the middle half of each kind. `sample` is in order.
    pub(super) fn suited_to(sample: &[&[u8]]) -> Self {
        let (reserved, others) = sample.split_at(sample.partition_point(|key| !is_other(key)));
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
        let kind = is_other(key);
        let shared = &*self.shared[usize::from(kind)];
        let within = match key.strip_prefix(shared) {
            Some(rest) => prefix_of(rest),
            None if key < shared => 0,
            None => u64::MAX,
        };
        u64::from(kind) << 63 | within >> 1
    }
}

/// True if the key comes after all reserved keys.
#[inline]
fn is_other(key: &[u8]) -> bool {
    key.first().is_some_and(|first| *first > RESERVED_PREFIX)
}

/// Returns the first eight bytes of a key as a number of the same order.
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
    fn heads_of_two_kinds_tell_long_keys_apart_in_order() {
        let family = |name: &'static str| (10..90).map(move |n| format!("{name}/00000000/{n}"));
        let keys: Vec<_> = family("\0history").chain(family("document")).collect();
        let mut keys: Vec<_> = keys.iter().map(String::as_bytes).collect();
        let heads = Heads::suited_to(&keys);
        assert!(keys.is_sorted_by(|a, b| heads.of(a) < heads.of(b)));
        keys.extend([&b""[..], b"\0", b"\0z", b"\x01", b"document", b"\xff\xff"]);
        keys.sort_unstable();
        assert!(keys.is_sorted_by_key(|key| heads.of(key)));
    }
}
