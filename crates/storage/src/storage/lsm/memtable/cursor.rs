//! A bidirectional, bounded cursor over a memtable.
//!
//! For flushes, the cursor yields every entry, including entries that readers cannot see yet. For
//! scans, it yields only the newest version of each key that is visible at a given seqno. The
//! cursor holds a sorted copy of one skiplist leaf at a time. The copy lacks later insertions into
//! that leaf, which is harmless because they are too new to be visible to the cursor.
//!
//! A hot key can have thousands of versions in one memtable. The cursor steps over the first few,
//! and then seeks past the rest in the skiplist.

use std::hint::black_box;
use std::ops::Deref;

use super::Memtable;
use super::arena::ArenaOffset;
use super::list::Run;
use super::node::EntryNode;

use crate::storage::lsm::key::{InternalEntry, Ordinal};
use crate::storage::{KeyRange, Seqno};

/// Number of versions of a key to step over before falling back to a seek.
const VERSION_STEPS: usize = 8;

/// Iterates over a key range of a memtable in either direction. `T` is `Arc<Memtable>` or a
/// reference.
#[derive(Debug)]
pub(in crate::storage::lsm) struct MemtableCursor<T> {
    memtable: T,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The seqno to read at. `None` yields every version.
    at: Option<Seqno>,
    run: Run,
    /// The cursor's index in `run`, the sorted copy of the current skiplist leaf.
    position: usize,
    /// The arena offset of the current entry, or `None` if the cursor is unpositioned.
    place: Option<ArenaOffset>,
}

impl<T: Deref<Target = Memtable>> MemtableCursor<T> {
    /// Creates an unpositioned cursor over all entries whose keys are in `range`.
    pub(in crate::storage::lsm) fn new(memtable: T, range: KeyRange<'_>) -> Self {
        let upper = range.end.map(|end| end.max(range.start).to_vec());
        let lower = range.start.to_vec();
        Self { memtable, lower, upper, at: None, run: Run::default(), position: 0, place: None }
    }

    /// Restricts the cursor to the newest version of each key visible at `at`. `None` yields all
    /// entries.
    pub(in crate::storage::lsm) fn visible_at(self, at: Option<Seqno>) -> Self {
        Self { at, ..self }
    }

