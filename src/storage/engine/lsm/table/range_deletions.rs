//! A table's range deletions, stored like RocksDB's fragmented range tombstones. A **fragment** is
//! a key range with the seqnos of all deletions that cover it, newest first. Fragments are sorted
//! and do not overlap.
//!
//! | part | bytes | content |
//! |---|---|---|
//! | count | varint | number of fragments |
//! | fragment | * | varint length, start (inclusive); varint length, end (exclusive); varint number of seqnos, each a varint |
//!
//! Fragments stay in memory while the table is open, because they are few and every read consults
//! them.

use std::collections::BTreeMap;

use super::format::TableCorruption;
use crate::engine::lsm::key::SEQNO_MAX;
use crate::engine::{KeyRange, Seqno};
use crate::util::coding::{Cursor, put_slice, put_varint};

/// Minimum size of an encoded fragment. Limits how much memory a corrupt count can allocate.
const FRAGMENT_BYTES_MIN: usize = 5;

/// A key range, with the seqnos of all range deletions that cover the entire range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// Start key (inclusive).
    pub(crate) start: Box<[u8]>,
    /// End key (exclusive).
    pub(crate) end: Box<[u8]>,
    /// Seqnos of the deletions, newest first; at least one.
    pub(crate) seqnos: Box<[Seqno]>,
}

/// A table's range deletions, split into non-overlapping key ranges (fragments).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RangeDeletions {
    fragments: Vec<Fragment>,
}

impl RangeDeletions {
    /// Splits deletions (start, end, seqno) into fragments. The deletions may be unsorted and may
    /// overlap. Empty ranges are dropped.
    pub(crate) fn fragment(deletions: &[(Vec<u8>, Vec<u8>, Seqno)]) -> Self {
        // Sweep over the range boundaries, tracking which deletions start or end at each.
        let mut boundaries: BTreeMap<&[u8], Vec<(Seqno, bool)>> = BTreeMap::new();
        for (start, end, seqno) in deletions.iter().filter(|(start, end, _)| start < end) {
            boundaries.entry(start).or_default().push((*seqno, true));
            boundaries.entry(end).or_default().push((*seqno, false));
        }

        let mut fragments: Vec<Fragment> = Vec::new();
        let mut open: BTreeMap<Seqno, usize> = BTreeMap::new();
        let mut from: &[u8] = &[];
        for (boundary, changes) in boundaries {
            if !open.is_empty() {
                let seqnos = open.keys().rev().copied().collect();
                push(&mut fragments, Fragment { start: from.into(), end: boundary.into(), seqnos });
            }

            for (seqno, begins) in changes {
                let count = open.entry(seqno).or_insert(0usize);
                if begins {
                    *count += 1;
                } else {
                    // This cannot underflow, because the deletion started at an earlier boundary.
                    *count -= 1;
                }
                if *count == 0 {
                    open.remove(&seqno);
                }
            }
            from = boundary;
        }
        Self { fragments }
    }

    /// Decodes and validates a range deletion block.
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, TableCorruption> {
        let mut cursor = Cursor::new(payload);
        let deletions = Self::decode_fragments(&mut cursor)
            .ok_or("the range deletions are truncated or malformed")?;
        if !cursor.is_empty() {
            return Err("extra bytes after the range deletions".to_owned());
        }
        let in_order = |pair: &[Fragment]| pair[0].end <= pair[1].start;
        if deletions.fragments.windows(2).all(in_order) {
            return Ok(deletions);
        }
        Err("the range deletions overlap".to_owned())
    }

    fn decode_fragments(cursor: &mut Cursor<'_>) -> Option<Self> {
        let count = usize::try_from(cursor.varint()?).ok()?;
        if count > cursor.rest().len() / FRAGMENT_BYTES_MIN {
            return None;
        }
        let mut fragments = Vec::with_capacity(count);
        for _ in 0..count {
            let (start, end) = (cursor.slice()?, cursor.slice()?);
            let seqnos = usize::try_from(cursor.varint()?).ok()?;
            if start >= end || seqnos == 0 || seqnos > cursor.rest().len() {
                return None;
            }
            let seqnos =
                (0..seqnos).map(|_| cursor.varint().map(Seqno)).collect::<Option<Box<_>>>()?;
            let newest_first = seqnos.is_sorted_by(|a, b| a > b) && seqnos[0] <= SEQNO_MAX;
            if !newest_first {
                return None;
            }
            fragments.push(Fragment { start: start.into(), end: end.into(), seqnos });
        }
        Some(Self { fragments })
    }

