//! The state that all engines of an environment share: file system, settings, block cache, log,
//! memory budget, threads.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cache::BlockCache;
use super::disk_space::DiskSpaceGuard;
use super::open_files::OpenFiles;
use super::settings::LsmOptions;
use super::worker::Queue;
use crate::engine::{Error, Result};
use crate::util::fs::{FileSystem, Operation, is_disk_full, is_out_of_handles};
use crate::wal::{self, Wal};

/// The log record kind for write batches. The body is the first seqno (8 bytes, little-endian),
/// followed by the encoded batch.
pub(super) const KIND_BATCH: wal::Kind = wal::Kind(16);

/// Maximum memtable size. Even with the batch that overflows it, a memtable fits within a table's 3
/// GiB data limit.
const MEMTABLE_BYTES_MAX: usize = 1 << 30;

/// The resources shared by all engines of an environment.
#[derive(Debug)]
pub(super) struct Shared {
    // Immutable.
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) directory: PathBuf,
    pub(super) options: LsmOptions,
    pub(super) cache: Arc<BlockCache>,
    pub(super) files: Arc<OpenFiles>,
    /// The write-ahead log. Set once, after replay, and only if `options.log` is enabled.
    pub(super) log: OnceLock<Wal>,
    // Internally synchronised.
    pub(super) disk_space: DiskSpaceGuard,
    /// Held while a compaction is picked, so that two engines do not plan with the same free space.
    pub(super) picking: Mutex<()>,
    pub(super) queue: Queue,
    /// Set after a log or catalogue failure, which makes all engines reject writes.
    pub(super) failure: Failure,
    seeds: AtomicU64,
    /// The instant from which the engines' write rate limiters measure time.
    pub(super) started: Instant,
}

impl Shared {
    pub(super) fn new(fs: Arc<dyn FileSystem>, directory: PathBuf, options: LsmOptions) -> Self {
        let memtable_bytes = options.memtable_bytes.min(MEMTABLE_BYTES_MAX);
        let options = LsmOptions { memtable_bytes, ..options };
        Self {
            files: OpenFiles::new(Arc::clone(&fs), options.open_files_max),
            fs,
            directory,
            cache: BlockCache::new(options.cache_bytes),
            log: OnceLock::new(),
            disk_space: DiskSpaceGuard::new(options.disk_reserve_bytes),
            picking: Mutex::new(()),
            queue: Queue::default(),
            failure: Failure::default(),
            seeds: AtomicU64::new(0),
            started: Instant::now(),
            options,
        }
    }

    /// Returns a pseudo-random seed that differs for each call, and across restarts.
    pub(super) fn seed(&self) -> u64 {
        let number = self.seeds.fetch_add(1, Ordering::Relaxed);
        xxh3_64_with_seed(&number.to_le_bytes(), self.options.seed)
    }

    /// Returns the memory that the memtables of all engines use.
    pub(super) fn memtable_bytes(&self) -> usize {
        self.queue.engines().iter().map(|engine| engine.tree().memtable_bytes()).sum()
    }

    /// Returns [`Error::DiskFull`] if free disk space is below the reserve.
    pub(super) fn check_disk_space(&self) -> Result<()> {
        self.disk_space.check_any(&*self.fs, &self.directory)
    }

    /// Returns the log, if it is enabled and has been opened.
    pub(super) fn log(&self) -> Option<&Wal> {
        self.log.get()
    }

    /// Converts a WAL error into an engine error, for a batch that was not applied yet. Such a
    /// write had no effect.
    pub(super) fn refused(&self, error: wal::Error) -> Error {
        if let wal::Error::Poisoned { .. } = &error {
            let cause = error.to_string();
            self.failure.set(&cause);
            return Error::Poisoned { cause };
        }
        from_log(error)
    }

    /// Converts a WAL error into an engine error, for a batch that was already applied to the
    /// memtable. Such a write may or may not survive a crash.
    pub(super) fn in_doubt(&self, error: wal::Error) -> Error {
        if let wal::Error::Poisoned { operation, path, source } = error {
            let cause = Error::Io { operation, path, source };
            self.failure.set(&cause.to_string());
            return cause;
        }
        from_log(error)
    }
}

