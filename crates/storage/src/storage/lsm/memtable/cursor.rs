//! A cursor over a memtable, forwards and backwards, within bounds. It shows every entry, published
//! or not, or what a read at one seqno sees: the newest version of each key.
//!
//! Scans use the latter, flushes the former. The cursor has the entries of one leaf at a time, in
//! order, as they were when it came there. Entries that are inserted meanwhile are newer than those
//! that it may see.
//!
//! A key that is written again and again has thousands of versions in one memtable. The cursor
//! steps over a few of them one by one. Then it searches the list for the entry behind them.

use std::ops::Deref;

use super::Memtable;
use super::arena::ArenaOffset;
use super::list::Run;
use super::node::EntryNode;

use crate::storage::lsm::key::{InternalEntry, Ordinal};
use crate::storage::{KeyRange, Seqno};

/// Versions of a key that are stepped over one by one before the list is searched.
const VERSION_STEPS: usize = 8;

/// See the [module](self). `T` is `Arc<Memtable>` or a reference.
#[derive(Debug)]
pub(in crate::storage::lsm) struct MemtableCursor<T> {
    memtable: T,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The seqno of the read whose view is shown; `None` shows every version.
    at: Option<Seqno>,
    run: Run,
    /// The position in `run`.
    position: usize,
    /// The place of the current entry, if the cursor stands on one.
    place: Option<ArenaOffset>,
}

impl<T: Deref<Target = Memtable>> MemtableCursor<T> {
    /// Covers all entries of the keys of `range`. The cursor stands on no entry yet.
    pub(in crate::storage::lsm) fn new(memtable: T, range: KeyRange<'_>) -> Self {
        let upper = range.end.map(|end| end.max(range.start).to_vec());
        let lower = range.start.to_vec();
        Self { memtable, lower, upper, at: None, run: Run::default(), position: 0, place: None }
    }

    /// Shows only the newest entry of each key that a read at `at` sees; `None` shows all entries.
    pub(in crate::storage::lsm) fn seen_at(self, at: Option<Seqno>) -> Self {
        Self { at, ..self }
    }

    /// Returns the entry that the cursor stands on.
    #[inline]
    pub(in crate::storage::lsm) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.place.map(|place| self.node(place).entry())
    }

    /// Returns the user key of that entry.
    #[inline]
    pub(in crate::storage::lsm) fn key(&self) -> Option<&[u8]> {
        self.place.map(|place| self.node(place).key())
    }

    /// Returns the key and the ordinal of that entry.
    #[inline]
    pub(in crate::storage::lsm) fn internal_key(&self) -> Option<(&[u8], Ordinal)> {
        let node = self.node(self.place?);
        Some((node.key(), node.ordinal()))
    }

    /// Moves to the first entry within bounds.
    pub(in crate::storage::lsm) fn seek_to_first(&mut self) -> bool {
        let Self { memtable, run, lower, .. } = self;
        self.position = memtable.list.seek(run, lower, Ordinal::FIRST);
        self.stand_forward(None)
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
        self.stand_back(None)
    }

    /// Moves to the next entry.
    #[inline]
    pub(in crate::storage::lsm) fn next(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        self.position += 1;
        self.stand_forward(Some(place))
    }

    /// Moves to the entry before.
    pub(in crate::storage::lsm) fn prev(&mut self) -> bool {
        let Some(place) = self.place else { return false };
        self.stand_back(Some(place))
    }

    /// Stands on the first entry, from the position on, that is seen and has another key than
    /// `passed`.
    #[inline]
    fn stand_forward(&mut self, passed: Option<ArenaOffset>) -> bool {
        self.place = self.after();
        // A passed entry is right before the position.
        let is_passed =
            |place| !self.run.begins_key(self.position) && self.is_passed(place, passed);
        if let (Some(place), Some(at)) = (self.place, self.at)
            && (is_passed(place) || self.node(place).ordinal().seqno() > at)
        {
            self.step_over(passed, at);
        }
        if let (Some(place), Some(upper)) = (self.place, &self.upper)
            && self.node(place).key() >= &upper[..]
        {
            self.place = None;
        }
        self.place.is_some()
    }

    /// Goes on as [`Self::stand_forward`] does, from an entry that is not the wanted one.
    #[cold]
    fn step_over(&mut self, passed: Option<ArenaOffset>, at: Seqno) {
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

    /// Stands on the last entry before the position that is seen and has another key than `passed`.
    fn stand_back(&mut self, mut passed: Option<ArenaOffset>) -> bool {
        self.place = self.before();
        let mut steps = 0;
        while let (Some(place), Some(at)) = (self.place, self.at) {
            // A step back comes to the oldest version of a key first.
            let is_passed = self.is_passed(place, passed);
            if !is_passed && self.node(place).ordinal().seqno() <= at {
                self.stand_on_newest_seen(place, at);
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

    /// Moves from `oldest`, the oldest version of a key, to the newest that a read at `at` sees.
    fn stand_on_newest_seen(&mut self, oldest: ArenaOffset, at: Seqno) {
        let before = self.position.checked_sub(1).map(|before| self.run.place(before));
        if before.is_none_or(|before| self.is_passed(before, Some(oldest))) {
            self.seek(oldest, Ordinal::seek(at));
            self.place = self.after();
        }
    }

    /// True if the entry at `place` has the key that was passed.
    #[inline]
    fn is_passed(&self, place: ArenaOffset, passed: Option<ArenaOffset>) -> bool {
        passed.is_some_and(|passed| self.node(passed).key() == self.node(place).key())
    }

    /// Moves to the position of `ordinal` among the versions of the key at `place`.
    fn seek(&mut self, place: ArenaOffset, ordinal: Ordinal) {
        let Self { memtable, run, .. } = self;
        self.position = memtable.list.seek(run, memtable.list.node(place).key(), ordinal);
    }

    /// Returns the entry at the position, or the first of the next run if this one ends there.
    #[inline]
    fn after(&mut self) -> Option<ArenaOffset> {
        if self.position >= self.run.len() {
            if !self.memtable.list.next_run(&mut self.run) {
                return None;
            }
            self.position = 0;
        }
        Some(self.run.place(self.position))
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
