//! Key heads (abbreviated keys): 64-bit integers that decide most comparisons without loading the
//! key. If two heads differ, they are ordered like their keys.
//!
//! The top bit of a head distinguishes reserved keys (the caller's metadata, which starts with a
//! zero byte) from ordinary keys. The other bits omit common prefixes, which are estimated from the
//! previous memtable.
//!
//! * Most ordinary keys share one prefix, and their heads hold the 63 bits that follow it. A key
//!   without the prefix gets the minimum or maximum head of its kind.
//! * Reserved keys form several **families** with long prefixes, such as the entries of one index.
//!   Seven bits number the family or the gap between two families, and 56 bits come from the key.

use crate::engine::RESERVED_PREFIX;
use crate::engine::lsm::key::common_prefix;

/// Minimum number of sampled ordinary keys needed to estimate their common prefix.
const KEYS_MIN: usize = 8;

/// Minimum number of sampled keys in a family.
const FAMILY_KEYS_MIN: usize = 4;

/// The families and the gaps around them must be numbered in seven bits.
const FAMILIES_MAX: usize = 63;

/// Most sampled neighbors in a family differ within this many bytes after its prefix. The other
/// bytes of a head are needed for the many keys between two samples.
const DISTINCT_BYTES: usize = 4;

/// Abbreviates keys to 64-bit integers for fast comparison, omitting common prefixes.
#[derive(Debug, Clone, Default)]
pub(super) struct Heads {
    /// The common prefix of ordinary keys.
    shared: Box<[u8]>,
    /// The prefixes of the families, in ascending order. None is a prefix of another.
    families: Vec<Box<[u8]>>,
}

impl Heads {
    /// Chooses the families, and the prefix that the middle half of the ordinary keys share.
    /// `sample` must be sorted.
    pub(super) fn from_sample(sample: &[&[u8]]) -> Self {
        let (reserved, ordinary) = sample.split_at(sample.partition_point(|key| !is_ordinary(key)));
        let mut heads = Self::default();

        if ordinary.len() >= KEYS_MIN {
            let early = ordinary[ordinary.len() / 4];
            let late = ordinary[ordinary.len() * 3 / 4];
            heads.shared = early[..common_prefix(early, late)].into();
        }

        let mut reserved = reserved.to_vec();
        reserved.dedup();
        heads.add_families(&reserved);
        heads
    }

    #[inline]
    pub(super) fn of(&self, key: &[u8]) -> u64 {
        if !is_ordinary(key) {
            return self.of_reserved(key);
        }

        let within = match key.strip_prefix(&*self.shared) {
            Some(rest) => prefix_of(rest),
            None if *key < *self.shared => 0,
            None => u64::MAX,
        };
        1 << 63 | within >> 1
    }

    fn of_reserved(&self, key: &[u8]) -> u64 {
        let position = self.families.partition_point(|prefix| **prefix <= *key);
        let family = self.families[..position].last();

        let (number, rest) = match family.and_then(|prefix| key.strip_prefix(&**prefix)) {
            Some(rest) => (2 * position - 1, rest),
            None => (2 * position, key.get(1..).unwrap_or_default()),
        };
        (number as u64) << 56 | prefix_of(rest) >> 8
    }

    /// Adds the sorted and distinct `keys` as one family, or else divides them as a radix tree does.
    fn add_families(&mut self, keys: &[&[u8]]) {
        if keys.len() < FAMILY_KEYS_MIN || self.families.len() == FAMILIES_MAX {
            return;
        }

        let length = common_prefix(keys[0], keys[keys.len() - 1]);
        let neighbors = keys.windows(2).map(|pair| common_prefix(pair[0], pair[1]));
        let ties = neighbors.filter(|shared| *shared >= length + DISTINCT_BYTES).count();
        if ties <= keys.len() / 8 {
            return self.families.push(keys[0][..length].into());
        }

        for part in keys.chunk_by(|a, b| a.get(length) == b.get(length)) {
            self.add_families(part);
        }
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
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn heads_order_long_reserved_and_ordinary_keys() {
        let family = |name: &'static str| (10..90).map(move |n| format!("{name}/00000000/{n}"));
        let names = ["\0history", "\0index/00000001/done", "\0index/00000001/open", "document"];
        let keys: Vec<_> = names.into_iter().flat_map(family).collect();
        let mut keys: Vec<_> = keys.iter().map(String::as_bytes).collect();
        let heads = Heads::from_sample(&keys);
        assert!(keys.is_sorted_by(|a, b| heads.of(a) < heads.of(b)));
        keys.extend([&b""[..], b"\0", b"\0z", b"\x01", b"document", b"\xff\xff"]);
        keys.sort_unstable();
        assert!(keys.is_sorted_by_key(|key| heads.of(key)));
    }

    proptest! {
        #[test]
        fn heads_preserve_the_order_of_keys_outside_the_sample(
            paths in vec(vec(0usize..4, 0..7), 0..600),
            interval in 1usize..6,
        ) {
            let parts: [&[u8]; 4] = [b"\0", b"\0\0\0\0\0", b"a", b"\xff\xff\xff\xff\xff"];
            let key = |path: &Vec<usize>| path.iter().flat_map(|part| parts[*part]).copied().collect();
            let mut keys: Vec<Vec<u8>> = paths.iter().map(key).collect();
            keys.sort_unstable();

            let sample: Vec<_> = keys.iter().step_by(interval).map(Vec::as_slice).collect();
            let heads = Heads::from_sample(&sample);
            prop_assert!(keys.is_sorted_by_key(|key| heads.of(key)));
        }
    }
}