    /// Appends the payload to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.fragments.len() as u64);
        for fragment in &self.fragments {
            put_slice(out, &fragment.start);
            put_slice(out, &fragment.end);
            put_varint(out, fragment.seqnos.len() as u64);
            for seqno in &fragment.seqnos {
                put_varint(out, seqno.0);
            }
        }
    }

    /// The fragments in key order.
    pub(crate) fn fragments(&self) -> &[Fragment] {
        &self.fragments
    }

    /// Returns the seqno of the newest deletion that covers `key` and is visible at `at`. That
    /// deletion hides all versions of the key with a lower seqno.
    #[inline]
    pub(crate) fn newest_covering(&self, key: &[u8], at: Seqno) -> Option<Seqno> {
        let after = self.fragments.partition_point(|fragment| *fragment.start <= *key);
        let fragment = self.fragments.get(after.checked_sub(1)?)?;
        if *key >= *fragment.end {
            return None;
        }
        let newest = fragment.seqnos.partition_point(|&seqno| seqno > at);
        fragment.seqnos.get(newest).copied()
    }

    /// True if a deletion covers any key of `range`, which must not be empty.
    pub(crate) fn overlaps(&self, range: KeyRange<'_>) -> bool {
        let first = self.fragments.partition_point(|fragment| *fragment.end <= *range.start);
        self.fragments.get(first).is_some_and(|it| range.end.is_none_or(|end| *it.start < *end))
    }

    /// Returns the memory usage, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let fragment = |fragment: &Fragment| {
            fragment.start.len() + fragment.end.len() + fragment.seqnos.len() * 8
        };
        self.fragments.capacity() * size_of::<Fragment>()
            + self.fragments.iter().map(fragment).sum::<usize>()
    }
}

/// Appends a fragment, or merges it into the last fragment if the two are adjacent and have the
/// same seqnos.
fn push(fragments: &mut Vec<Fragment>, fragment: Fragment) {
    match fragments.last_mut() {
        Some(last) if last.end == fragment.start && last.seqnos == fragment.seqnos => {
            last.end = fragment.end;
        }
        _ => fragments.push(fragment),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn deletion(start: &str, end: &str, seqno: u64) -> (Vec<u8>, Vec<u8>, Seqno) {
        (start.into(), end.into(), Seqno(seqno))
    }

    #[test]
    fn overlapping_deletions_become_fragments() {
        let deletions = RangeDeletions::fragment(&[
            deletion("c", "g", 7),
            deletion("a", "e", 5),
            deletion("x", "x", 9),
            deletion("g", "h", 7),
        ]);
        let fragment = |start: &str, end: &str, seqnos: &[u64]| Fragment {
            start: start.as_bytes().into(),
            end: end.as_bytes().into(),
            seqnos: seqnos.iter().map(|&n| Seqno(n)).collect(),
        };
        let expected =
            [fragment("a", "c", &[5]), fragment("c", "e", &[7, 5]), fragment("e", "h", &[7])];
        assert_eq!(deletions.fragments(), expected);
        assert_eq!(deletions.newest_covering(b"d", Seqno(9)), Some(Seqno(7)));
        assert_eq!(deletions.newest_covering(b"d", Seqno(6)), Some(Seqno(5)));
        assert_eq!(deletions.newest_covering(b"d", Seqno(4)), None);
        assert_eq!(deletions.newest_covering(b"h", Seqno(9)), None);
    }

    proptest! {
        #[test]
        fn fragments_cover_the_same_as_the_deletions_and_read_back(
            deletions in prop::collection::vec((0..20u8, 0..20u8, 0..8u64), 0..20), at in 0..9u64,
        ) {
            let deletions: Vec<_> =
                deletions.into_iter().map(|(s, e, n)| (vec![s], vec![e], Seqno(n))).collect();
            let fragments = RangeDeletions::fragment(&deletions);
            for key in 0..21u8 {
                let expected = deletions
                    .iter()
                    .filter(|(s, e, n)| *s <= vec![key] && vec![key] < *e && n.0 <= at)
                    .map(|&(_, _, n)| n)
                    .max();
                prop_assert_eq!(fragments.newest_covering(&[key], Seqno(at)), expected);
            }
            let mut payload = Vec::new();
            fragments.encode(&mut payload);
            prop_assert_eq!(RangeDeletions::decode(&payload), Ok(fragments));
        }

        #[test]
        fn range_overlaps_only_if_a_deletion_covers_one_of_its_keys(
            deletions in prop::collection::vec((0..20u8, 0..20u8), 0..4),
            start in 0..20u8,
            length in prop::option::of(1..6u8),
        ) {
            let deletions: Vec<_> =
                deletions.into_iter().map(|(s, e)| (vec![s], vec![e], Seqno(1))).collect();
            let fragments = RangeDeletions::fragment(&deletions);
            let end = length.map(|length| [start + length]);

            let is_covered = |key: u8| fragments.newest_covering(&[key], Seqno(1)).is_some();
            let expected = (start..start + length.unwrap_or(20)).any(is_covered);
            let overlaps = fragments.overlaps(KeyRange::new(&[start], end.as_ref().map(|it| &it[..])));
            prop_assert_eq!(overlaps, expected);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_decoded(bytes: Vec<u8>) {
            let _ = RangeDeletions::decode(&bytes);
        }
    }
}
