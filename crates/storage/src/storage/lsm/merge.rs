//! Merges many sorted sources into one: memtables, tables, levels.
//!
//! The sources that stand on an entry are kept in the order of their entries. The first source
//! moves on. It stays first while its entry is before that of the second: one comparison for each
//! entry of a run. Otherwise a binary search finds its new place. The first bytes of the keys are
//! kept beside the sources, and decide most comparisons.
//!
//! Sources are given from the newest to the oldest: the entries of a key in one source are newer
//! than those in later sources.
//!
//! A caller that is done with a key moves all sources that stand on it past it at once
//! ([`Merge::skip_key`]). So a tombstone and the entries that it hides cost one new place for each
//! source, not one for each step.

use std::cmp::Ordering;
use std::sync::Arc;

use super::key::{InternalEntry, Ordinal};
use super::level::{Level, Span};
use super::memtable::{Memtable, MemtableCursor};
use super::table::{Access, Table, TableCursor};
use crate::storage::{Direction, KeyRange, Result};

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

    /// Key and ordinal of the entry, without its value.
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

    /// Moves forwards, to the first entry of the next key. Memtables must show one entry of each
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

/// The tables of one level below level 0, one after the other. A table is opened when it is
/// reached.
pub(super) struct LevelCursor {
    level: Arc<Level>,
    access: Access,
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// Tables that are still to come, by their place in the level.
    left: std::ops::Range<usize>,
    cursor: Option<TableCursor<Arc<Table>>>,
}

impl LevelCursor {
    /// Covers the keys of `range`. Returns `None` if no table can have any.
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

    /// Moves forwards, to the first entry of the next key. No two tables of a level share a key.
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

/// The beginning of a key: its first 16 bytes as a number, and its length, up to 17. Heads that
/// differ are ordered like their keys.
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

    /// True if the head is the whole key.
    const fn is_whole(self) -> bool {
        self.length <= Self::BYTES
    }
}

/// A source that stands on an entry, and the head of its key.
#[derive(Debug, Clone, Copy)]
struct PositionedSource {
    head: KeyPrefix,
    source: usize,
}

/// See the [module](self). After an error it must not be used further.
pub(super) struct Merge {
    sources: Vec<Source>,
    direction: Direction,
    /// By entry, in the direction of the merge.
    order: Vec<PositionedSource>,
}

impl Merge {
    /// Moves to the first entry of all, in the given direction. `sources` are ordered from the
    /// newest to the oldest.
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
        Ok(merge)
    }

    /// Sets the purpose for which blocks are read from here on.
    pub(super) fn set_access(&mut self, access: Access) {
        self.sources.iter_mut().for_each(|source| source.set_access(access));
    }

    /// Key and ordinal of the entry it stands on.
    #[inline]
    pub(super) fn key(&self) -> Option<(&[u8], Ordinal)> {
        self.sources[self.order.first()?.source].key()
    }

    /// The entry it stands on.
    #[inline]
    pub(super) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.sources[self.order.first()?.source].entry()
    }

    /// Moves to the next entry, in the direction of the merge.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<()> {
        let Some(first) = self.order.first() else { return Ok(()) };
        self.sources[first.source].advance(self.direction)?;
        self.settle(0);
        Ok(())
    }

    /// Moves forwards, past all entries of the current key. Memtables must show one entry of each
    /// key ([`MemtableCursor::seen_at`]).
    #[inline]
    pub(super) fn skip_key(&mut self) -> Result<()> {
        debug_assert_eq!(self.direction, Direction::Forward);
        let Some((&first, others)) = self.order.split_first() else { return Ok(()) };
        // The sources that stand on the key come first.
        let others = others.iter().take_while(|&&other| self.are_on_one_key(first, other)).count();
        for on_key in &self.order[..=others] {
            self.sources[on_key.source].next_key()?;
        }
        (0..=others).rev().for_each(|place| self.settle(place));
        Ok(())
    }

    #[inline]
    fn are_on_one_key(&self, a: PositionedSource, b: PositionedSource) -> bool {
        a.head == b.head && (a.head.is_whole() || self.compare_keys(a, b).is_eq())
    }

    #[inline]
    fn compare_keys(&self, a: PositionedSource, b: PositionedSource) -> Ordering {
        self.sources[a.source].user_key().cmp(&self.sources[b.source].user_key())
    }

    /// True if the entry of `a` is newer than that of `b`. Both have the same key.
    fn is_newer(&self, a: PositionedSource, b: PositionedSource) -> bool {
        let ordinal =
            |standing: PositionedSource| self.sources[standing.source].key().map(|(_, it)| it);
        ordinal(a) < ordinal(b)
    }

    /// Finds the new place of the source at `place`, which has moved on, among those behind it.
    /// Removes it if it has ended.
    #[inline]
    fn settle(&mut self, place: usize) {
        let source = self.order[place].source;
        let Some(key) = self.sources[source].user_key() else {
            self.order.remove(place);
            return;
        };
        if self.order.len() == 1 {
            // The last source is compared with no other, so its head is not needed.
            return;
        }
        let moved = PositionedSource { head: KeyPrefix::of(key), source };
        self.order[place] = moved;
        let next = self.order.get(place + 1);
        if next.is_some_and(|&next| self.compare(moved, next).is_gt()) {
            self.move_back(place);
        }
    }

    /// Moves the source at `place` behind the next one, and behind others that are before it. A
    /// function of its own keeps the usual path short.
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
        if forward.is_eq() && !a.head.is_whole() {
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
        fn heads_order_as_keys_do(one in key(), other in key()) {
            let (a, b) = (KeyPrefix::of(&one), KeyPrefix::of(&other));
            let heads = a.cmp(&b);
            if heads.is_ne() || a.is_whole() {
                prop_assert_eq!(heads, one.cmp(&other));
            } else {
                prop_assert!(one.len().min(other.len()) > KeyPrefix::BYTES);
            }
        }
    }
}