/// Converts an error of the log into an error of the engine.
pub(super) fn from_log(error: wal::Error) -> Error {
    match error {
        wal::Error::Corruption { file, offset, detail } => {
            Error::Corruption { file, offset, detail }
        }
        wal::Error::Io { operation, path, source } => {
            classify_resource_error(Error::Io { operation, path, source })
        }
        wal::Error::Poisoned { .. } => Error::Poisoned { cause: error.to_string() },
        wal::Error::DiskFull { path } => Error::DiskFull { path },
        wal::Error::Invalid(text) => Error::Invalid(text),
        wal::Error::Locked { path } => Error::Locked { path },
    }
}

/// Durably creates a directory and any missing parents.
pub(super) fn create_directory(fs: &dyn FileSystem, directory: &Path) -> Result<()> {
    let failed =
        |operation, path: &Path, error| classify_resource_error(Error::io(operation, path, error));
    let mut missing = vec![directory];
    while let Some(parent) = missing.last().and_then(|path| path.parent())
        && !parent.as_os_str().is_empty()
        && !fs.exists(parent).map_err(|error| failed(Operation::Exists, parent, error))?
    {
        missing.push(parent);
    }
    fs.create_dir_all(directory).map_err(|error| failed(Operation::CreateDir, directory, error))?;
    // Sync the entry of an existing directory too, because its creator may have been killed before
    // syncing.
    for path in missing.into_iter().rev() {
        path.parent().map_or(Ok(()), |parent| sync_directory(fs, parent))?;
    }
    Ok(())
}

/// Syncs a directory. An empty path, the parent of a single-component relative path, means the
/// current directory.
pub(super) fn sync_directory(fs: &dyn FileSystem, directory: &Path) -> Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    fs.sync_dir(directory).map_err(|error| Error::io(Operation::SyncDir, directory, error))
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Self {
        from_log(error)
    }
}

/// Converts an I/O error caused by resource exhaustion into [`Error::NoHandles`] or
/// [`Error::DiskFull`].
///
/// A sync that fails on a full disk remains [`Error::Io`], because the resulting state is unknown.
pub(super) fn classify_resource_error(error: Error) -> Error {
    use Operation::{Other, Sync, SyncDir};
    match error {
        Error::Io { path, source, .. } if is_out_of_handles(&source) => {
            Error::NoHandles { path, source }
        }
        Error::Io { operation: Sync | SyncDir | Other(_), .. } => error,
        Error::Io { path, source, .. } if is_disk_full(&source) => Error::DiskFull { path },
        other => other,
    }
}

/// True if the failed operation changed nothing that callers rely on, so that it can be retried.
/// After any other failure, especially of a write or sync, the caller must stop accepting writes.
pub(super) fn is_safe_to_retry(error: &Error) -> bool {
    use Operation::{Create, CreateDir, Open, Read, Size};
    match error {
        Error::Io { operation, .. } => {
            matches!(operation, Create | CreateDir | Open | Read | Size)
        }
        Error::Poisoned { .. } => false,
        _ => true,
    }
}

/// The reason why writes are rejected. Set at most once.
#[derive(Debug, Default)]
pub(super) struct Failure {
    is_set: AtomicBool,
    cause: Mutex<String>,
}

impl Failure {
    /// Records the cause, unless one is recorded already.
    pub(super) fn set(&self, cause: &str) {
        let mut first = self.cause.lock();
        if first.is_empty() {
            cause.clone_into(&mut first);
            self.is_set.store(true, Ordering::Release);
        }
    }

    pub(super) fn cause(&self) -> Option<String> {
        self.is_set().then(|| self.cause.lock().clone())
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Returns [`Error::Poisoned`] once a cause is recorded.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        if !self.is_set() {
            return Ok(());
        }
        Err(Error::Poisoned { cause: self.cause.lock().clone() })
    }
}