    /// Returns the current entry.
    #[inline]
    pub(in crate::storage::lsm) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.place.map(|place| self.node(place).entry())
    }

    /// Returns the user key of the current entry.
    #[inline]
    pub(in crate::storage::lsm) fn key(&self) -> Option<&[u8]> {
        self.place.map(|place| self.node(place).key())
    }

    /// Returns the user key and ordinal of the current entry.
    #[inline]
    pub(in crate::storage::lsm) fn internal_key(&self) -> Option<(&[u8], Ordinal)> {
        let node = self.node(self.place?);
        Some((node.key(), node.ordinal()))
    }

    /// Moves to the first entry within bounds.
    pub(in crate::storage::lsm) fn seek_to_first(&mut self) -> bool {
        let Self { memtable, run, lower, .. } = self;
        self.position = memtable.list.seek(run, lower, Ordinal::FIRST);
        self.find_visible_forward(None)
    }

    /// Moves to the last entry within bounds.
    pub(in crate::storage::lsm) fn seek_to_last(&mut self) -> bool {
        let Self { memtable, run, upper, .. } = self;
        self.position = if let Some(upper) = upper {
            memtable.list.seek(run, upper, Ordinal::FIRST)
        } else {
            memtable.list.seek_last_run(run);
            run.len()
        };
        self.find_visible_backward(None)
    }

    /// Moves to the next entry.
    #[inline]
    pub(in crate::storage::lsm) fn next(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        self.position += 1;
        self.find_visible_forward(Some(place))
    }

    /// Moves to the previous entry.
    pub(in crate::storage::lsm) fn prev(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        self.find_visible_backward(Some(place))
    }

    /// Moves to the first visible entry at or after the current position. `passed` is the entry
    /// that the cursor is leaving, if any. Entries with the same user key are skipped.
    #[inline]
    fn find_visible_forward(&mut self, passed: Option<ArenaOffset>) -> bool {
        self.place = self.after();
        // `passed` is the entry that the cursor just left, directly before the current position.
        let is_passed =
            |place| !self.run.starts_new_key(self.position) && self.is_passed(place, passed);
        if let (Some(place), Some(at)) = (self.place, self.at)
            && (is_passed(place) || self.node(place).ordinal().seqno() > at)
        {
            self.skip_versions(passed, at);
        }
        if let (Some(place), Some(upper)) = (self.place, &self.upper)
            && self.node(place).key() >= &upper[..]
        {
            self.place = None;
        }
        self.place.is_some()
    }

    /// Slow path of forward positioning: skips entries that are too new or are older versions
    /// of the previous key.
    #[cold]
    fn skip_versions(&mut self, passed: Option<ArenaOffset>, at: Seqno) {
        for steps in 1.. {
            let Some(place) = self.place else { return };
            let is_passed = self.is_passed(place, passed);
            if !is_passed && self.node(place).ordinal().seqno() <= at {
                return;
            }
            if steps % VERSION_STEPS == 0 {
                self.seek(place, if is_passed { Ordinal::LAST } else { Ordinal::seek(at) });
            } else {
                self.position += 1;
            }
            self.place = self.after();
        }
    }

    /// Moves to the last visible entry before the current position. `passed` is the entry that the
    /// cursor is leaving, if any. Entries with the same user key are skipped.
    fn find_visible_backward(&mut self, mut passed: Option<ArenaOffset>) -> bool {
        self.place = self.before();
        let mut steps = 0;
        while let (Some(place), Some(at)) = (self.place, self.at) {
            // Reverse iteration reaches the oldest version of a key first.
            let is_passed = self.is_passed(place, passed);
            if !is_passed && self.node(place).ordinal().seqno() <= at {
                self.move_to_newest_visible(place, at);
                break;
            }
            if !is_passed {
                (passed, steps) = (Some(place), 0);
            }
            steps += 1;
            if steps % VERSION_STEPS == 0 {
                self.seek(place, Ordinal::FIRST);
            }
            self.place = self.before();
        }
        if self.place.is_some_and(|place| self.node(place).key() < &self.lower[..]) {
            self.place = None;
        }
        self.place.is_some()
    }

    /// Moves from `oldest`, the oldest version of a key, to the newest version visible at `at`.
    fn move_to_newest_visible(&mut self, oldest: ArenaOffset, at: Seqno) {
        let before = self.position.checked_sub(1).map(|before| self.run.place(before));
        if before.is_none_or(|before| self.is_passed(before, Some(oldest))) {
            self.seek(oldest, Ordinal::seek(at));
            self.place = self.after();
        }
    }

    /// True if the entries at `place` and `passed` have the same user key.
    #[inline]
    fn is_passed(&self, place: ArenaOffset, passed: Option<ArenaOffset>) -> bool {
        passed.is_some_and(|passed| self.node(passed).key() == self.node(place).key())
    }

    /// Seeks to a version of a key. `place` is the arena offset of an entry with that key, and
    /// `ordinal` selects the version.
    fn seek(&mut self, place: ArenaOffset, ordinal: Ordinal) {
        let Self { memtable, run, .. } = self;
        self.position = memtable.list.seek(run, memtable.list.node(place).key(), ordinal);
    }

    /// Returns the entry at the current position, advancing to the next leaf if this leaf is
    /// exhausted.
    #[inline]
    fn after(&mut self) -> Option<ArenaOffset> {
        if self.position >= self.run.len() {
            if !self.memtable.list.next_run(&mut self.run) {
                return None;
            }
            self.position = 0;
            self.prefetch_run();
        }
        Some(self.run.place(self.position))
    }

    /// Loads the entries of the current leaf into the CPU cache. They are scattered over the arena,
    /// and the processor overlaps the cache misses of these short loops, but not those of a scan.
    fn prefetch_run(&self) {
        let nodes = (0..self.run.len()).map(|position| self.node(self.run.place(position)));
        for node in nodes.clone() {
            black_box(node.ordinal());
        }
        for node in nodes {
            black_box(node.entry().value.last().copied());
        }
    }

    /// Moves the position back by one, and returns the entry there.
    fn before(&mut self) -> Option<ArenaOffset> {
        if self.position == 0 {
            if !self.memtable.list.previous_run(&mut self.run) {
                return None;
            }
            self.position = self.run.len();
        }
        self.position = self.position.checked_sub(1)?;
        Some(self.run.place(self.position))
    }

    #[inline]
    fn node(&self, place: ArenaOffset) -> EntryNode<'_> {
        self.memtable.list.node(place)
    }
}
