//! Offline inspection for operators: verifies and reads an environment that no process has open.
//!
//! No file is created, truncated or deleted. Records that exist only in the log are replayed into
//! memory. A lock, which leaves nothing on disk, keeps other processes from opening the directory
//! in the meantime.
//!
//! If the environment's log is disabled, the caller has its own log, and applies the unflushed
//! records to [`Inspection::engines`] in memory.

mod engine;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use self::engine::{ClosedEngine, EngineStats, LevelStats, RawEntry};
pub use self::salvage::{LostRange, Salvage, SalvageReport};
use super::cache::BlockCache;
use super::catalogue::{Catalogue, EngineId};
use super::files::{FileNumber, TableDirectory, TableFile};
use super::open_files::OpenFiles;
use super::recovery::{LOG_DIRECTORY, LoggedBatch};
use super::settings::OPEN_FILES_MAX;
use super::table::{Table, TableMetadata};
use super::version::Version;
use super::{checkpoint, manifest};
use crate::engine::{EntryRef, Error, Reader as _, Result, Seqno};
use crate::util::fs::{DirLock, FileSystem, Operation};
use crate::util::time::Timestamp;
use crate::wal::{RecordRef, Recovery, TornTail, Wal};

/// Capacity of the block cache.
const CACHE_BYTES: usize = 8 << 20;

/// Suffix of the temporary files used for atomic replacement.
const TEMPORARY_SUFFIX: &str = ".tmp";

/// Suffix of log segment files.
const LOG_SUFFIX: &str = ".wal";

/// Read-only access to the directory of a closed environment.
#[derive(Debug)]
pub struct Inspection {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    cache: Arc<BlockCache>,
    files: Arc<OpenFiles>,
    _lock: Option<DirLock>,
}

/// The result of [`Inspection::verify`].
#[derive(Debug, Default)]
pub struct Verification {
    /// Number of files that were read completely.
    pub files: u64,
    /// Total size of those files.
    pub bytes: u64,
    /// Corruption errors, each with its file and offset.
    pub damage: Vec<Error>,
    /// Harmless findings, such as a torn tail after a crash or files that the next open deletes.
    pub remarks: Vec<String>,
}

