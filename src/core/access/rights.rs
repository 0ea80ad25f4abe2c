//! A caller's permissions: the readable and writable keys, stored as sorted intervals.
//!
//! # Invariants of [`Keys`]
//!
//! * Intervals are sorted, non-empty and separated by gaps, because adjacent intervals are merged.
//! * A range is therefore covered if and only if a single interval covers it.

use kvstore_storage::engine::KeyRange;

use crate::types::FEEDS_ROOT;

/// A set of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    intervals: Vec<Interval>,
    /// The prefixes that define the set, for display.
    prefixes: Vec<String>,
}

/// The keys from `start` (inclusive) to `end` (exclusive). An `end` of `None` is unbounded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
}

impl Interval {
    fn of_prefix(prefix: &str) -> Self {
        Self { start: prefix.as_bytes().into(), end: successor(prefix.as_bytes()) }
    }

    /// Returns the intervals of `prefix`, without the keys of feeds unless the prefix is empty.
    fn granted_by(prefix: &str) -> Vec<Self> {
        let (own, feeds) = (Self::of_prefix(prefix), Self::of_prefix(FEEDS_ROOT));
        if prefix.starts_with(FEEDS_ROOT) {
            Vec::new()
        } else if prefix.is_empty() || !FEEDS_ROOT.starts_with(prefix) {
            vec![own]
        } else {
            let after = Self { start: feeds.end.expect("text has no byte 0xff"), end: own.end };
            vec![Self { start: own.start, end: Some(feeds.start) }, after]
        }
    }

    fn covers(&self, range: KeyRange<'_>) -> bool {
        *self.start <= *range.start
            && match (&self.end, range.end) {
                (None, _) => true,
                (Some(_), None) => false,
                (Some(own), Some(end)) => end <= &**own,
            }
    }
}

impl Keys {
    /// Creates the set of keys that start with any of `prefixes`. The empty prefix matches all
    /// keys. No other prefix matches the keys of feeds, because those have copies of any other keys.
    pub fn below<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Self {
        let mut prefixes: Vec<String> = prefixes.into_iter().map(str::to_owned).collect();
        prefixes.sort_unstable();
        // Drop prefixes that a shorter prefix already covers.
        prefixes.dedup_by(|next, before| next.starts_with(&**before));
        let intervals = prefixes.iter().flat_map(|prefix| Interval::granted_by(prefix));
        let mut merged: Vec<Interval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| next.start <= *end) => {
                    if let (Some(end), Some(beyond)) = (&last.end, &next.end) {
                        last.end = Some(end.max(beyond).clone());
                    } else {
                        last.end = None;
                    }
                }
                _ => merged.push(next),
            }
        }
        Self { intervals: merged, prefixes }
    }

    /// Returns the prefixes that define the set, sorted, and without any prefix that a shorter one
    /// covers.
    pub fn prefixes(&self) -> &[String] {
        &self.prefixes
    }

    /// True if the set is empty.
    pub const fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    /// True if the set contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.last_from(key).is_some_and(|it| it.end.as_ref().is_none_or(|end| key < &**end))
    }

    /// True if the set contains every key in `range`. Any non-empty set covers an empty range.
    pub fn covers(&self, range: KeyRange<'_>) -> bool {
        if range.is_empty() {
            return !self.is_empty();
        }
        self.last_from(range.start).is_some_and(|interval| interval.covers(range))
    }

    /// The last interval that begins at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<&Interval> {
        let beyond = self.intervals.partition_point(|interval| *interval.start <= *key);
        self.intervals.get(beyond.checked_sub(1)?)
    }
}

/// Returns the exclusive upper bound of all byte strings that start with `prefix`, or `None` if
/// there is no such bound.
fn successor(prefix: &[u8]) -> Option<Box<[u8]>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut beyond = prefix[..=last].to_vec();
    beyond[last] += 1;
    Some(beyond.into())
}

