//! Key groups: hashing only the leading segments of a key, so that related keys share a shard.
//!
//! The idea is that of a partition key. The rule can change only while the cluster has a single
//! shard.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ring::key_hash;

/// The rule that assigns each key to a group. All keys of a group are in the same shard.
///
/// With two segments and the delimiter `/`, the keys `tenants/acme` and `tenants/acme/orders/7`
/// are both in the group `tenants/acme`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyGroups {
    /// The ASCII punctuation character that separates the segments of a key.
    pub delimiter: char,
    /// The number of leading segments that name the group, from 1 to [`Self::SEGMENTS_MAX`].
    pub segments: u8,
}

impl KeyGroups {
    /// The largest number of segments in a rule.
    pub const SEGMENTS_MAX: u8 = 16;

    /// Validates a rule from a setting or a request.
    ///
    /// # Errors
    ///
    /// Returns a message with the allowed values if either argument is invalid.
    pub fn new(delimiter: &str, segments: u32) -> Result<Self, String> {
        let delimiter =
            delimiter.parse().ok().filter(char::is_ascii_punctuation).ok_or_else(|| {
                format!(
                    "the key group delimiter must be one ASCII punctuation character, \
                 not {delimiter:?}"
                )
            })?;
        match u8::try_from(segments) {
            Ok(segments @ 1..=Self::SEGMENTS_MAX) => Ok(Self { delimiter, segments }),
            _ => Err(format!(
                "a key group must have 1 to {} segments, not {segments}",
                Self::SEGMENTS_MAX
            )),
        }
    }

    /// Returns the group of `key`: the part before its `segments`-th delimiter, or the whole key if
    /// it has fewer delimiters.
    pub fn group(self, key: &[u8]) -> &[u8] {
        self.group_of_prefix(key).unwrap_or(key)
    }

    /// Returns the group of all keys that start with `prefix`, if they share one.
    ///
    /// The prefix must include the delimiter after the group, because `tenants/acme` also matches
    /// the keys of `tenants/acme2`.
    pub fn group_of_prefix(self, prefix: &[u8]) -> Option<&[u8]> {
        let mut delimiters =
            prefix.iter().enumerate().filter(|(_, byte)| char::from(**byte) == self.delimiter);
        let (end, _) = delimiters.nth(usize::from(self.segments).checked_sub(1)?)?;
        Some(&prefix[..end])
    }

    /// Returns the group of all keys in `[start, end)`, if the range lies within a group's prefix.
    pub fn group_of_range<'k>(self, start: &'k [u8], end: &[u8]) -> Option<&'k [u8]> {
        let group = self.group_of_prefix(start)?;
        // The first key after those that start with `acme/` is `acme0`.
        let successor = [start[group.len()].checked_add(1)?];
        (end.strip_prefix(group)? <= successor.as_slice()).then_some(group)
    }
}

impl fmt::Display for KeyGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.segments == 1 { "" } else { "s" };
        write!(f, "{} segment{plural} delimited by {:?}", self.segments, self.delimiter)
    }
}

/// Returns the hash that determines the shard of `key`: the hash of its group, or of the whole key
/// in a cluster without key groups.
pub fn placement_hash(key: &[u8], groups: Option<KeyGroups>) -> u64 {
    key_hash(groups.map_or(key, |groups| groups.group(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: KeyGroups = KeyGroups { delimiter: '/', segments: 2 };

    #[test]
    fn only_the_leading_segments_are_hashed() {
        for (key, group) in [
            ("tenants/acme/orders/7", "tenants/acme"),
            ("tenants/acme/", "tenants/acme"),
            ("tenants/acme", "tenants/acme"),
            ("tenants", "tenants"),
            ("/tenants/acme", "/tenants"),
            ("///", "/"),
            ("ü/é/x", "ü/é"),
        ] {
            assert_eq!(RULE.group(key.as_bytes()), group.as_bytes(), "{key}");
            assert_eq!(placement_hash(key.as_bytes(), Some(RULE)), key_hash(group.as_bytes()));
            assert_eq!(placement_hash(key.as_bytes(), None), key_hash(key.as_bytes()));
        }
    }

    #[test]
    fn range_has_a_group_only_within_the_prefix_of_the_group() {
        for (start, end, within) in [
            ("t/a/", "t/a0", true),
            ("t/a/1", "t/a/9", true),
            ("t/a/", "t/a00", false),
            ("t/a/", "t/b", false),
            ("t/a", "t/a/9", false),
            ("t/a/", "", false),
        ] {
            let group = RULE.group_of_range(start.as_bytes(), end.as_bytes());
            assert_eq!(group, within.then_some(b"t/a".as_slice()), "{start} to {end}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        assert_eq!(KeyGroups::new("/", 2), Ok(RULE));
        assert!(KeyGroups::new(":", 16).is_ok());
        for (delimiter, segments) in
            [("", 1), ("//", 1), ("a", 1), (" ", 1), ("§", 1), ("/", 0), ("/", 17), ("/", 257)]
        {
            assert!(KeyGroups::new(delimiter, segments).is_err(), "{delimiter:?}, {segments}");
        }
    }
}