impl Inspection {
    /// Opens and locks the environment in `directory`.
    ///
    /// # Errors
    ///
    /// [`Error::Locked`] if a process has the environment open, [`Error::Invalid`] if it does not
    /// exist.
    pub fn open(fs: Arc<dyn FileSystem>, directory: impl Into<PathBuf>) -> Result<Self> {
        let directory = directory.into();
        let exists = fs.exists(&directory.join(super::catalogue::FILE_NAME));
        if !exists.map_err(|error| Error::io(Operation::Exists, &directory, error))? {
            let directory = directory.display();
            return Err(Error::Invalid(format!("{directory} holds no lsm environment")));
        }
        let lock = fs.lock_to_read(&directory).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => Error::Locked { path: directory.clone() },
            _ => Error::io(Operation::Lock, &directory, error),
        })?;
        let files = OpenFiles::new(Arc::clone(&fs), OPEN_FILES_MAX);
        Ok(Self { fs, directory, cache: BlockCache::new(CACHE_BYTES), files, _lock: lock })
    }

    /// Reads every byte of every file and checks it.
    pub fn verify(&self) -> Verification {
        let mut found = Verification::default();
        let catalogue = found.note(self.catalogue());
        found.count(&*self.fs, &self.directory.join(super::catalogue::FILE_NAME));

        let named: BTreeSet<EngineId> =
            catalogue.iter().flat_map(|catalogue| catalogue.engines().values().copied()).collect();
        let mut ids = named.clone();
        let names = self.fs.list(&self.directory);
        let names = names.map_err(|error| Error::io(Operation::List, &self.directory, error));
        for id in found.note(names).unwrap_or_default().iter().filter_map(|n| EngineId::parse(n)) {
            if catalogue.is_none() {
                ids.insert(id);
            } else if !named.contains(&id) {
                let path = self.directory.join(id.directory_name());
                found.remark(&path, "engine directory is not in the catalogue and will be removed at the next startup");
            }
        }

        let mut flushed = BTreeMap::new();
        for id in ids {
            let of_engine = self.verify_engine(id, &mut found);
            flushed.insert(id, of_engine);
        }

        self.verify_log(flushed, &mut found);
        found
    }

    /// Returns statistics for each engine.
    ///
    /// # Errors
    ///
    /// If a manifest or the log is corrupt; [`Self::verify`] gives details.
    pub fn stats(&self) -> Result<Vec<EngineStats>> {
        Ok(self.engines()?.iter().map(ClosedEngine::figures).collect())
    }

    /// Calls `visit` for each live entry, engine by engine and in key order. Also passes the
    /// engine's name and the time it uses for TTL checks. Stops at the first error from `visit`.
    pub fn dump<E: From<Error>>(
        &self,
        mut visit: impl FnMut(&str, Timestamp, EntryRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for engine in self.engines()? {
            let clock = engine.clock();
            engine.dump(|entry| visit(engine.name(), clock, entry))?;
        }
        Ok(())
    }

    /// Like [`Self::dump`], but visits every version, tombstone and range deletion. The versions of
    /// a key are visited newest first, and range deletions come last.
    pub fn dump_raw<E: From<Error>>(
        &self,
        mut visit: impl FnMut(&str, RawEntry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for engine in self.engines()? {
            engine.dump_raw(|entry| visit(engine.name(), entry))?;
        }
        Ok(())
    }

    fn catalogue(&self) -> Result<Catalogue> {
        let missing = || Catalogue::corruption_error(&self.directory, "the catalogue is missing");
        Catalogue::inspect(&*self.fs, &self.directory)?.ok_or_else(missing)
    }

    fn files_of(&self, id: EngineId) -> Arc<TableDirectory> {
        let path = self.directory.join(id.directory_name());
        TableDirectory::new(Arc::clone(&self.files), path, Arc::clone(&self.cache), 0)
    }

    /// Rebuilds every engine from its tables and the environment's log, and returns them sorted by
    /// name.
    ///
    /// # Errors
    ///
    /// If a manifest or the log is corrupt; [`Self::verify`] gives details.
    pub fn engines(&self) -> Result<Vec<ClosedEngine>> {
        let (engines, damaged) = self.engines_left()?;
        damaged.into_values().next().map_or(Ok(engines), Err)
    }

    /// Like [`Self::engines`], but skips engines with a corrupt manifest, and returns their errors
    /// by engine name.
    ///
    /// # Errors
    ///
    /// If the catalogue or the log is corrupt.
    pub fn engines_left(&self) -> Result<(Vec<ClosedEngine>, BTreeMap<String, Error>)> {
        let catalogue = self.catalogue()?;
        let (mut engines, mut damaged) = (BTreeMap::new(), BTreeMap::new());
        for (name, &id) in catalogue.engines() {
            match manifest::find(&self.files_of(id)) {
                Ok(found) => {
                    engines.insert(id, ClosedEngine::new(name.clone(), found.version));
                }
                Err(damage @ Error::Corruption { .. }) => {
                    damaged.insert(name.clone(), damage);
                }
                Err(error) => return Err(error),
            }
        }

        self.read_log(|path, record| {
            let Some(engine) = engines.get_mut(&EngineId(record.owner.0)) else { return Ok(()) };
            if let Some(logged) = LoggedBatch::after(engine.newest(), path, &record)? {
                engine.write(&logged.batch);
            }
            Ok(())
        })?;

        let mut engines: Vec<_> = engines.into_values().collect();
        engines.sort_by(|a, b| a.name().cmp(b.name()));
        Ok((engines, damaged))
    }

    /// Writes a checkpoint of the engine `name` to `directory`, in the same format as for a running
    /// engine. Unflushed writes are not included.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the engine does not exist, or `directory` is not empty.
    pub fn checkpoint(&self, name: &str, directory: &Path) -> Result<()> {
        let files = self.files_named(name)?;
        let version = manifest::find(&files)?.version;
        checkpoint::write(&*self.fs, directory, &files, &version, &|_| true)
    }

    /// Starts a pass over all table files of the engine `name`, whose manifest is corrupt. Obsolete
    /// tables may bring back deleted keys. Entries that have expired at `clock` are hidden. Also
    /// returns the errors of the tables that cannot be opened.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the engine does not exist, and I/O errors.
    pub fn salvage_tables(&self, name: &str, clock: Timestamp) -> Result<(Salvage, Vec<Error>)> {
        let files = self.files_named(name)?;
        let names = self.fs.list(files.path());
        let names = names.map_err(|error| Error::io(Operation::List, files.path(), error))?;
        let numbers: BTreeSet<_> =
            names.iter().filter_map(|name| FileNumber::parse(name, "sst")).collect();

        let mut tables = Vec::new();
        let mut errors = Vec::new();
        for number in numbers.into_iter().rev() {
            match Table::open(&*self.fs, &files.table_path(number), &self.cache, None) {
                Ok(table) => {
                    let metadata = TableMetadata::of(&table);
                    tables.push(TableFile::new(Arc::clone(&files), number, metadata));
                }
                Err(error) => errors.push(error),
            }
        }
        Ok((Salvage::of_tables(tables, clock), errors))
    }

    fn files_named(&self, name: &str) -> Result<Arc<TableDirectory>> {
        let id = self.catalogue()?.engines().get(name).copied().ok_or_else(|| {
            Error::Invalid(format!("{} has no engine {name}", self.directory.display()))
        })?;
        Ok(self.files_of(id))
    }

    /// Calls `visit` for each record of the write-ahead log. Returns `None` if there is no log.
    fn read_log(
        &self,
        mut visit: impl FnMut(&Path, RecordRef<'_>) -> Result<()>,
    ) -> Result<Option<Recovery>> {
        let path = self.directory.join(LOG_DIRECTORY);
        let exists =
            self.fs.exists(&path).map_err(|error| Error::io(Operation::Exists, &path, error))?;
        let read = || Wal::inspect::<Error>(&*self.fs, &path, |record| visit(&path, record));
        exists.then(read).transpose()
    }

    /// Verifies an engine's files. Returns its last flushed seqno, or `None` if that is unknown.
    fn verify_engine(&self, id: EngineId, found: &mut Verification) -> Option<Seqno> {
        let files = self.files_of(id);
        let path = files.path();
        let manifest = found.note(manifest::find(&files));
        if let Some(manifest) = &manifest {
            let file = path.join(manifest.number.manifest_name());
            found.count(&*self.fs, &path.join(manifest::CURRENT));
            found.count(&*self.fs, &file);
            if manifest.torn > 0 {
                let remark = format!(
                    "torn write at offset {}; the torn data will be cleared at the next startup",
                    manifest.end
                );
                found.remark(&file, &remark);
            }
        }

        let version = manifest.as_ref().map(|manifest| &manifest.version);
        let listed = self.fs.list(path).map_err(|error| Error::io(Operation::List, path, error));
        let names = found.note(listed).unwrap_or_default();
        let tables = version.into_iter().flat_map(Version::tables).map(|(_, table)| table);
        let tables: BTreeMap<_, _> = tables.map(|table| (table.number(), table)).collect();
        for (number, table) in &tables {
            if names.contains(&number.table_name()) {
                self.verify_table(&table.path(), Some(table), found);
            } else {
                let missing = Error::corruption(table.path(), 0, "the table is missing");
                found.damage.push(missing);
            }
        }

        for name in &names {
            let file = path.join(name);
            let number = FileNumber::parse(name, "sst");
            let current = manifest.as_ref().map(|manifest| manifest.number.manifest_name());
            if number.is_some_and(|number| !tables.contains_key(&number)) && version.is_none() {
                // Without a readable manifest, any table may be live, so verify them all.
                self.verify_table(&file, None, found);
            } else if number.is_some_and(|number| !tables.contains_key(&number))
                || FileNumber::parse(name, "manifest").is_some() && current.as_ref() != Some(name)
                || name.ends_with(TEMPORARY_SUFFIX)
            {
                found.remark(
                    &file,
                    "the file is not in use and will be removed at the next startup",
                );
            }
        }

        version.map(|version| version.flushed().seqno)
    }

    fn verify_table(&self, path: &Path, known: Option<&TableFile>, found: &mut Verification) {
        let uid = known.map(|table| table.metadata().uid);
        let Some(table) = found.note(Table::open(&*self.fs, path, &self.cache, uid)) else {
            return;
        };
        if known.is_some_and(|known| known.properties() != table.properties()) {
            let what = "the table's properties do not match the manifest";
            found.damage.push(Error::corruption(path, 0, what));
        } else if found.note(table.verify()).is_some() {
            found.count(&*self.fs, path);
        }
    }

    fn verify_log(&self, mut newest: BTreeMap<EngineId, Option<Seqno>>, found: &mut Verification) {
        let read = self.read_log(|path, record| {
            match newest.get_mut(&EngineId(record.owner.0)) {
                Some(Some(seqno)) => {
                    if let Some(logged) = LoggedBatch::after(*seqno, path, &record)? {
                        *seqno = logged.last;
                    }
                }
                // The engine's last seqno is unknown, so only check that the record decodes, and
                // not that its seqno follows without a gap.
                Some(None) => drop(LoggedBatch::read(path, &record)?),
                None => {}
            }
            Ok(())
        });
        if let Some(Some(recovery)) = found.note(read) {
            let log = self.directory.join(LOG_DIRECTORY);
            found.count_log(&*self.fs, &log, recovery.torn.as_ref());
        }
    }
}

impl Verification {
    /// True if no corruption was found.
    pub fn is_sound(&self) -> bool {
        self.damage.is_empty()
    }

    /// Records the error of `result`, if any, as corruption.
    pub fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.damage.push(error)).ok()
    }

    /// Adds the log files in `directory` to the file and byte totals. Call this after reading the
    /// entire log.
    pub fn count_log(&mut self, fs: &dyn FileSystem, directory: &Path, torn: Option<&TornTail>) {
        if let Some(TornTail { file, offset, reason }) = torn {
            let remark = format!(
                "torn write at offset {offset}, normal after a crash: {reason}; the log will be truncated there at the next startup"
            );
            self.remark(file, &remark);
        }
        let names = fs.list(directory).unwrap_or_default();
        for name in names.iter().filter(|name| name.ends_with(LOG_SUFFIX)) {
            self.count(fs, &directory.join(name));
        }
    }

    fn remark(&mut self, path: &Path, what: &str) {
        self.remarks.push(format!("{}: {what}", path.display()));
    }

    fn count(&mut self, fs: &dyn FileSystem, path: &Path) {
        if let Ok(size) = fs.open(path).and_then(|file| file.size()) {
            self.files += 1;
            self.bytes += size;
        }
    }
}
