//! Maps etcd's binary keys to native keys, which are text.
//!
//! Each byte becomes the code point with the same number (Latin-1), which preserves order and
//! prefixes. A byte above 127 takes two bytes of UTF-8.

use std::borrow::Cow;

use crate::types::{KEY_BYTES_MAX, Key};

/// One key, or a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySpan {
    /// A single key.
    One(Key),
    /// A range of native keys, which is empty unless `start` precedes `end`.
    Range {
        /// The inclusive start.
        start: Vec<u8>,
        /// The exclusive end, or `None` for an unbounded range.
        end: Option<Vec<u8>>,
    },
}

/// Returns the native key for an etcd key, or `None` if that would be empty or too long.
pub fn native_key(key: &[u8]) -> Option<Key> {
    Key::new(native_text(key)).ok()
}

/// Returns the etcd key for a native key for which [`is_etcd_key`] holds.
pub fn etcd_key(key: &Key) -> Cow<'_, [u8]> {
    if key.as_str().is_ascii() {
        return key.as_bytes().into();
    }

    debug_assert!(is_etcd_key(key), "etcd mode stores only Latin-1 keys");
    key.as_str().chars().map(|character| u8::try_from(character).unwrap_or(u8::MAX)).collect()
}

/// True if each character of a native key stands for a byte.
pub fn is_etcd_key(key: &Key) -> bool {
    key.as_str().chars().all(|character| u8::try_from(character).is_ok())
}

/// Bytes past the length of the longest key are dropped, because they affect no comparison with a key.
fn native_text(key: &[u8]) -> String {
    key.iter().take(KEY_BYTES_MAX + 1).copied().map(char::from).collect()
}

impl KeySpan {
    /// Converts etcd's `key` and `range_end`. An empty `range_end` selects one key, and a single
    /// zero byte means unbounded.
    pub fn from_etcd(key: &[u8], range_end: &[u8]) -> Self {
        let bound = |key| {
            let mut bound = native_text(key).into_bytes();
            bound.truncate(KEY_BYTES_MAX + 1);
            bound
        };

        match range_end {
            // A key that cannot be stored selects nothing.
            [] => native_key(key)
                .map_or(Self::Range { start: Vec::new(), end: Some(Vec::new()) }, Self::One),
            [0] => Self::Range { start: bound(key), end: None },
            end => Self::Range { start: bound(key), end: Some(bound(end)) },
        }
    }

    /// True if the span includes the native key with these bytes.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(only) => only.as_bytes() == key,
            Self::Range { start, end } => {
                key >= &start[..] && end.as_deref().is_none_or(|end| key < end)
            }
        }
    }

    /// True unless the span is a single key.
    pub const fn is_range(&self) -> bool {
        matches!(self, Self::Range { .. })
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::One(key) => key.as_bytes().len(),
            Self::Range { start, end } => start.len() + end.as_ref().map_or(0, Vec::len),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(vec![0, 1, b'a', 0x7f, 0x80, 0xc3, 0xff]), 1..4)
    }

    proptest! {
        #[test]
        fn spans_select_the_same_keys_as_in_etcd(key in keys(), start in keys(), end in keys()) {
            let native = native_key(&key).expect("a short key");
            prop_assert_eq!(&etcd_key(&native)[..], &key[..]);

            let is_in_range = key >= start && (end == [0] || key < end);
            prop_assert_eq!(KeySpan::from_etcd(&start, &end).contains(native.as_bytes()), is_in_range);
            prop_assert_eq!(KeySpan::from_etcd(&start, &[]).contains(native.as_bytes()), key == start);
        }
    }

    #[test]
    fn bounds_may_be_longer_than_any_key() {
        let longest = [b'k'; KEY_BYTES_MAX];
        let longer = [b'k'; 3 * KEY_BYTES_MAX];

        assert!(KeySpan::from_etcd(b"a", &longer).contains(&longest));
        assert!(!KeySpan::from_etcd(&longer, &[0]).contains(&longest));
        assert!(!KeySpan::from_etcd(&longer, &[]).contains(&longest));
        assert_eq!(native_key(&[0x80; KEY_BYTES_MAX / 2 + 1]), None);
    }
}
