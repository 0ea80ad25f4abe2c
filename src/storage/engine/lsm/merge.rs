//! A k-way merge iterator over sorted sources: memtables, tables and levels.
//!
//! Instead of a heap, the non-exhausted sources are kept in a vector sorted by their current entry.
//! After the first source advances, it is compared with the second, so a run of entries from one
//! source costs one comparison per entry. If it is no longer first, a binary search finds its new
//! position. A key prefix is cached next to each source and decides most comparisons.
//!
//! Sources are passed newest first: a key's entries in one source are newer than its entries in
//! later sources.
//!
//! [`Merge::skip_key`] advances all sources past the current key at once. Skipping a tombstone and
//! the entries that it shadows thus repositions each source once, rather than once per entry.

use std::cmp::Ordering;
use std::sync::Arc;

use super::key::{InternalEntry, Ordinal};
use super::level::{Level, Span};
use super::memtable::{Memtable, MemtableCursor};
use super::table::{Access, Table, TableCursor};
use crate::engine::{Direction, KeyRange, Result};

/// A sorted run of entries.
pub(super) enum Source {
    Memtable(MemtableCursor<Arc<Memtable>>),
    Table(TableCursor<Arc<Table>>),
    Level(LevelCursor),
}

impl Source {
    #[inline]
    fn entry(&self) -> Option<InternalEntry<'_>> {
        match self {
            Self::Memtable(cursor) => cursor.entry(),
            Self::Table(cursor) => cursor.entry(),
            Self::Level(cursor) => cursor.cursor.as_ref().and_then(TableCursor::entry),
        }
    }

    /// The user key of the entry.
    #[inline]
    fn user_key(&self) -> Option<&[u8]> {
        match self {
            Self::Memtable(cursor) => cursor.key(),
            Self::Table(cursor) => cursor.key(),
            Self::Level(cursor) => cursor.cursor.as_ref().and_then(TableCursor::key),
        }
    }

    /// Returns the current entry's user key and its packed seqno and kind, without the value.
    #[inline]
    fn key(&self) -> Option<(&[u8], Ordinal)> {
        match self {
            Self::Memtable(cursor) => cursor.internal_key(),
            Self::Table(cursor) => cursor.internal_key(),
            Self::Level(cursor) => cursor.cursor.as_ref().and_then(TableCursor::internal_key),
        }
    }

    fn set_access(&mut self, access: Access) {
        match self {
            Self::Memtable(_) => {}
            Self::Table(cursor) => cursor.set_access(access),
            Self::Level(level) => {
                level.access = access;
                level.cursor.iter_mut().for_each(|cursor| cursor.set_access(access));
            }
        }
    }

    fn start(&mut self, direction: Direction) -> Result<bool> {
        match (self, direction) {
            (Self::Memtable(cursor), Direction::Forward) => Ok(cursor.seek_to_first()),
            (Self::Memtable(cursor), Direction::Reverse) => Ok(cursor.seek_to_last()),
            (Self::Table(cursor), Direction::Forward) => cursor.seek_to_first(),
            (Self::Table(cursor), Direction::Reverse) => cursor.seek_to_last(),
            (Self::Level(cursor), direction) => cursor.next_table(direction),
        }
    }

    /// Advances to the first entry of the next key. Memtable cursors must yield only one entry per
    /// key.
    #[inline]
    fn next_key(&mut self) -> Result<bool> {
        match self {
            Self::Memtable(cursor) => Ok(cursor.next()),
            Self::Table(cursor) => cursor.next_key(),
            Self::Level(cursor) => cursor.next_key(),
        }
    }

    #[inline]
    fn advance(&mut self, direction: Direction) -> Result<bool> {
        match (self, direction) {
            (Self::Memtable(cursor), Direction::Forward) => Ok(cursor.next()),
            (Self::Memtable(cursor), Direction::Reverse) => Ok(cursor.prev()),
            (Self::Table(cursor), Direction::Forward) => cursor.next(),
            (Self::Table(cursor), Direction::Reverse) => cursor.prev(),
            (Self::Level(cursor), direction) => cursor.advance(direction),
        }
    }
}

/// A concatenating cursor over the tables of a level other than level 0. Tables are opened lazily.
pub(super) struct LevelCursor {
    level: Arc<Level>,
    access: Access,
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// Indexes of the tables that have not been visited yet.
    left: std::ops::Range<usize>,
    cursor: Option<TableCursor<Arc<Table>>>,
}

