//! Exports what is readable in an engine with corrupt tables, and describes what is lost.
//!
//! This is a k-way merge like that of a scan, whose sources skip unreadable blocks. The merge runs in
//! key order, so a source has always passed a lost range before any key of that range is exported.
//! An entry is **doubtful** if a lost block may have held a newer value or a delete of its key.

use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use super::RawEntry;
use crate::engine::lsm::files::TableFile;
use crate::engine::lsm::key::{InternalEntry, KeyHash, Kind};
use crate::engine::lsm::memtable::{Memtable, MemtableCursor, ReadPoint};
use crate::engine::lsm::read::is_visible;
use crate::engine::lsm::table::block::DataBlock;
use crate::engine::lsm::table::{RangeDeletions, TableSalvage};
use crate::engine::lsm::tree::Tree;
use crate::engine::{EntryRef, Error, KeyRange, Seqno};
use crate::util::time::Timestamp;

/// A range of keys in which one table is unreadable. Other tables may have entries in the range.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LostRange {
    /// The lower bound of the keys.
    pub start: Bound<Vec<u8>>,
    /// The upper bound of the keys.
    pub end: Bound<Vec<u8>>,
    /// True if the table has lost its range deletions there, and false if it has lost entries.
    pub is_range_deletions: bool,
    /// The error of the first unreadable block.
    pub error: Error,
}

/// The corruption that a [`Salvage`] has skipped.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SalvageReport {
    /// The lost ranges, in no particular order.
    pub lost: Vec<LostRange>,
    /// The corruption in indexes and other metadata, which loses no entry by itself.
    pub bypassed: Vec<Error>,
}

/// One pass over all readable entries of an engine.
pub struct Salvage {
    memtable: Option<MemtableCursor<Arc<Memtable>>>,
    runs: Vec<Run>,
    /// True if the entries of a key in an earlier run are newer than those in a later run.
    is_ordered: bool,
    range_deletions: Vec<RangeDeletions>,
    /// The tables whose range deletions are lost, each with the position of its run.
    lost_deletions: Vec<(usize, Gap)>,
    read_point: ReadPoint,
}

/// A lost range, and its table.
struct Gap {
    range: LostRange,
    table: Arc<TableFile>,
}

/// A cursor over a sorted run of tables, which skips unreadable blocks.
#[derive(Default)]
struct Run {
    /// The tables that have not been opened yet.
    tables: VecDeque<Arc<TableFile>>,
    open: Option<(Arc<TableFile>, TableSalvage)>,
    /// The current block, and the position in it.
    block: Option<(DataBlock, usize)>,
    /// The current key, or the last key of the open table that was read.
    key: Option<Vec<u8>>,
    /// The lost ranges so far, in key order.
    gaps: Vec<Gap>,
    bypassed: Vec<Error>,
}

impl Salvage {
    /// Starts a pass over `tree`, which has no sealed memtables.
    pub(super) fn of_tree(tree: &Tree) -> Self {
        assert!(tree.sealed.is_empty(), "a closed engine never seals its memtable");
        let (top, deeper) = tree.version.levels().split_first().expect("there are levels");
        let top = top.tables().iter().map(|table| vec![Arc::clone(table)]);
        let runs = top.chain(deeper.iter().map(|level| level.tables().to_vec()));
        let mut salvage = Self::new(runs.collect(), true, tree.read_point());

        let deletions = tree.active.range_deletions();
        salvage.range_deletions.extend(deletions.iter().map(|run| run.fragments.clone()));
        let mut cursor = MemtableCursor::new(Arc::clone(&tree.active), KeyRange::ALL);
        cursor.seek_to_first();
        Self { memtable: Some(cursor), ..salvage }
    }

    /// Starts a pass over tables whose levels are unknown. Among equal seqnos, the first table wins.
    pub(super) fn of_tables(tables: Vec<Arc<TableFile>>, clock: Timestamp) -> Self {
        let seqno = tables.iter().map(|table| table.properties().seqno_max).max();
        let read_point = ReadPoint { seqno: seqno.unwrap_or_default(), clock };
        Self::new(tables.into_iter().map(|table| vec![table]).collect(), false, read_point)
    }

