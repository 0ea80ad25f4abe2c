//! A bidirectional, bounded cursor over a memtable.
//!
//! For scans and flushes, the cursor yields the newest version of each key that is visible at a
//! given seqno, and older versions cost nothing. For inspection, it can also yield every version.
//!
//! The cursor holds a sorted copy of one skiplist leaf at a time. The copy lacks later insertions
//! into that leaf, which is harmless because they are too new to be visible to the cursor.

use std::ops::{Deref, Range};

use super::Memtable;
use super::arena::ArenaOffset;
use super::list::Run;
use super::node::EntryNode;
use crate::engine::lsm::key::{InternalEntry, Ordinal};
use crate::engine::{Direction, KeyRange, Seqno};

/// A cursor prefetches few rows at first, because many scans are short, and doubles the number
/// each time.
const PREFETCH_ROWS_MIN: usize = 4;
const PREFETCH_ROWS_MAX: usize = 32;

/// Iterates over a key range of a memtable in either direction. `T` is `Arc<Memtable>` or a
/// reference.
#[derive(Debug)]
pub(in crate::engine::lsm) struct MemtableCursor<T> {
    memtable: T,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The seqno to read at. `None` yields every version.
    at: Option<Seqno>,
    run: Run,
    /// The cursor's index in `run`, the sorted copy of the current skiplist leaf.
    position: usize,
    /// The indexes in `run` of the keys that are within bounds.
    within: Range<usize>,
    /// The part of `within` that was prefetched last.
    prefetched: Range<usize>,
    prefetch_rows: usize,
    /// The arena offset of the current entry, or `None` if the cursor is unpositioned.
    place: Option<ArenaOffset>,
}

impl<T: Deref<Target = Memtable>> MemtableCursor<T> {
    /// Creates an unpositioned cursor over all entries whose keys are in `range`.
    pub(in crate::engine::lsm) fn new(memtable: T, range: KeyRange<'_>) -> Self {
        let upper = range.end.map(|end| end.max(range.start).to_vec());
        let lower = range.start.to_vec();
        Self {
            memtable,
            lower,
            upper,
            at: None,
            run: Run::default(),
            position: 0,
            within: 0..0,
            prefetched: 0..0,
            prefetch_rows: PREFETCH_ROWS_MIN,
            place: None,
        }
    }

    /// Restricts the cursor to the newest version of each key visible at `at`. `None` yields all
    /// entries.
    pub(in crate::engine::lsm) fn visible_at(self, at: Option<Seqno>) -> Self {
        Self { at, ..self }
    }

    /// Returns the current entry.
    #[inline]
    pub(in crate::engine::lsm) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.place.map(|place| self.node(place).entry())
    }

    /// Returns the user key of the current entry.
    #[inline]
    pub(in crate::engine::lsm) fn key(&self) -> Option<&[u8]> {
        self.place.map(|place| self.node(place).key())
    }

    /// Returns the user key and ordinal of the current entry.
    #[inline]
    pub(in crate::engine::lsm) fn internal_key(&self) -> Option<(&[u8], Ordinal)> {
        let node = self.node(self.place?);
        Some((node.key(), node.ordinal()))
    }

    /// Moves to the first entry within bounds.
    pub(in crate::engine::lsm) fn seek_to_first(&mut self) -> bool {
        self.memtable.list.seek(&mut self.run, &self.lower);
        self.enter_run();
        self.place = self.first_from(self.within.start);
        self.place.is_some()
    }

    /// Moves to the last entry within bounds.
    pub(in crate::engine::lsm) fn seek_to_last(&mut self) -> bool {
        match &self.upper {
            Some(upper) => self.memtable.list.seek(&mut self.run, upper),
            None => self.memtable.list.seek_last_run(&mut self.run),
        }
        self.enter_run();
        self.place = self.last_before(self.within.end);
        self.place.is_some()
    }

    /// Moves to the next entry.
    #[inline]
    pub(in crate::engine::lsm) fn next(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        let older = match self.at {
            Some(_) => None,
            None => self.node(place).previous(),
        };
        self.place = older.map(EntryNode::offset).or_else(|| self.first_from(self.position + 1));
        self.place.is_some()
    }

    /// Moves to the previous entry.
    pub(in crate::engine::lsm) fn prev(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        let newer = match self.at {
            Some(_) => None,
            None => self.anchor(self.position).newest().oldest_after(self.node(place).seqno()),
        };
        self.place = newer.map(EntryNode::offset).or_else(|| self.last_before(self.position));
        self.place.is_some()
    }

    /// Moves to the first visible key at or after the index `start`, and returns its first entry.
    #[inline]
    fn first_from(&mut self, mut start: usize) -> Option<ArenaOffset> {
        loop {
            let found = (start..self.within.end).find_map(|it| self.visit(it, Direction::Forward));
            let is_last_run = self.within.end < self.run.len();
            if found.is_some() || is_last_run || !self.memtable.list.next_run(&mut self.run) {
                return found;
            }

            self.enter_run();
            start = self.within.start;
        }
    }

    /// Moves to the last visible key before the index `end`, and returns its last entry.
    fn last_before(&mut self, mut end: usize) -> Option<ArenaOffset> {
        loop {
            let mut positions = (self.within.start..end).rev();
            let found = positions.find_map(|it| self.visit(it, Direction::Reverse));
            let is_first_run = self.within.start > 0;
            if found.is_some() || is_first_run || !self.memtable.list.previous_run(&mut self.run) {
                return found;
            }

            self.enter_run();
            end = self.within.end;
        }
    }

    /// Applies the bounds to a newly loaded leaf, so that they need not be checked for each key.
    fn enter_run(&mut self) {
        let range = KeyRange::new(&self.lower, self.upper.as_deref());
        self.within = self.memtable.list.positions(&self.run, range);
        self.prefetched = 0..0;
    }

    /// Moves to the key at `position`, and returns the version to yield first, if any is visible.
    #[inline]
    fn visit(&mut self, position: usize, direction: Direction) -> Option<ArenaOffset> {
        self.position = position;
        if !self.prefetched.contains(&position) {
            self.prefetch(direction);
        }

        let anchor = self.anchor(position);
        let version = match (self.at, direction) {
            (Some(at), _) => anchor.newest().visible_at(at)?,
            (None, Direction::Forward) => anchor.newest(),
            (None, Direction::Reverse) => anchor,
        };
        Some(version.offset())
    }

    /// Prefetches the next few rows of the leaf, starting with the current row.
    #[inline(never)]
    fn prefetch(&mut self, direction: Direction) {
        let rows = self.prefetch_rows;
        self.prefetch_rows = PREFETCH_ROWS_MAX.min(rows * 2);
        self.prefetched = match direction {
            Direction::Forward => self.position..self.within.end.min(self.position + rows),
            Direction::Reverse => {
                let end = self.position + 1;
                self.within.start.max(end.saturating_sub(rows))..end
            }
        };

        let anchors = self.prefetched.clone().map(|position| self.anchor(position));
        anchors.clone().for_each(EntryNode::prefetch_header);
        anchors.map(EntryNode::newest).for_each(EntryNode::prefetch_row);
    }

    #[inline]
    fn anchor(&self, position: usize) -> EntryNode<'_> {
        self.node(self.run.place(position))
    }

    #[inline]
    fn node(&self, place: ArenaOffset) -> EntryNode<'_> {
        self.memtable.list.node(place)
    }
}
