//! Watch filters. A filter is normalized to sorted, disjoint key ranges.

use std::collections::BTreeSet;

use kvstore_core::command::etcd::KeySpan;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId, beyond_prefix};
use kvstore_storage::engine::KeyRange;
use xxhash_rust::xxh64::Xxh64;

use super::feed::Change;
use crate::router::shard_map::ShardMap;

/// A key range with an exclusive end. An end of `None` is unbounded.
type Range = (Vec<u8>, Option<Vec<u8>>);

/// The set of keys that a watcher subscribes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    ranges: Vec<Range>,
    /// The individual keys, if the filter has no prefixes or ranges. Otherwise empty.
    pub(super) keys: Vec<Key>,
}

impl Filter {
    /// Creates a filter that matches `keys`, any key with one of `prefixes`, and the range
    /// `[start, end)`. If all arguments are empty, it matches every key.
    ///
    /// # Errors
    ///
    /// INVALID_RANGE when `end` is not above `start`.
    pub fn new(keys: Vec<Key>, prefixes: &[String], start: &str, end: &str) -> Result<Self> {
        if !end.is_empty() && end <= start {
            let message = format!("end_key {end:?} is not above start_key {start:?}");
            return Err(Error::new(Reason::InvalidRange, message));
        }

        let is_range = !start.is_empty() || !end.is_empty();
        let mut ranges: Vec<Range> = Vec::new();
        if is_range || (keys.is_empty() && prefixes.is_empty()) {
            let end = (!end.is_empty()).then(|| end.as_bytes().to_vec());
            ranges.push((start.as_bytes().to_vec(), end));
        }
        let below =
            |prefix: &String| (prefix.as_bytes().to_vec(), beyond_prefix(prefix.as_bytes()));
        ranges.extend(prefixes.iter().map(below));

        let only_keys = if ranges.is_empty() { keys.clone() } else { Vec::new() };
        ranges.extend(keys.iter().map(|key| {
            let start = key.as_bytes().to_vec();
            let end = [&start[..], &[0]].concat();
            (start, Some(end))
        }));
        Ok(Self { ranges: joined(ranges), keys: only_keys })
    }

    /// Creates a filter that matches the keys of `span`, which may be none.
    pub(super) fn of_span(span: KeySpan) -> Self {
        let range = match span {
            KeySpan::One(key) => (key.as_bytes().to_vec(), Some([key.as_bytes(), &[0]].concat())),
            KeySpan::Range { start, end } => (start, end),
        };
        Self { ranges: vec![range], keys: Vec::new() }
    }

    /// Creates a filter that matches the keys with `prefix`, except for those with `excluded`.
    pub(in crate::router) fn of_prefix_except(prefix: &str, excluded: &str) -> Self {
        let (start, end) = (prefix.as_bytes().to_vec(), beyond_prefix(prefix.as_bytes()));
        let ranges = if prefix.starts_with(excluded) {
            Vec::new()
        } else if excluded.starts_with(prefix) {
            let after = beyond_prefix(excluded.as_bytes()).expect("text has no byte 0xff");
            vec![(start, Some(excluded.into())), (after, end)]
        } else {
            vec![(start, end)]
        };
        Self { ranges, keys: Vec::new() }
    }

    /// Returns a prefix that all matching keys have.
    pub(super) fn common_prefix(&self) -> &[u8] {
        let (Some((start, _)), Some((_, Some(end)))) = (self.ranges.first(), self.ranges.last())
        else {
            return &[];
        };
        &start[..start.iter().zip(end).take_while(|(a, b)| a == b).count()]
    }

    /// The ranges in order.
    pub fn ranges(&self) -> impl Iterator<Item = KeyRange<'_>> {
        self.ranges.iter().map(|(start, end)| KeyRange::new(start, end.as_deref()))
    }

    /// Returns the shards that can have matching keys.
    pub(in crate::router) fn shards(&self, slices: ShardMap) -> BTreeSet<ShardId> {
        if self.keys.is_empty() {
            slices.shards_in(self.ranges())
        } else {
            self.keys.iter().map(|key| slices.shard_of(key.as_bytes())).collect()
        }
    }

    /// True if the filter matches `key`.
    pub fn contains(&self, key: &Key) -> bool {
        let key = key.as_bytes();
        let after = self.ranges.partition_point(|(start, _)| start.as_slice() <= key);
        let before = after.checked_sub(1).and_then(|last| self.ranges.get(last));
        before.is_some_and(|(_, end)| end.as_deref().is_none_or(|end| key < end))
    }

    /// True if the filter matches any event of `change`.
    pub(super) fn matches(&self, change: &Change) -> bool {
        change.events.iter().any(|event| self.contains(&event.key))
    }

    /// A hash of the set of matching keys.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = Xxh64::new(0);
        for (start, end) in &self.ranges {
            for part in [Some(start), end.as_ref()] {
                hash.update(&part.map_or(u64::MAX, |part| part.len() as u64).to_le_bytes());
                hash.update(part.map_or(&[], Vec::as_slice));
            }
        }
        hash.digest()
    }
}

/// Joins ranges that overlap or touch.
fn joined(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort();
    let mut joined: Vec<Range> = Vec::with_capacity(ranges.len());
    for (start, end) in ranges {
        match joined.last_mut() {
            Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                *last = match (last.take(), end) {
                    (Some(last), Some(end)) => Some(last.max(end)),
                    _ => None,
                };
            }
            _ => joined.push((start, end)),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(keys: &[&str], prefixes: &[&str], start: &str, end: &str) -> Filter {
        let keys = keys.iter().map(|key| Key::new((*key).to_owned()).expect("a key")).collect();
        let prefixes: Vec<_> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        Filter::new(keys, &prefixes, start, end).expect("the range is valid")
    }

    #[test]
    fn filter_matches_exactly_the_requested_keys() {
        let wants = |filter: &Filter, names: &[&str]| -> Vec<bool> {
            names
                .iter()
                .map(|name| filter.contains(&Key::new((*name).into()).expect("a key")))
                .collect()
        };
        let names = ["a", "a/", "a/1", "a0", "b", "b1", "c", "d"];
        let all = filter(&[], &[], "", "");
        assert!(wants(&all, &names).into_iter().all(|wanted| wanted));
        let some = filter(&["b", "a/1"], &["a/"], "c", "d");
        assert_eq!(wants(&some, &names), [false, true, true, false, true, false, true, false]);
        assert_eq!(some.ranges().count(), 3, "a key below a prefix needs no range");
        assert!(filter(&["b"], &[], "", "").keys.len() == 1 && some.keys.is_empty());
        let endless = filter(&["x"], &["a", "b"], "b", "");
        assert_eq!(endless.ranges().collect::<Vec<_>>(), [KeyRange::new(b"a", None)]);
    }

    #[test]
    fn fingerprint_depends_on_the_wanted_keys_only() {
        let one = filter(&["b"], &["a/", "c/"], "", "");
        assert_eq!(one.fingerprint(), filter(&["b", "a/1"], &["c/", "a/"], "", "").fingerprint());
        assert_ne!(one.fingerprint(), filter(&[], &["a/", "c/"], "", "").fingerprint());
        assert_ne!(
            filter(&[], &[], "a", "").fingerprint(),
            filter(&[], &[], "a", "b").fingerprint()
        );
        assert!(Filter::new(Vec::new(), &[], "b", "b").is_err());
    }
}
