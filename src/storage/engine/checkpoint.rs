//! Read-only access to checkpoints of any engine kind. Checkpoints are read in place, without
//! opening an environment or modifying any file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::dump::{DumpReader, Kind};
use super::lsm::{self, ClosedEngine};
use super::{Direction, EntryRef, Error, KeyRange, Reader as _, Result};
use crate::util::fs::{FileSystem, Operation};
use crate::util::time::Timestamp;

/// A fully verified checkpoint, open for reading.
#[derive(Debug)]
pub struct Checkpoint(Source);

#[derive(Debug)]
enum Source {
    Tables(Box<ClosedEngine>),
    Dump { directory: PathBuf, kind: Kind, clock: Timestamp },
}

/// A file of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointFile {
    /// The file name.
    pub name: String,
    /// The file size.
    pub bytes: u64,
    /// The table's uid, if the file is an SSTable. Tables are immutable, so other checkpoints of
    /// the same engine may contain the same table.
    pub uid: Option<u64>,
}

impl Checkpoint {
    /// Opens the checkpoint that an engine of `kind` wrote to `directory`, and verifies all of it.
    /// Only LSM checkpoints are read and written through `fs`; the other engines ignore it.
    ///
    /// # Errors
    ///
    /// [`Error::Corruption`] with the file and offset. [`Error::Invalid`] if there is no
    /// checkpoint, or if it is of a different kind.
    pub fn open(fs: &Arc<dyn FileSystem>, kind: &str, directory: &Path) -> Result<Self> {
        let kind = match kind {
            "lsm" => {
                let engine = lsm::open_checkpoint(fs, directory)?;
                return Ok(Self(Source::Tables(Box::new(engine))));
            }
            "sled" => Kind::Sled,
            "memory" => Kind::Memory,
            other => return Err(Error::Invalid(format!("unknown engine kind {other:?}"))),
        };
        let mut reader = DumpReader::open(directory, kind)?;
        while reader.next()?.is_some() {}
        let clock = reader.header().clock;
        Ok(Self(Source::Dump { directory: directory.to_owned(), kind, clock }))
    }

    /// Returns the time used for TTL checks. Reads hide entries that have expired by this time.
    pub fn clock(&self) -> Timestamp {
        match &self.0 {
            Source::Tables(engine) => engine.clock(),
            Source::Dump { clock, .. } => *clock,
        }
    }

    /// Calls `visit` for each entry in `range`, in key order. Stops at the first error.
    pub fn read<E: From<Error>>(
        &self,
        range: KeyRange<'_>,
        mut visit: impl FnMut(EntryRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.0 {
            Source::Tables(engine) => {
                let mut scan = engine.scan(range, Direction::Forward)?;
                while let Some(entry) = scan.next()? {
                    visit(entry)?;
                }
            }
            Source::Dump { directory, kind, .. } => {
                let mut reader = DumpReader::open(directory, *kind)?;
                while let Some(entry) = reader.next()? {
                    if range.contains(entry.key) {
                        visit(entry)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Lists the files of the checkpoint in `directory`.
///
/// # Errors
///
/// I/O errors, or [`Error::Corruption`] if the file that lists the tables is corrupt.
pub fn checkpoint_files(fs: &dyn FileSystem, directory: &Path) -> Result<Vec<CheckpointFile>> {
    let names = fs.list(directory).map_err(|error| Error::io(Operation::List, directory, error))?;
    let uids = if names.iter().any(|name| name == lsm::CHECKPOINT) {
        lsm::checkpoint_uids(fs, directory)?
    } else {
        Vec::new()
    };
    let with_facts = |name: String| {
        let path = directory.join(&name);
        let size = fs.open(&path).and_then(|file| file.size());
        let bytes = size.map_err(|error| Error::io(Operation::Open, &path, error))?;
        let uid = uids.iter().find(|(table, _)| *table == name).map(|(_, uid)| *uid);
        Ok(CheckpointFile { name, bytes, uid })
    };
    names.into_iter().map(with_facts).collect()
}

/// Verifies the entire table at `path`, and checks that it has the given uid.
///
/// # Errors
///
/// [`Error::Corruption`] with the file and offset.
pub fn check_table(fs: &dyn FileSystem, path: &Path, uid: u64) -> Result<()> {
    lsm::check_table(fs, path, uid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::memory::MemoryEnvironment;
    use crate::engine::testing::value;
    use crate::engine::{Durability, Environment, StorageEngine, WriteBatch};
    use crate::util::fs::RealFileSystem;

    fn put(engine: &dyn StorageEngine, key: &[u8]) {
        let mut batch = WriteBatch::new();
        batch.put(&[key], &[b"1"], None);
        engine.write(&batch, Durability::None).expect("writes");
    }

    fn environments(place: &Path) -> Vec<Arc<dyn Environment>> {
        let options = lsm::LsmOptions::new(7);
        let fs = Arc::new(RealFileSystem);
        vec![
            Arc::new(MemoryEnvironment::new()),
            Arc::new(lsm::LsmEnvironment::open(fs, place.join("lsm"), options).expect("opens")),
            Arc::new(
                crate::engine::sled::SledEnvironment::open(
                    place.join("sled"),
                    crate::engine::sled::SledOptions::default(),
                )
                .expect("opens"),
            ),
        ]
    }

    #[test]
    fn checkpoint_contains_only_writes_before_it_was_taken() {
        let place = tempfile::tempdir().expect("a temporary directory");
        let fs: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        for environment in environments(place.path()) {
            let engine = environment.open("shard-0").expect("opens");
            let copy = place.path().join(format!("copy-{}", environment.kind()));
            put(&*engine, b"a");
            let mut taken = 0;
            let at = &mut || {
                taken += 1;
                put(&*engine, b"b");
            };
            engine.checkpoint_at(&copy, at).expect("is made");
            assert_eq!(taken, 1);
            assert!(value(&*engine, b"b").is_some());
            let read = Checkpoint::open(&fs, environment.kind(), &copy).expect("is intact");
            let mut keys = Vec::new();
            let note = |entry: EntryRef<'_>| {
                keys.push(entry.key.to_vec());
                Ok::<_, Error>(())
            };
            read.read(KeyRange::ALL, note).expect("reads");
            assert_eq!(keys, [b"a"], "{}", environment.kind());
            let files = checkpoint_files(&*fs, &copy).expect("lists");
            for file in &files {
                let path = copy.join(&file.name);
                assert_eq!(file.bytes, path.metadata().expect("is there").len());
                if let Some(uid) = file.uid {
                    check_table(&*fs, &path, uid).expect("is intact");
                    check_table(&*fs, &path, uid ^ 1).expect_err("wrong uid");
                }
            }
            let tables = files.iter().filter(|file| file.uid.is_some()).count();
            assert_eq!(tables, usize::from(environment.kind() == "lsm"));
        }
    }
}
