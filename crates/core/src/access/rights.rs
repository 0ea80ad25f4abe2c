//! The rights of a caller: the keys that it may read and write, as sorted intervals.
//!
//! # Invariants of [`Keys`]
//!
//! * Intervals are sorted, not empty, and have a gap between them: adjacent ones are merged.
//! * A range is therefore covered exactly if one interval covers it.

use crate::storage::KeyRange;

/// A set of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    intervals: Vec<Interval>,
    /// The prefixes from which the set was made, for people.
    prefixes: Vec<String>,
}

/// The keys from `start` to before `end`; `None` includes the last key of all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
}

impl Interval {
    fn of_prefix(prefix: &str) -> Self {
        Self { start: prefix.as_bytes().into(), end: successor(prefix.as_bytes()) }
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
    /// All keys that begin with one of `prefixes`. The empty prefix is that of all keys.
    pub fn below<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Self {
        let mut prefixes: Vec<String> = prefixes.into_iter().map(str::to_owned).collect();
        prefixes.sort_unstable();
        // A prefix of another one has its keys as well.
        prefixes.dedup_by(|next, before| next.starts_with(&**before));
        let intervals = prefixes.iter().map(|prefix| Interval::of_prefix(prefix));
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

    /// The shortest prefixes of the set, in order.
    pub fn prefixes(&self) -> &[String] {
        &self.prefixes
    }

    /// True if it has no key.
    pub const fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    /// True if it has `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.last_from(key).is_some_and(|it| it.end.as_ref().is_none_or(|end| key < &**end))
    }

    /// True if it has every key of `range`. A range without keys is covered by any set but the
    /// empty one.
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

/// The first byte string beyond all that begin with `prefix`; `None` when there is none.
fn successor(prefix: &[u8]) -> Option<Box<[u8]>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut beyond = prefix[..=last].to_vec();
    beyond[last] += 1;
    Some(beyond.into())
}

/// Everything that a caller may do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// Keys that it may read.
    pub read: Keys,
    /// Keys that it may write.
    pub write: Keys,
    /// True if it may look at nodes and metrics.
    pub observe: bool,
    /// True if it may do everything.
    pub admin: bool,
}

impl Rights {
    /// All rights.
    pub fn all() -> Self {
        let all = Keys::below([""]);
        Self { read: all.clone(), write: all, observe: true, admin: true }
    }

    /// True if there is none.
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
    fn nobody_without_keys_reads_even_an_empty_range() {
        let nothing = KeyRange::new(b"b", Some(b"a"));
        assert!(!Keys::default().covers(nothing) && Keys::below(["x"]).covers(nothing));
    }

    /// All keys of up to three letters, which is one more than any bound has.
    fn keys() -> Vec<Vec<u8>> {
        let letters = [b'a', b'b', b'c'];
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
            // A prefix narrows the bounds of a query in the same way.
            let beyond = successor(prefix.as_bytes());
            let start = start.as_bytes().max(prefix.as_bytes());
            let end = match (end.as_ref().map(String::as_bytes), beyond.as_deref()) {
                (Some(end), Some(beyond)) => Some(end.min(beyond)),
                (end, beyond) => end.or(beyond),
            };
            let range = KeyRange::new(start, end);
            // A key with the highest byte stands for all that lie between two letters.
            let mut asked = keys();
            asked.extend(keys().into_iter().map(|key| [&key[..], b"\xff"].concat()));
            let each = asked.iter().filter(|key| range.contains(key)).all(|key| is_own(key));
            prop_assert_eq!(own.covers(range), each, "{:?} of {:?}", range, own);
        }
    }
}
