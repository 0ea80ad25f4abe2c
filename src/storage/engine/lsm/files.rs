//! Naming, opening and deletion of one engine's table files.
//!
//! A [`TableFile`] is a table as recorded in the manifest: a file number and metadata. The table is
//! opened lazily by its first read, so that opening an engine does not open all its tables. Its
//! file handle may be closed and reopened at any time ([`OpenFiles`]), so readers must keep the
//! [`TableFile`] alive.
//!
//! A file is kept as long as any [`Version`](super::version::Version) references it. When the last
//! reference to an obsolete table is dropped, its file becomes **garbage**. A background thread
//! deletes garbage later ([`TableDirectory::remove_garbage`]), because the last reference may
//! belong to a reader, which should not block on the deletion.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cache::BlockCache;
use super::catalogue::EngineId;
use super::open_files::OpenFiles;
use super::shared::classify_resource_error;
use super::table::{Properties, Table, TableMetadata, TableUid};
use crate::engine::{Error, Result};
use crate::util::fs::{FileSystem, Operation};

/// Identifies a file of an engine. Numbers are not reused while the engine is open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileNumber(pub(crate) u64);

impl FileNumber {
    /// Name of the table with this number.
    pub(crate) fn table_name(self) -> String {
        format!("{:06}.sst", self.0)
    }

    /// Name of the manifest with this number.
    pub(crate) fn manifest_name(self) -> String {
        format!("{:06}.manifest", self.0)
    }

    /// Parses the number from a file name ending in `.extension`. Only accepts the exact format
    /// that [`Self`] generates.
    pub(crate) fn parse(name: &str, extension: &str) -> Option<Self> {
        let digits = name.strip_suffix(extension)?.strip_suffix('.')?;
        let number = digits.parse().ok()?;
        (format!("{number:06}") == digits).then_some(Self(number))
    }
}

/// The directory of one engine.
#[derive(Debug)]
pub(crate) struct TableDirectory {
    // Immutable.
    files: Arc<OpenFiles>,
    path: PathBuf,
    cache: Arc<BlockCache>,
    uid_seed: u64,
    // Internally synchronised.
    next: AtomicU64,
    garbage: Mutex<Vec<FileNumber>>,
    /// Held while obsolete files are deleted. Acquire this lock before the `garbage` lock, which
    /// readers take too.
    removing: Mutex<()>,
    /// Files that the manifest did not reference when it was opened.
    orphans: Mutex<Vec<String>>,
}

impl TableDirectory {
    /// Wraps the existing directory at `path`. `uid_seed` must be random, because the uids of new
    /// tables are derived from it.
    pub(crate) fn new(
        files: Arc<OpenFiles>,
        path: PathBuf,
        cache: Arc<BlockCache>,
        uid_seed: u64,
    ) -> Arc<Self> {
        let next = AtomicU64::new(1);
        let (garbage, removing, orphans) = Default::default();
        Arc::new(Self { files, path, cache, uid_seed, next, garbage, removing, orphans })
    }

    /// Returns the low 16 bits of the engine id, parsed from the directory's name. Returns 0 if the
    /// name contains no id.
    pub(super) fn engine(&self) -> u16 {
        let name = self.path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(EngineId::parse).map_or(0, |id| id.0 & u64::from(u16::MAX));
        u16::try_from(number).expect("masked to 16 bits")
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file system of the directory.
    pub(crate) fn fs(&self) -> &dyn FileSystem {
        &**self.files.fs()
    }

    /// The path of a table.
    pub(crate) fn table_path(&self, number: FileNumber) -> PathBuf {
        self.path.join(number.table_name())
    }

    /// Allocates a file number and a unique table id. The id is only needed if the file is a table.
    pub(crate) fn allocate(&self) -> (FileNumber, TableUid) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let uid = xxh3_64_with_seed(&number.to_le_bytes(), self.uid_seed);
        (FileNumber(number), TableUid(uid))
    }

    /// Ensures that all numbers allocated from now on are larger than `number`.
    pub(super) fn skip(&self, number: FileNumber) {
        self.next.fetch_max(number.0 + 1, Ordering::Relaxed);
    }

    /// Syncs the directory, which makes the entries of new files durable.
    pub(super) fn sync(&self) -> Result<()> {
        let synced = self.fs().sync_dir(&self.path);
        synced
            .map_err(|error| classify_resource_error(Error::io(Operation::Sync, &self.path, error)))
    }

