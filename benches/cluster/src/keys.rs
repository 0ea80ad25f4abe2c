//! Generates keys, values and their random order from one seed, so that both systems get the same
//! workload.

use bytes::Bytes;

/// Length of a value in bytes.
pub const VALUE_BYTES: usize = 100;

/// Length of a key in bytes.
pub const KEY_BYTES: usize = 20;

/// A key that looks random: `user` and 16 hexadecimal digits.
pub fn key(index: u64) -> String {
    format!("user{:016x}", scramble(index))
}

/// Number of keys in a key group.
pub const GROUP_KEYS: u64 = 20;

/// A key whose first segment names its key group. Each run of [`GROUP_KEYS`] indexes is a group.
pub fn grouped_key(index: u64) -> String {
    format!("t{:016x}/{:02}", scramble(index / GROUP_KEYS), index % GROUP_KEYS)
}

/// An end key for range reads, which sorts after every generated key.
pub const END: &str = "user~";

/// Returns the indexes `0..count`, sorted by their keys.
pub fn in_order(count: u64) -> Vec<u64> {
    let mut indexes: Vec<u64> = (0..count).collect();
    indexes.sort_unstable_by_key(|index| scramble(*index));
    indexes
}

/// A bijective hash (the SplitMix64 finaliser).
const fn scramble(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// A fast pseudorandom generator for choosing keys.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        scramble(self.0)
    }

    /// Returns a number in `0..end`.
    pub const fn below(&mut self, end: u64) -> u64 {
        ((self.next() as u128 * end as u128) >> 64) as u64
    }
}

/// Generates a value for the key with this index: [`VALUE_BYTES`] bytes of JSON that contain the
/// index, padded with random letters.
pub fn value(index: u64, random: &mut Random) -> Bytes {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut text = head(index).into_bytes();
    let mut bits = 0;
    for at in text.len()..VALUE_BYTES - 2 {
        if at % 8 == 0 || bits == 0 {
            bits = random.next();
        }
        text.push(LETTERS[usize::from(bits.to_le_bytes()[0]) % LETTERS.len()]);
        bits >>= 6;
    }
    text.extend_from_slice(b"\"}");
    text.into()
}

/// Returns the prefix of every value for the key with this index.
fn head(index: u64) -> String {
    format!("{{\"index\":{index},\"text\":\"")
}

/// True if `value` was generated for the key with this index.
pub fn is_value(index: u64, value: &[u8]) -> bool {
    value.len() == VALUE_BYTES && value.starts_with(head(index).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_their_lengths_and_values_name_their_key() {
        let mut random = Random::new(7);
        for index in [0, 9, 99_999, 1_000_000_000] {
            assert_eq!(key(index).len(), KEY_BYTES);
            assert_eq!(grouped_key(index).len(), KEY_BYTES);
            let value = value(index, &mut random);
            assert!(is_value(index, &value), "{value:?}");
            assert!(!is_value(index + 1, &value), "{value:?}");
            assert!(value.is_ascii() && value.starts_with(b"{") && value.ends_with(b"\"}"));
        }
    }

    #[test]
    fn indexes_in_order_have_ascending_keys_below_the_end() {
        let keys: Vec<String> = in_order(1_000).into_iter().map(key).collect();
        assert_eq!(keys.len(), 1_000);
        assert!(keys.is_sorted() && keys.iter().all(|key| key.as_str() < END));
    }
}
