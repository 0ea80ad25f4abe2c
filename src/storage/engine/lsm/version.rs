//! Versions and version edits, as in LevelDB. A version lists the tables in each level, and records
//! which writes have been flushed.
//!
//! A [`Version`] is immutable. Applying a [`VersionEdit`] produces the next version, and the
//! manifest is a log of these edits. Readers pin the version that they started with, and thereby
//! its tables.
//!
//! A read searches the levels from the top and stops at the first match. This is correct because of
//! these invariants:
//!
//! * For a given user key, every entry in a level is newer than every entry in deeper levels.
//! * In level 0, all seqnos of a table are lower than those of the tables before it. In other
//!   levels, tables do not overlap.
//! * A range deletion lies within its table's key range, and shadows older entries in that table
//!   and below.

use std::sync::Arc;

use super::files::{FileNumber, TableDirectory, TableFile};
use super::key::SEQNO_MAX;
use super::level::Level;
use super::table::TableMetadata;
use crate::engine::Seqno;
use crate::util::time::Timestamp;
use crate::wal::Position;

/// Number of levels. Each holds about a tenth as much as the next, and the last is unbounded.
pub(crate) const LEVELS: usize = 7;

/// The deepest level.
pub(crate) const LAST_LEVEL: usize = LEVELS - 1;

/// How far an engine has flushed. Never moves backwards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FlushPoint {
    /// All writes up to and including this seqno are in tables, and no later writes are.
    pub(crate) seqno: Seqno,
    /// The time used for TTL checks, as of the last flushed write. Compaction must not use a later
    /// time, because a crash may lose the tail of the log and set the engine's time back. Entries
    /// dropped as expired would then be wrongly missing.
    pub(crate) clock: Timestamp,
    /// The engine needs no log records before this position.
    pub(crate) log: Position,
}

/// An immutable set of tables, arranged in levels, with a record of which writes were flushed.
#[derive(Debug, Default)]
pub(crate) struct Version {
    levels: [Arc<Level>; LEVELS],
    flushed: FlushPoint,
}

/// A table that an edit adds to a level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddedTable {
    /// The target level.
    pub(crate) level: usize,
    /// The table's file number.
    pub(crate) number: FileNumber,
    /// The metadata recorded when the table was written.
    pub(crate) metadata: TableMetadata,
}

/// The changes from one version to the next. A move is expressed by removing a table from one level
/// and adding it to another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VersionEdit {
    /// Added tables.
    pub(crate) added: Vec<AddedTable>,
    /// Level and file number of each removed table.
    pub(crate) removed: Vec<(usize, FileNumber)>,
    /// The engine's new flush progress, or `None` if the edit does not change it.
    pub(crate) flushed: Option<FlushPoint>,
}

impl VersionEdit {
    /// True if the edit adds a newly written table, as opposed to only moving tables.
    pub(crate) fn has_new_tables(&self) -> bool {
        let moved = |number| self.removed.iter().any(|&(_, removed)| removed == number);
        self.added.iter().any(|table| !moved(table.number))
    }
}

impl Version {
    /// All levels, from the newest data to the oldest.
    pub(crate) const fn levels(&self) -> &[Arc<Level>; LEVELS] {
        &self.levels
    }

    /// One level.
    pub(crate) fn level(&self, number: usize) -> &Level {
        &self.levels[number]
    }

    /// Returns how far the engine's writes have been flushed to tables.
    pub(crate) const fn flushed(&self) -> FlushPoint {
        self.flushed
    }

    /// All tables, each with its level.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (usize, &Arc<TableFile>)> {
        let levels = self.levels.iter().enumerate();
        levels.flat_map(|(number, level)| level.tables().iter().map(move |table| (number, table)))
    }

    /// Returns the edit that turns an empty version into this one.
    pub(crate) fn snapshot(&self) -> VersionEdit {
        let added = self.tables().map(|(level, table)| AddedTable {
            level,
            number: table.number(),
            metadata: table.metadata().clone(),
        });
        VersionEdit { added: added.collect(), removed: Vec::new(), flushed: Some(self.flushed) }
    }

    /// Applies `edit`, and returns the next version and the tables that became obsolete. Fails if
    /// the edit is inconsistent with this version.
    pub(crate) fn apply(
        &self,
        edit: &VersionEdit,
        directory: &Arc<TableDirectory>,
    ) -> Result<(Self, Vec<Arc<TableFile>>), String> {
        let flushed = self.next_flushed(edit)?;

        // The tables of the levels that change.
        let mut changed: [Option<Vec<Arc<TableFile>>>; LEVELS] = Default::default();
        let mut removed = Vec::new();
        for &(level, number) in &edit.removed {
            let tables = self.changed(&mut changed, level)?;
            let Some(at) = tables.iter().position(|table| table.number() == number) else {
                return Err(format!("table {} is not in level {level}", number.0));
            };
            removed.push(tables.remove(at));
        }

        for AddedTable { level, number, metadata } in &edit.added {
            check_table(*number, metadata, flushed)?;
            let table = match removed.iter().position(|table| table.number() == *number) {
                Some(at) => removed.swap_remove(at),
                None => TableFile::new(Arc::clone(directory), *number, metadata.clone()),
            };
            self.changed(&mut changed, *level)?.push(table);
        }

        let mut levels = self.levels.clone();
        for (number, tables) in changed.into_iter().enumerate() {
            if let Some(tables) = tables {
                levels[number] = Arc::new(Level::new(number, tables)?);
            }
        }

        let version = Self { levels, flushed };
        version.check_numbers()?;
        Ok((version, removed))
    }

    fn changed<'a>(
        &self,
        changed: &'a mut [Option<Vec<Arc<TableFile>>>; LEVELS],
        level: usize,
    ) -> Result<&'a mut Vec<Arc<TableFile>>, String> {
        let no_level = || format!("invalid level {level}: must be below {LEVELS}");
        let tables = changed.get_mut(level).ok_or_else(no_level)?;
        Ok(tables.get_or_insert_with(|| self.levels[level].tables().to_vec()))
    }

    fn next_flushed(&self, edit: &VersionEdit) -> Result<FlushPoint, String> {
        let (old, new) = (self.flushed, edit.flushed.unwrap_or(self.flushed));
        if new.seqno > SEQNO_MAX {
            return Err(format!("flushed seqno {} does not fit in 56 bits", new.seqno.0));
        }
        if new.seqno < old.seqno || new.clock < old.clock || new.log < old.log {
            return Err(format!(
                "the last flushed position in the manifest moves backwards from {old:?} to {new:?}"
            ));
        }
        Ok(new)
    }

    /// Checks that no two tables have the same number.
    fn check_numbers(&self) -> Result<(), String> {
        let mut numbers: Vec<_> = self.tables().map(|(_, table)| table.number()).collect();
        numbers.sort_unstable();
        match numbers.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("table {} is listed twice", pair[0].0)),
            None => Ok(()),
        }
    }
}

fn check_table(
    number: FileNumber,
    metadata: &TableMetadata,
    flushed: FlushPoint,
) -> Result<(), String> {
    let properties = &metadata.properties;
    let number = number.0;
    if properties.seqno_max > flushed.seqno {
        let (seqno, upto) = (properties.seqno_max.0, flushed.seqno.0);
        return Err(format!("table {number} has seqno {seqno}, above the flushed seqno {upto}"));
    }
    let (start, end) = (&properties.smallest, &properties.largest);
    if *start > end.key || *start == end.key && !end.inclusive {
        return Err(format!("table {number} has an empty key range"));
    }
    Ok(())
}
