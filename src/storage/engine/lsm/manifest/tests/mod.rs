//! Manifest tests on the simulated disk. This file defines their shared scenario: an engine that
//! flushes, moves, merges and removes tables.

mod corruption;
mod crash;
mod faults;
mod lifecycle;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::*;
use crate::engine::lsm::cache::BlockCache;
use crate::engine::lsm::open_files::OpenFiles;
use crate::engine::lsm::table::{Properties, TableMetadata, UpperBound};
use crate::engine::lsm::version::{AddedTable, FlushPoint};
use crate::engine::{Result, Seqno};
use crate::util::fs::mount::{encrypted, mount};
use crate::util::fs::sim::SimFileSystem;
use crate::util::fs::{FileSystem, Operation};
use crate::util::time::Timestamp;
use crate::wal::Position;

const DIR: &str = "/engine";

fn new_disk(seed: u64) -> SimFileSystem {
    let fs = SimFileSystem::new(seed);
    fs.create_dir_all(Path::new(DIR)).expect("made");
    fs.sync_dir(Path::new("/")).expect("synced");
    fs
}

fn directory(fs: &SimFileSystem) -> Arc<TableDirectory> {
    TableDirectory::new(OpenFiles::new(mount(fs), 8), DIR.into(), BlockCache::new(0), 7)
}

fn open(fs: &SimFileSystem) -> Result<Manifest> {
    let directory = directory(fs);
    let manifest = Manifest::open(&directory)?;
    directory.remove_orphans()?;
    Ok(manifest)
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn names(fs: &SimFileSystem) -> Vec<String> {
    fs.list(Path::new(DIR)).expect("listed")
}

/// Returns the names of the files that should exist, no more and no less.
fn names_of(manifest: &Manifest) -> Vec<String> {
    let tables = manifest.version().tables().map(|(_, table)| table.number().table_name());
    let mut names: Vec<_> = tables.collect();
    names.extend([CURRENT.to_owned(), manifest.current.number.manifest_name()]);
    names.sort();
    names
}

/// Returns the state of the tree in a form that can be compared.
fn state(manifest: &Manifest) -> VersionEdit {
    let mut state = manifest.version().snapshot();
    state.added.sort_by_key(|table| table.number);
    state
}

/// An engine with dummy tables, which suffice because the manifest never reads them.
struct Engine {
    directory: Arc<TableDirectory>,
    manifest: Manifest,
}

/// The outcome of a scenario.
#[derive(Default)]
struct ScenarioOutcome {
    /// The tree after the last commit that succeeded; `None` if the engine was not made yet.
    state: Option<VersionEdit>,
    /// The tree that the failed commit would have produced.
    pending: Option<VersionEdit>,
    error: Option<Error>,
}

/// Number of commits in the scenario.
const COMMITS: u64 = 10;

impl Engine {
    fn create(fs: &SimFileSystem) -> Result<Self> {
        let directory = directory(fs);
        let mut manifest = Manifest::create(&directory, &Version::default())?;
        // Makes the scenario roll over the manifest several times.
        manifest.rewrite_bytes_min = 0;
        Ok(Self { directory, manifest })
    }

    fn open(fs: &SimFileSystem) -> Result<Self> {
        let directory = directory(fs);
        let mut manifest = Manifest::open(&directory)?;
        directory.remove_orphans()?;
        manifest.rewrite_bytes_min = 0;
        Ok(Self { directory, manifest })
    }

    /// Writes the file of a table. Tables of different flushes share no key.
    fn write_table(&self, level: usize, flush: u64) -> Result<AddedTable> {
        let (number, uid) = self.directory.allocate();
        let path = self.directory.table_path(number);
        let failed = |error| write_error(Operation::Write, &path, error);
        let file = self.directory.fs().create(&path).map_err(failed)?;
        file.write_at(b"entries", 0).map_err(failed)?;
        file.sync_data().map_err(failed)?;
        // In the last level seqnos are zero.
        let seqno = if level == 0 { flush * 10 } else { 0 };
        let properties = Properties {
            seqno_min: Seqno(seqno),
            seqno_max: Seqno(seqno),
            smallest: format!("{flush:04}").into_bytes(),
            largest: UpperBound { key: format!("{flush:04}").into_bytes(), inclusive: true },
            ..Properties::default()
        };
        let metadata = TableMetadata { uid, size_bytes: 7, properties };
        Ok(AddedTable { level, number, metadata })
    }

    fn flush(&self, flush: u64) -> Result<VersionEdit> {
        let flushed = Some(FlushPoint {
            seqno: Seqno(flush * 10),
            clock: Timestamp::from_millis(flush),
            log: Position::from_u64(flush << 32),
        });
        let added = vec![self.write_table(0, flush)?];
        Ok(VersionEdit { added, flushed, ..VersionEdit::default() })
    }

    /// Moves the oldest table of level 0 to the last level.
    fn move_oldest(&self) -> VersionEdit {
        let table = self.manifest.version().level(0).tables().last().expect("one was flushed");
        let (number, metadata) = (table.number(), table.metadata().clone());
        VersionEdit {
            added: vec![AddedTable { level: 6, number, metadata }],
            removed: vec![(0, number)],
            flushed: None,
        }
    }

    /// Merges one level 0 table and one level 6 table into a new level 6 table.
    fn merge(&self, flush: u64) -> Result<VersionEdit> {
        let first = |level: usize| {
            let tables = self.manifest.version().level(level).tables();
            (level, tables.last().expect("the scenario has put a table here").number())
        };
        let added = vec![self.write_table(6, flush)?];
        Ok(VersionEdit { added, removed: vec![first(0), first(6)], flushed: None })
    }

    /// Returns the edit for commit `number` of the scenario.
    fn edit(&self, number: u64) -> Result<VersionEdit> {
        match number % 5 {
            0 | 1 | 3 => self.flush(number),
            2 => Ok(self.move_oldest()),
            _ => self.merge(number),
        }
    }

    /// Performs commit `number` of the scenario.
    fn step(&mut self, number: u64, outcome: &mut ScenarioOutcome) -> Result<()> {
        let edit = self.edit(number)?;
        let (next, _) = self.manifest.version().apply(&edit, &self.directory).expect("it fits");
        let mut next = next.snapshot();
        next.added.sort_by_key(|table| table.number);
        outcome.pending = Some(next);
        self.manifest.commit(&edit)?;
        outcome.state = Some(state(&self.manifest));
        assert_eq!(outcome.state, outcome.pending.take());
        self.directory.remove_garbage()?;
        Ok(())
    }
}

/// Runs the scenario until it ends or fails.
fn run_scenario(fs: &SimFileSystem) -> ScenarioOutcome {
    let mut outcome = ScenarioOutcome::default();
    let result = Engine::create(fs).and_then(|mut engine| {
        outcome.state = Some(state(&engine.manifest));
        (0..COMMITS).try_for_each(|number| engine.step(number, &mut outcome))
    });
    outcome.error = result.err();
    outcome
}
