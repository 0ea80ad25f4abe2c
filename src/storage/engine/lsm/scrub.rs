//! Scrubbing: verifies the checksum of every block in the tables of an open engine.
//!
//! The pass covers the tables that existed when it started, in small steps, so that the caller can
//! limit its rate and cancel it. It skips tables that a compaction has replaced since.

use std::sync::Arc;

use super::files::TableFile;
use super::table::ChecksumPass;
use super::version::Version;
use crate::engine::{Result, Scrub};

/// A step ends once it has verified this many bytes.
const STEP_BYTES: u64 = 1 << 20;

/// A scrub of one version's tables. The guard `G` keeps the engine open.
pub(super) struct TableScrub<G> {
    /// The tables that are not verified yet. The last one is in progress.
    tables: Vec<Arc<TableFile>>,
    pass: Option<ChecksumPass>,
    _guard: G,
}

impl<G> TableScrub<G> {
    pub(super) fn new(version: &Version, guard: G) -> Self {
        let tables = version.tables().map(|(_, table)| Arc::clone(table)).collect();
        Self { tables, pass: None, _guard: guard }
    }
}

impl<G: Send> Scrub for TableScrub<G> {
    fn step(&mut self) -> Result<Option<u64>> {
        while let Some(file) = self.tables.last() {
            if !file.is_obsolete() {
                let table = file.table()?;
                let mut pass = self.pass.take().map_or_else(|| table.start_checksum_pass(), Ok)?;
                let bytes = pass.step(table, STEP_BYTES)?;
                if bytes > 0 {
                    self.pass = Some(pass);
                    return Ok(Some(bytes));
                }
                file.verify_reopening()?;
            }
            self.pass = None;
            self.tables.pop();
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::engine::lsm::{LsmEnvironment, LsmOptions};
    use crate::engine::testing::rows;
    use crate::engine::{Durability, Environment as _, Error, StorageEngine, WriteBatch};
    use crate::util::fs::sim::SimFileSystem;
    use crate::util::fs::{FileSystem as _, read_file};

    fn scrub(engine: &dyn StorageEngine) -> Result<Vec<u64>> {
        let mut scrub = engine.scrub().expect("the LSM engine supports scrubbing");
        std::iter::from_fn(|| scrub.step().transpose()).collect()
    }

    /// Opens an engine with two tables. The second table shadows every row of the first.
    fn two_tables(fs: &SimFileSystem, keys: u16, value_bytes: usize) -> Arc<dyn StorageEngine> {
        let mut options = LsmOptions { threads: 0, log: false, ..LsmOptions::tiny(3) };
        (options.memtable_bytes, options.memtables_bytes_max) = (16 << 20, 64 << 20);
        let environment = LsmEnvironment::open(Arc::new(fs.clone()), "/engines", options);
        let engine = environment.expect("opens").open("a").expect("opens");
        for round in 0..2_u64 {
            let mut batch = WriteBatch::new();
            batch.delete_range(b"x", b"y");
            for key in 0..keys {
                // Fill the values with hashes, so that compression does not shrink the table.
                let word = |n: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&n.to_le_bytes(), round);
                let value: Vec<u8> =
                    (0..value_bytes / 8).flat_map(|n| word(n).to_le_bytes()).collect();
                batch.put(&[&key.to_be_bytes()], &[&value], None);
            }
            engine.write(&batch, Durability::None).expect("writes");
            engine.flush().expect("flushes");
        }
        engine
    }

    fn tables(fs: &SimFileSystem) -> Vec<(PathBuf, u64)> {
        let directory = Path::new("/engines/engine-1");
        let names = fs.list(directory).expect("lists").into_iter();
        let paths = names.map(|name| directory.join(name));
        let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "sst"));
        let size = |path: &Path| read_file(fs, path, u64::MAX).expect("reads").len() as u64;
        paths.map(|path| (path.clone(), size(&path))).collect()
    }

    #[test]
    fn finds_a_flip_in_any_byte_despite_a_warm_cache() {
        let fs = SimFileSystem::new(1);
        let engine = two_tables(&fs, 60, 24);
        assert_eq!(rows(&*engine).len(), 60);
        scrub(&*engine).expect("the tables are intact");
        assert!(tables(&fs).len() >= 2);
        for (path, size) in tables(&fs) {
            for offset in 0..size {
                fs.corrupt(&path, offset, 1).expect("the byte exists");
                match scrub(&*engine) {
                    Err(Error::Corruption { file, .. }) => assert_eq!(file, path),
                    other => panic!("byte {offset} of {}: {other:?}", path.display()),
                }
                fs.corrupt(&path, offset, 1).expect("the byte exists");
            }
        }
        assert!(engine.damage().is_none(), "no read has failed");
    }

    #[test]
    fn steps_are_bounded_and_cover_every_byte() {
        let fs = SimFileSystem::new(1);
        let engine = two_tables(&fs, 300, 8 << 10);
        let steps = scrub(&*engine).expect("the tables are intact");
        assert_eq!(
            steps.iter().sum::<u64>(),
            tables(&fs).iter().map(|(_, size)| size).sum::<u64>()
        );
        assert!(steps.iter().all(|bytes| *bytes < STEP_BYTES + (64 << 10)), "{steps:?}");
    }
}