impl LevelCursor {
    /// Creates a cursor over `range`. Returns `None` if no table overlaps the range.
    pub(super) fn new(level: &Arc<Level>, access: Access, range: KeyRange<'_>) -> Option<Self> {
        let left = level.range(Span::from(range));
        let (start, end) = (range.start.to_vec(), range.end.map(<[u8]>::to_vec));
        let level = Arc::clone(level);
        (!left.is_empty()).then_some(Self { level, access, start, end, left, cursor: None })
    }

    #[inline]
    fn advance(&mut self, direction: Direction) -> Result<bool> {
        let Some(cursor) = &mut self.cursor else { return Ok(false) };
        let there = match direction {
            Direction::Forward => cursor.next()?,
            Direction::Reverse => cursor.prev()?,
        };
        if there { Ok(true) } else { self.next_table(direction) }
    }

    /// Advances to the first entry of the next key. A key never spans two tables of a level.
    #[inline]
    fn next_key(&mut self) -> Result<bool> {
        let Some(cursor) = &mut self.cursor else { return Ok(false) };
        if cursor.next_key()? { Ok(true) } else { self.next_table(Direction::Forward) }
    }

    #[cold]
    fn next_table(&mut self, direction: Direction) -> Result<bool> {
        loop {
            self.cursor = None;
            let next = match direction {
                Direction::Forward => self.left.next(),
                Direction::Reverse => self.left.next_back(),
            };
            let Some(next) = next else { return Ok(false) };
            let table = Arc::clone(self.level.tables()[next].table()?);
            let range = KeyRange::new(&self.start, self.end.as_deref());
            let cursor = self.cursor.insert(Table::cursor(table, self.access, range));
            let there = match direction {
                Direction::Forward => cursor.seek_to_first()?,
                Direction::Reverse => cursor.seek_to_last()?,
            };
            if there {
                return Ok(true);
            }
        }
    }
}

/// The first 16 bytes of a key as an integer, and the key's length, capped at 17. Unequal prefixes
/// sort in the same order as their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPrefix {
    bytes: u128,
    length: usize,
}

impl KeyPrefix {
    const BYTES: usize = size_of::<u128>();

    #[inline]
    fn of(key: &[u8]) -> Self {
        if let Some(bytes) = key.first_chunk() {
            let length = key.len().min(Self::BYTES + 1);
            return Self { bytes: u128::from_be_bytes(*bytes), length };
        }
        let mut bytes = [0; Self::BYTES];
        bytes[..key.len()].copy_from_slice(key);
        Self { bytes: u128::from_be_bytes(bytes), length: key.len() }
    }

    /// True if the prefix is the entire key.
    const fn is_entire_key(self) -> bool {
        self.length <= Self::BYTES
    }
}

/// The index of a non-exhausted source, and the prefix of its current key.
#[derive(Debug, Clone, Copy)]
struct PositionedSource {
    head: KeyPrefix,
    source: usize,
}

/// A cursor that yields the entries of all sources in order. Must not be used after an error.
pub(super) struct Merge {
    sources: Vec<Source>,
    direction: Direction,
    /// The non-exhausted sources, sorted by current entry in the merge direction.
    order: Vec<PositionedSource>,
}

impl Merge {
    /// Positions the merge at the first entry in `direction`. `sources` must be ordered newest
    /// first.
    pub(super) fn start(mut sources: Vec<Source>, direction: Direction) -> Result<Self> {
        let mut order = Vec::with_capacity(sources.len());
        for (source, cursor) in sources.iter_mut().enumerate() {
            cursor.start(direction)?;
            order.extend(
                cursor.user_key().map(|key| PositionedSource { head: KeyPrefix::of(key), source }),
            );
        }
        let mut merge = Self { sources, direction, order: Vec::new() };
        order.sort_by(|&a, &b| merge.compare(a, b));
        merge.order = order;
        merge.load_value()?;
        Ok(merge)
    }

    /// Loads the current entry's value if its table has deferred it.
    #[inline]
    fn load_value(&mut self) -> Result<()> {
        match self.order.first().map(|first| &mut self.sources[first.source]) {
            Some(Source::Table(cursor)) => cursor.load_value(),
            _ => Ok(()),
        }
    }

    /// Sets the access pattern for subsequent block reads.
    pub(super) fn set_access(&mut self, access: Access) {
        self.sources.iter_mut().for_each(|source| source.set_access(access));
    }

