//! The inputs of a compaction: a heap-based merge of the input tables in internal key order, and a
//! check for whether deeper levels may contain a key.

use std::slice;
use std::sync::Arc;

use crate::engine::lsm::compaction::picker::Input;
use crate::engine::lsm::files::TableFile;
use crate::engine::lsm::key::InternalEntry;
use crate::engine::lsm::level::{Level, Span};
use crate::engine::lsm::table::{Access, Table, TableCursor};
use crate::engine::lsm::version::Version;
use crate::engine::{KeyRange, Result};

/// The entries of several tables that do not overlap, in order.
struct Run<'a> {
    /// The tables after the current one.
    rest: slice::Iter<'a, Arc<TableFile>>,
    cursor: TableCursor<&'a Table>,
}

impl<'a> Run<'a> {
    /// Opens a run at its first entry. Returns `None` if there is none.
    fn open(tables: &'a [Arc<TableFile>]) -> Result<Option<Self>> {
        let mut rest = tables.iter();
        let Some(first) = rest.next() else { return Ok(None) };
        let mut run = Self { cursor: cursor(first)?, rest };
        let found = run.cursor.seek_to_first()? || run.next_table()?;
        Ok(found.then_some(run))
    }

    fn entry(&self) -> InternalEntry<'_> {
        self.cursor.entry().expect("exhausted runs are removed from the heap")
    }

    /// Moves to the next entry. Returns false if there is none.
    fn next(&mut self) -> Result<bool> {
        Ok(self.cursor.next()? || self.next_table()?)
    }

    /// Moves to the first entry of the remaining tables, skipping tables that contain only range
    /// deletions.
    fn next_table(&mut self) -> Result<bool> {
        for table in self.rest.by_ref() {
            self.cursor = cursor(table)?;
            if self.cursor.seek_to_first()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_before(&self, other: &Self) -> bool {
        let (a, b) = (&self.cursor, &other.cursor);
        (a.key(), a.ordinal()) < (b.key(), b.ordinal())
    }
}

/// Bypasses the block cache, so that blocks read only once do not evict hot blocks.
fn cursor(table: &Arc<TableFile>) -> Result<TableCursor<&Table>> {
    Ok(Table::cursor(&**table.table()?, Access::Sequential, KeyRange::ALL).deferring_huge_values())
}

/// A merged iterator over the entries of all input tables. Each level 0 table is a separate sorted
/// run, because level 0 tables may overlap.
pub(super) struct Inputs<'a> {
    /// A binary min-heap, ordered by each run's current entry.
    #[expect(clippy::vec_box, reason = "runs are large and are swapped often")]
    heap: Vec<Box<Run<'a>>>,
}

impl<'a> Inputs<'a> {
    pub(super) fn open(inputs: &'a [Input]) -> Result<Self> {
        let mut heap = Vec::new();
        for Input { level, tables } in inputs {
            let run = if *level == 0 { 1 } else { tables.len().max(1) };
            for tables in tables.chunks(run) {
                heap.extend(Run::open(tables)?.map(Box::new));
            }
        }
        let mut inputs = Self { heap };
        for place in (0..inputs.heap.len() / 2).rev() {
            inputs.sift_down(place);
        }
        inputs.load_value()?;
        Ok(inputs)
    }

    fn load_value(&mut self) -> Result<()> {
        self.heap.first_mut().map_or(Ok(()), |run| run.cursor.load_value())
    }

    /// Returns the current entry, or `None` at the end.
    pub(super) fn entry(&self) -> Option<InternalEntry<'_>> {
        self.heap.first().map(|run| run.entry())
    }

    /// Moves to the next entry.
    pub(super) fn next(&mut self) -> Result<()> {
        let Some(first) = self.heap.first_mut() else { return Ok(()) };
        if !first.next()? {
            self.heap.swap_remove(0);
        }
        self.sift_down(0);
        self.load_value()
    }

    fn sift_down(&mut self, mut place: usize) {
        loop {
            let children = (2 * place + 1..self.heap.len()).take(2);
            let before = |a: &usize, b: &usize| self.heap[*a].is_before(&self.heap[*b]);
            let Some(least) = children.reduce(|a, b| if before(&a, &b) { a } else { b }) else {
                return;
            };
            if !before(&least, &place) {
                return;
            }
            self.heap.swap(place, least);
            place = least;
        }
    }
}

/// Checks whether keys, given in ascending order, may exist below the output level.
pub(super) struct LowerLevels<'a> {
    /// One cursor per deeper level: the level, and the index of its first table that ends at or
    /// after the most recently checked key.
    levels: Vec<(&'a Level, usize)>,
}

impl<'a> LowerLevels<'a> {
    pub(super) fn new(version: &'a Version, level: usize) -> Self {
        let levels = version.levels()[level + 1..].iter();
        Self { levels: levels.map(|level| (&**level, 0)).collect() }
    }

    /// True if any of the levels has a table whose range covers `key`.
    pub(super) fn may_hold(&mut self, key: &[u8]) -> bool {
        let mut holds = false;
        for (level, at) in &mut self.levels {
            let tables = level.tables();
            while tables.get(*at).is_some_and(|table| Span::of(table).is_before(key)) {
                *at += 1;
            }
            holds |= tables.get(*at).is_some_and(|table| Span::of(table).start <= key);
        }
        holds
    }
}