/// Everything that a caller may do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// The keys that may be read.
    pub read: Keys,
    /// The keys that may be written.
    pub write: Keys,
    /// True if the caller may view node status and metrics.
    pub observe: bool,
    /// True if the caller may do everything.
    pub admin: bool,
}

impl Rights {
    /// Returns all permissions.
    pub fn all() -> Self {
        let all = Keys::below([""]);
        Self { read: all.clone(), write: all, observe: true, admin: true }
    }

    /// True if no permission is granted.
    pub const fn is_empty(&self) -> bool {
        self.read.is_empty() && self.write.is_empty() && !self.observe && !self.admin
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn adjacent_prefixes_are_one_interval() {
        let keys = Keys::below(["b", "a", "ab", "d"]);
        assert_eq!(keys.intervals.len(), 2, "{keys:?}");
        assert!(keys.covers(KeyRange::new(b"a", Some(b"c"))));
        assert!(!keys.covers(KeyRange::new(b"a", Some(b"d"))) && !keys.contains(b"c"));
        assert!(Keys::below([""]).covers(KeyRange::ALL));
        assert!(!Keys::below(["a"]).covers(KeyRange::new(b"a", None)), "no end is the last key");
    }

    #[test]
    fn only_the_empty_prefix_reaches_the_keys_of_feeds() {
        for prefix in [".", ".feeds", ".feeds/", ".feeds/chunks/"] {
            assert!(!Keys::below([prefix]).contains(b".feeds/chunks/a/1"), "{prefix}");
        }
        assert!(
            [&b".a"[..], b".feeds", b".feeds0"].iter().all(|it| Keys::below(["."]).contains(it))
        );
        assert!(Keys::below([""]).contains(b".feeds/chunks/a/1"));
    }

    #[test]
    fn empty_set_does_not_cover_even_an_empty_range() {
        let nothing = KeyRange::new(b"b", Some(b"a"));
        assert!(!Keys::default().covers(nothing) && Keys::below(["x"]).covers(nothing));
    }

    /// Returns all keys of up to three letters, which is one letter longer than any prefix or range
    /// bound that the test generates.
    fn keys() -> Vec<Vec<u8>> {
        let letters = *b"abc";
        let mut keys = vec![Vec::new()];
        for length in 0..3 {
            let longer = keys.iter().filter(|key: &&Vec<u8>| key.len() == length);
            let longer = longer.flat_map(|key| letters.map(|next| [&key[..], &[next]].concat()));
            let longer: Vec<_> = longer.collect();
            keys.extend(longer);
        }
        keys
    }

    proptest! {
        #[test]
        fn a_range_is_covered_if_each_of_its_keys_is(
            prefixes in prop::collection::vec("[abc]{0,2}", 1..6),
            start in "[abc]{0,2}",
            end in prop::option::of("[abc]{0,2}"),
            prefix in "[abc]{0,2}",
        ) {
            let own = Keys::below(prefixes.iter().map(String::as_str));
            let is_own = |key: &[u8]| prefixes.iter().any(|it| key.starts_with(it.as_bytes()));
            for key in keys() {
                prop_assert_eq!(own.contains(&key), is_own(&key), "{:?}", key);
            }
            // Intersect the range with the prefix, as a range query with a prefix does.
            let beyond = successor(prefix.as_bytes());
            let start = start.as_bytes().max(prefix.as_bytes());
            let end = match (end.as_ref().map(String::as_bytes), beyond.as_deref()) {
                (Some(end), Some(beyond)) => Some(end.min(beyond)),
                (end, beyond) => end.or(beyond),
            };
            let range = KeyRange::new(start, end);
            // Also test each key with 0xff appended, to cover the gaps between the generated keys.
            // For example, `a\xff` stands for the keys just below `b`.
            let mut asked = keys();
            asked.extend(keys().into_iter().map(|key| [&key[..], b"\xff"].concat()));
            let each = asked.iter().filter(|key| range.contains(key)).all(|key| is_own(key));
            prop_assert_eq!(own.covers(range), each, "{:?} of {:?}", range, own);
        }
    }
}