    fn new(runs: Vec<Vec<Arc<TableFile>>>, is_ordered: bool, read_point: ReadPoint) -> Self {
        let mut range_deletions = Vec::new();
        let mut lost_deletions = Vec::new();
        for (position, run) in runs.iter().enumerate() {
            for table in run.iter().filter(|table| table.properties().range_deletions > 0) {
                match TableSalvage::open(table).and_then(|open| open.range_deletions) {
                    Ok(deletions) => range_deletions.push(deletions),
                    Err(error) => {
                        let mut gap = Gap::to_end_of(table, None, error);
                        gap.range.is_range_deletions = true;
                        lost_deletions.push((position, gap));
                    }
                }
            }
        }

        let runs = runs.into_iter().map(Run::start).collect();
        Self { memtable: None, runs, is_ordered, range_deletions, lost_deletions, read_point }
    }

    /// Calls `visit` for each live entry, in key order. Its second argument is true if the entry is
    /// doubtful. Stops at the first error from `visit`.
    pub fn live_entries<E>(
        mut self,
        mut visit: impl FnMut(EntryRef<'_>, bool) -> Result<(), E>,
    ) -> Result<SalvageReport, E> {
        let mut last_key: Option<Vec<u8>> = None;
        while let Some((run, entry)) = self.first() {
            if last_key.as_deref() != Some(entry.key) {
                entry.key.clone_into(last_key.get_or_insert_default());

                let at = self.read_point.seqno;
                let covering = self.range_deletions.iter();
                let covered = covering.filter_map(|it| it.newest_covering(entry.key, at)).max();
                if is_visible(&entry, covered, self.read_point) {
                    let InternalEntry { key, value, expires_at, .. } = entry;
                    let is_doubtful = run.is_some_and(|run| self.is_doubtful(run, &entry));
                    visit(EntryRef { key, value, expires_at }, is_doubtful)?;
                }
            }
            self.advance(run);
        }
        Ok(self.into_report())
    }

    /// Calls `visit` for every version and tombstone, in key order and newest first, and then for
    /// every range deletion. Stops at the first error from `visit`.
    pub fn raw_entries<E>(
        mut self,
        mut visit: impl FnMut(RawEntry<'_>) -> Result<(), E>,
    ) -> Result<SalvageReport, E> {
        while let Some((run, entry)) = self.first() {
            let kind = if entry.kind == Kind::Delete { "delete" } else { "put" };
            let InternalEntry { key, seqno, value, expires_at, .. } = entry;
            visit(RawEntry { key, seqno, kind, value, expires_at })?;
            self.advance(run);
        }

        for fragment in self.range_deletions.iter().flat_map(RangeDeletions::fragments) {
            for &seqno in &fragment.seqnos {
                let (key, value) = (&fragment.start[..], &fragment.end[..]);
                visit(RawEntry { key, seqno, kind: "delete-range", value, expires_at: None })?;
            }
        }
        Ok(self.into_report())
    }

    /// Returns the next entry of the merge, and the position of its run unless it is in the memtable.
    fn first(&self) -> Option<(Option<usize>, InternalEntry<'_>)> {
        let in_memory = self.memtable.as_ref().and_then(MemtableCursor::entry);
        let runs = self.runs.iter().enumerate();
        let stored = runs.filter_map(|(position, run)| Some((Some(position), run.entry()?)));

        let entries = in_memory.map(|entry| (None, entry)).into_iter().chain(stored);
        entries.min_by_key(|(_, entry)| (entry.key, entry.ordinal()))
    }

    fn advance(&mut self, run: Option<usize>) {
        match run {
            Some(position) => self.runs[position].advance(),
            None => _ = self.memtable.as_mut().map(MemtableCursor::next),
        }
    }

    /// True if a lost block may have superseded `entry`, which is in the run at `position`.
    fn is_doubtful(&self, position: usize, entry: &InternalEntry<'_>) -> bool {
        let in_runs = self.runs.iter().enumerate();
        let in_runs = in_runs.filter_map(|(other, run)| Some((other, run.gap_at(entry.key)?)));
        let mut gaps = in_runs.chain(self.lost_deletions.iter().map(|(other, gap)| (*other, gap)));

        gaps.any(|(other, gap)| {
            (other <= position || !self.is_ordered) && gap.may_supersede(entry.key, entry.seqno)
        })
    }

    fn into_report(self) -> SalvageReport {
        let mut report = SalvageReport::default();
        report.lost.extend(self.lost_deletions.into_iter().map(|(_, gap)| gap.range));
        for run in self.runs {
            report.lost.extend(run.gaps.into_iter().map(|gap| gap.range));
            report.bypassed.extend(run.bypassed);
        }
        report
    }
}

impl Run {
    fn start(tables: Vec<Arc<TableFile>>) -> Self {
        let mut run = Self { tables: tables.into(), ..Self::default() };
        run.advance();
        run
    }

    fn entry(&self) -> Option<InternalEntry<'_>> {
        let (block, index) = self.block.as_ref()?;
        Some(block.entry(*index, self.key.as_ref()?))
    }

    fn advance(&mut self) {
        match &mut self.block {
            Some((block, index)) if *index + 1 < block.len() => *index += 1,
            _ => self.block = self.next_block().map(|block| (block, 0)),
        }

        if let Some((block, index)) = &self.block {
            self.key = Some(key_at(block, *index));
        }
    }

    /// Returns the next readable block, and records the range that it has skipped.
    fn next_block(&mut self) -> Option<DataBlock> {
        loop {
            let Some((table, blocks)) = &mut self.open else {
                let table = self.tables.pop_front()?;
                self.open_table(table);
                continue;
            };

            let mut first_error = None;
            let block = blocks
                .find_map(|read| read.map_err(|error| _ = first_error.get_or_insert(error)).ok());
            if let Some(error) = first_error {
                let mut gap = Gap::to_end_of(table, self.key.take(), error);
                if let Some(block) = &block {
                    gap.end_at(key_at(block, 0));
                }
                self.gaps.push(gap);
            }

            match block {
                Some(block) => return Some(block),
                None => self.open = None,
            }
        }
    }

    fn open_table(&mut self, table: Arc<TableFile>) {
        self.key = None;
        match TableSalvage::open(&table) {
            Ok(mut blocks) => {
                self.bypassed.extend(blocks.bypassed.take());
                self.open = Some((table, blocks));
            }
            Err(error) => self.gaps.push(Gap::to_end_of(&table, None, error)),
        }
    }

    /// Returns the only gap that can contain `key`.
    fn gap_at(&self, key: &[u8]) -> Option<&Gap> {
        let starts_before = |gap: &Gap| is_within(key, &gap.range.start, &Bound::Unbounded);
        self.gaps[..self.gaps.partition_point(starts_before)].last()
    }
}

impl Gap {
    /// Returns the gap from the key after `last_read`, or from the start of `table`, to its end.
    fn to_end_of(table: &Arc<TableFile>, last_read: Option<Vec<u8>>, error: Error) -> Self {
        let properties = table.properties();
        let first = || Bound::Included(properties.smallest.clone());
        let start = last_read.map_or_else(first, Bound::Excluded);
        let end = upper_bound(properties.largest.key.clone(), properties.largest.inclusive);

        let range = LostRange { start, end, is_range_deletions: false, error };
        Self { range, table: Arc::clone(table) }
    }