    /// Returns the key and ordinal of the current entry.
    #[inline]
    pub(super) fn key(&self) -> Option<(&[u8], Ordinal)> {
        self.sources[self.order.first()?.source].key()
    }

    /// Returns the current entry.
    #[inline]
    pub(super) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.sources[self.order.first()?.source].entry()
    }

    /// Moves to the next entry, in the direction of the merge.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<()> {
        let Some(first) = self.order.first() else { return Ok(()) };
        self.sources[first.source].advance(self.direction)?;
        self.reposition(0);
        self.load_value()
    }

    /// Advances past all entries of the current key. Memtable cursors must yield only one entry per
    /// key ([`MemtableCursor::visible_at`]). Returns the number of older versions in other sources.
    #[inline]
    pub(super) fn skip_key(&mut self) -> Result<u64> {
        debug_assert_eq!(self.direction, Direction::Forward);
        let Some((&first, others)) = self.order.split_first() else { return Ok(0) };
        // The sources whose current entry has this key are at the front of `order`.
        let others = others.iter().take_while(|&&other| self.have_same_key(first, other)).count();
        for on_key in &self.order[..=others] {
            self.sources[on_key.source].next_key()?;
        }
        (0..=others).rev().for_each(|place| self.reposition(place));
        self.load_value()?;
        Ok(others as u64)
    }

    #[inline]
    fn have_same_key(&self, a: PositionedSource, b: PositionedSource) -> bool {
        a.head == b.head && (a.head.is_entire_key() || self.compare_keys(a, b).is_eq())
    }

    #[inline]
    fn compare_keys(&self, a: PositionedSource, b: PositionedSource) -> Ordering {
        self.sources[a.source].user_key().cmp(&self.sources[b.source].user_key())
    }

    /// True if source `a` is on a newer entry than source `b`. Both entries must have the same user
    /// key.
    fn is_newer(&self, a: PositionedSource, b: PositionedSource) -> bool {
        let ordinal =
            |standing: PositionedSource| self.sources[standing.source].key().map(|(_, it)| it);
        ordinal(a) < ordinal(b)
    }

    /// Restores the sort order after the source at index `place` has advanced. Removes the source
    /// if it is exhausted.
    #[inline]
    fn reposition(&mut self, place: usize) {
        let source = self.order[place].source;
        let Some(key) = self.sources[source].user_key() else {
            self.order.remove(place);
            return;
        };
        if self.order.len() == 1 {
            // Do not update the cached key prefix, because no other source is left to compare with.
            return;
        }
        let moved = PositionedSource { head: KeyPrefix::of(key), source };
        self.order[place] = moved;
        let next = self.order.get(place + 1);
        if next.is_some_and(|&next| self.compare(moved, next).is_gt()) {
            self.move_back(place);
        }
    }

    /// Moves the source at index `place` past the next source and any others that sort before it.
    /// Not inlined, to keep the fast path short.
    #[inline(never)]
    fn move_back(&mut self, place: usize) {
        let moved = self.order[place];
        let later = |&other: &PositionedSource| self.compare(other, moved).is_lt();
        let passed = 1 + self.order[place + 2..].partition_point(later);
        self.order[place..=place + passed].rotate_left(1);
    }

    /// Compares the entries of two sources.
    #[inline]
    fn compare(&self, a: PositionedSource, b: PositionedSource) -> Ordering {
        let mut forward = a.head.cmp(&b.head);
        if forward.is_eq() && !a.head.is_entire_key() {
            forward = self.compare_keys(a, b);
        }
        debug_assert!(forward.is_ne() || self.is_newer(a, b) == (a.source < b.source));
        let forward = forward.then(a.source.cmp(&b.source));
        match self.direction {
            Direction::Forward => forward,
            Direction::Reverse => forward.reverse(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail = vec(prop_oneof![Just(0), Just(1), Just(255)], 0..4);
        (0..20usize, tail).prop_map(|(shared, tail)| [&vec![7; shared], &tail[..]].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn prefixes_sort_like_their_keys(one in key(), other in key()) {
            let (a, b) = (KeyPrefix::of(&one), KeyPrefix::of(&other));
            let heads = a.cmp(&b);
            if heads.is_ne() || a.is_entire_key() {
                prop_assert_eq!(heads, one.cmp(&other));
            } else {
                prop_assert!(one.len().min(other.len()) > KeyPrefix::BYTES);
            }
        }
    }
}