    /// Deletes the files of obsolete tables and returns how many were deleted. Waits for any
    /// concurrent call first. If a deletion fails, the next call retries it, or the file is removed
    /// when the engine is reopened.
    pub(crate) fn remove_garbage(&self) -> Result<usize> {
        let _removing = self.removing.lock();
        let garbage = std::mem::take(&mut *self.garbage.lock());
        for (done, &number) in garbage.iter().enumerate() {
            if let Err(error) = self.remove(&number.table_name()) {
                self.garbage.lock().extend_from_slice(&garbage[done..]);
                return Err(error);
            }
        }
        Ok(garbage.len())
    }

    /// Records the files that the manifest does not reference.
    pub(super) fn set_orphans(&self, names: Vec<String>) {
        *self.orphans.lock() = names;
    }

    /// Deletes the orphans, which are the files that the manifest does not reference. The caller
    /// must have checked that the manifest is not an outdated copy, because the orphans could then
    /// be live tables that a repair needs.
    pub(super) fn remove_orphans(&self) -> Result<()> {
        let orphans = std::mem::take(&mut *self.orphans.lock());
        orphans.iter().try_for_each(|name| self.remove(name))
    }

    /// Deletes a file, if it exists.
    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let path = self.path.join(name);
        match self.fs().remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::io(Operation::Remove, &path, error))
            }
            _ => Ok(()),
        }
    }
}

/// A table's file number and metadata. The file is opened lazily. If the table has been removed
/// from the manifest, dropping this value queues the file for deletion.
#[derive(Debug)]
pub(crate) struct TableFile {
    // Immutable.
    directory: Arc<TableDirectory>,
    number: FileNumber,
    metadata: TableMetadata,
    // Internally synchronised.
    table: OnceLock<Arc<Table>>,
    obsolete: AtomicBool,
}

impl TableFile {
    /// Creates a reference to table `number`, given the metadata recorded when it was written.
    pub(crate) fn new(
        directory: Arc<TableDirectory>,
        number: FileNumber,
        metadata: TableMetadata,
    ) -> Arc<Self> {
        let (table, obsolete) = (OnceLock::new(), AtomicBool::new(false));
        Arc::new(Self { directory, number, metadata, table, obsolete })
    }

    pub(crate) const fn number(&self) -> FileNumber {
        self.number
    }

    pub(crate) const fn metadata(&self) -> &TableMetadata {
        &self.metadata
    }

    /// Returns the table's properties, which are known without opening it.
    pub(crate) const fn properties(&self) -> &Properties {
        &self.metadata.properties
    }

    /// Returns the file size.
    pub(crate) const fn size_bytes(&self) -> u64 {
        self.metadata.size_bytes
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.table_path(self.number)
    }

    pub(crate) fn fs(&self) -> &dyn FileSystem {
        self.directory.fs()
    }

    /// Returns the table; the first call opens it.
    #[inline]
    pub(crate) fn table(&self) -> Result<&Arc<Table>> {
        match self.table.get() {
            Some(table) => Ok(table),
            None => self.open(),
        }
    }

    #[cold]
    fn open(&self) -> Result<&Arc<Table>> {
        let directory = &self.directory;
        let (path, uid) = (self.path(), Some(self.metadata.uid));
        let file = directory
            .files
            .open(&path)
            .map_err(|error| Error::io(Operation::Open, &path, error))?;
        let table = Table::open_file(file, &path, &directory.cache, uid)?;
        // If two threads open the table concurrently, both read the file, but only one result is
        // kept.
        Ok(self.table.get_or_init(|| Arc::new(table)))
    }

    /// Checks that a new handle can still read an encrypted table. An open handle has cached the
    /// file's key, and therefore does not notice a corrupt encryption header.
    pub(super) fn verify_reopening(&self) -> Result<()> {
        let fs = self.directory.fs();
        if fs.is_write_once() {
            Table::open(fs, &self.path(), &BlockCache::new(0), Some(self.metadata.uid))?;
        }
        Ok(())
    }

    /// Marks the table as removed from the manifest. Its file becomes garbage when the last
    /// reference is dropped.
    pub(super) fn set_obsolete(&self) {
        self.obsolete.store(true, Ordering::Release);
    }

    /// True if the table was removed from the manifest.
    pub(crate) fn is_obsolete(&self) -> bool {
        self.obsolete.load(Ordering::Acquire)
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        if *self.obsolete.get_mut() {
            self.directory.garbage.lock().push(self.number);
        }
    }
}