    /// Ends the gap at the next readable key. If the table has several versions of a key, the gap
    /// includes that key, because its newer versions precede it.
    fn end_at(&mut self, next_key: Vec<u8>) {
        let properties = self.table.properties();
        self.range.end = upper_bound(next_key, properties.entries > properties.distinct_keys);
    }

    /// True if the gap may have held a write to `key` after `seqno`.
    fn may_supersede(&self, key: &[u8], seqno: Seqno) -> bool {
        let LostRange { start, end, is_range_deletions, .. } = &self.range;
        let is_in_filter = || self.table.table().and_then(|it| it.may_contain(KeyHash::of(key)));

        is_within(key, start, end)
            && self.table.properties().seqno_max > seqno
            && (*is_range_deletions || is_in_filter().unwrap_or(true))
    }
}

fn key_at(block: &DataBlock, index: usize) -> Vec<u8> {
    let (prefix, suffix) = block.key(index);
    [prefix, suffix].concat()
}

const fn upper_bound(key: Vec<u8>, is_inclusive: bool) -> Bound<Vec<u8>> {
    if is_inclusive { Bound::Included(key) } else { Bound::Excluded(key) }
}

fn is_within(key: &[u8], start: &Bound<Vec<u8>>, end: &Bound<Vec<u8>>) -> bool {
    let bounds = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
    RangeBounds::<[u8]>::contains(&bounds, key)
}
