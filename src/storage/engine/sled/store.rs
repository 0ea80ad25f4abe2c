//! Wraps an environment's single `sled::Db`, and adds what sled 0.34 leaves to the application:
//! durability, failure handling and full-disk handling.
//!
//! # sled's behaviour and the workarounds for it
//!
//! All trees of a `Db` share one log, so `Db::flush` covers every tree and the log preserves the
//! order of all writes. The design follows from these properties of sled's source code:
//!
//! * A batch stays in user-space buffers until a flush, or until its buffer is full.
//!   [`Durability::Buffered`] therefore needs a flush, because there is no cheaper way to pass the
//!   batch to the operating system.
//! * A flush ends with `sync_file_range`, which syncs neither the file size nor the drive's cache.
//!   Values and pages above 128 KiB are stored in separate blob files, which sled never syncs.
//!   [`Durability::Sync`] is therefore a flush, an `fdatasync` of the log file, and a sync of each
//!   new blob file and of the blob directory.
//! * A flush takes a process-wide read lock, `apply_batch` takes the write lock, and readers queue
//!   behind a waiting writer, so a `get` could end up waiting for a flush. To prevent that, flushes
//!   and applies are serialized by a separate mutex (`turn`), and never wait inside sled's lock.
//!   The mutex is unlocked fairly, so that all waiting batches run before the next flush.
//! * sled's background thread stays enabled, because nothing else reclaims obsolete log segments.
//!   It also flushes and syncs once a second, but only logs failures. This module's next sync still
//!   sees those failures, because the kernel reports a writeback error once per open file
//!   description, and this module opens its own.
//! * Log corruption surfaces as an error or a panic. Panics are caught and reported as
//!   [`Error::Corruption`]. On open, sled silently truncates a corrupt log tail, because it cannot
//!   distinguish it from a torn write. This is a limitation of the engine.
//!
//! Lock order: an engine's `writer`, `turn`, then the leaf locks (`written`, `synced`, `failure`,
//! `blobs`).

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::{Mutex, MutexGuard};
use sled::IVec;

use super::SledOptions;
use super::group::{GroupSync, Round};
use crate::engine::dump::sync_directory;
use crate::engine::limits::reserve_for;
use crate::engine::{Durability, Error, Result, WriteBatch};
use crate::util::blocking::may_block;
use crate::util::fs::{FileLock, Operation, private};

const DATABASE_DIRECTORY: &str = "sled";
const LOCK_FILE: &str = "lock";

/// Interval at which sled's background thread flushes and reclaims space. Durability does not
/// depend on it.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// How long to wait for sled's pool threads to release the file of an environment that this process
/// has just closed.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSING_POLL: Duration = Duration::from_millis(2);

/// Assumed maximum write amplification of a batch in sled's log. Rows are occasionally rewritten
/// along with their pages.
const LOG_BYTES_PER_BYTE: u64 = 2;

/// The group commit rounds that include a write: the flush round that passes it to the operating
/// system, and the sync round that makes it durable.
#[derive(Debug, Clone, Copy)]
pub(super) struct CoveringRounds {
    written: Round,
    synced: Round,
}

impl CoveringRounds {
    /// Returns the group commit round whose sync makes the write durable.
    pub(super) const fn synced(self) -> Round {
        self.synced
    }
}

/// The database of an environment.
pub(super) struct Store {
    // Fields are dropped in declaration order, so the lock is released last.
    database: sled::Db,
    /// A separate handle to sled's log file. It is used for `fdatasync`, and to detect writeback
    /// errors that sled does not report.
    log_file: File,
    /// The blob files that have already been synced.
    blobs: Mutex<HashSet<OsString>>,
    turn: Mutex<()>,
    written: GroupSync,
    synced: GroupSync,
    failure: Mutex<Option<String>>,
    paths: Paths,
    disk_reserve_bytes: u64,
    _lock: FileLock,
}

struct Paths {
    directory: PathBuf,
    log: PathBuf,
    blobs: PathBuf,
}

impl Store {
    /// Opens the database under `directory`, or creates it. Its content is durable when this
    /// returns.
    pub(super) fn open(directory: &Path, options: &SledOptions) -> Result<Self> {
        private::create_dir_all(directory)
            .map_err(|error| Error::io(Operation::CreateDir, directory, error))?;
        let lock = lock(directory)?;

        let root = directory.join(DATABASE_DIRECTORY);
        // sled creates its files with the default mode, so only their directory protects them.
        private::create_dir_all(&root)
            .map_err(|error| Error::io(Operation::CreateDir, &root, error))?;
        let paths = Paths {
            directory: directory.to_owned(),
            log: root.join("db"),
            blobs: root.join("blobs"),
        };

        let config = sled::Config::new()
            .path(&root)
            .cache_capacity(options.cache_bytes)
            .mode(sled::Mode::HighThroughput)
            .flush_every_ms(Some(MAINTENANCE_INTERVAL_MS));
        let database = open_database(&config, &paths)?;
        let log_file = File::open(&paths.log)
            .map_err(|error| Error::io(Operation::Open, &paths.log, error))?;

        let store = Self {
            database,
            log_file,
            blobs: Mutex::default(),
            turn: Mutex::default(),
            written: GroupSync::default(),
            synced: GroupSync::default(),
            failure: Mutex::default(),
            paths,
            disk_reserve_bytes: options.disk_reserve_bytes,
            _lock: lock,
        };

        // After a process crash, some data may exist only in the page cache. Sync it, because it is
        // treated as durable from now on.
        store.sync()?;
        let conf = root.join("conf");
        File::open(&conf)
            .and_then(|file| file.sync_all())
            .map_err(|error| Error::io(Operation::Sync, &conf, error))?;
        sync_directory(&root)?;
        sync_directory(directory)?;
        directory.parent().map_or(Ok(()), sync_directory)?;
        Ok(store)
    }

    pub(super) const fn database(&self) -> &sled::Db {
        &self.database
    }

    /// Calls into sled, converting its errors and panics into this crate's errors.
    pub(super) fn call<T>(
        &self,
        operation: &'static str,
        call: impl FnOnce() -> sled::Result<T>,
    ) -> Result<T> {
        // sled may do page I/O in any call.
        may_block(|| guarded(operation, &self.paths, call))
    }

    /// Returns the next row of an iteration over a tree.
    pub(super) fn next(
        &self,
        rows: &mut impl Iterator<Item = sled::Result<(IVec, IVec)>>,
    ) -> Result<Option<(IVec, IVec)>> {
        self.call("read", || rows.next().transpose())
    }

    /// Returns a corruption error for a malformed row.
    pub(super) fn corruption(&self, detail: &str) -> Error {
        Error::corruption(&self.paths.log, 0, detail)
    }

    /// Returns [`Error::Poisoned`] after a failed write or sync.
    pub(super) fn check_writable(&self) -> Result<()> {
        match &*self.failure.lock() {
            None => Ok(()),
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
        }
    }

    /// Converts `Poisoned` to `Error::Io` for a writer whose batch has already been applied. The
    /// writer gets `Poisoned` if another thread's sync fails while it waits for durability. That
    /// error would wrongly indicate to the caller that nothing was applied.
    pub(super) fn after_apply(&self, error: Error) -> Error {
        match error {
            Error::Poisoned { cause } => {
                Error::io(Operation::Sync, &self.paths.log, io::Error::other(cause))
            }
            other => other,
        }
    }

    /// Returns [`Error::DiskFull`] if `batch` could fill the disk, which would poison the
    /// environment.
    pub(super) fn check_space(&self, batch: &WriteBatch) -> Result<()> {
        self.check_free_space(
            batch.size_bytes() as u64,
            reserve_for(batch, self.disk_reserve_bytes),
        )
    }

    /// Like [`Self::check_space`], but takes a size in bytes instead of a batch.
    pub(super) fn check_space_for_bytes(&self, bytes: u64) -> Result<()> {
        self.check_free_space(bytes, self.disk_reserve_bytes)
    }

    fn check_free_space(&self, bytes: u64, reserve: u64) -> Result<()> {
        let directory = &self.paths.directory;
        let disk = rustix::fs::statvfs(directory)
            .map_err(|error| Error::io(Operation::Space, directory, error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = bytes.saturating_mul(LOG_BYTES_PER_BYTE).saturating_add(reserve);
        if free >= needed {
            return Ok(());
        }
        Err(Error::DiskFull { path: directory.clone() })
    }

    /// Applies a batch to a tree atomically. A failure may leave it partially applied, and poisons
    /// the environment.
    pub(super) fn apply(&self, tree: &sled::Tree, batch: sled::Batch) -> Result<CoveringRounds> {
        self.change("apply", || tree.apply_batch(batch))?;
        Ok(self.cover())
    }

    /// Runs a mutating sled call. A failure poisons the environment.
    pub(super) fn change<T>(
        &self,
        operation: &'static str,
        change: impl FnOnce() -> sled::Result<T>,
    ) -> Result<T> {
        let turn = self.turn.lock();
        let result = self
            .check_writable()
            .and_then(|()| self.call(operation, change).map_err(|error| self.poison(error)));
        MutexGuard::unlock_fair(turn);
        result
    }

    /// Returns the group commit rounds that will flush and sync everything written so far.
    pub(super) fn cover(&self) -> CoveringRounds {
        CoveringRounds { written: self.written.next_round(), synced: self.synced.next_round() }
    }

    /// Waits until the writes in the given group commit rounds have reached `durability`.
    pub(super) fn wait_durable(&self, cover: CoveringRounds, durability: Durability) -> Result<()> {
        match durability {
            Durability::None => Ok(()),
            Durability::Buffered => self.written.wait(cover.written, || self.flush()),
            Durability::Sync => self.synced.wait(cover.synced, || self.sync()),
        }
    }

    /// Returns the latest group commit round whose sync succeeded.
    pub(super) fn synced(&self) -> Round {
        self.synced.ended()
    }

    /// Returns the total size of the database's files, in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.call("size", || self.database.size_on_disk()).unwrap_or(0)
    }

    /// Writes all buffered data to the operating system.
    fn flush(&self) -> Result<()> {
        self.change("flush", || self.database.flush().map(|_| ()))
    }

    /// Makes everything durable.
    fn sync(&self) -> Result<()> {
        self.flush()?;
        self.log_file
            .sync_data()
            .map_err(|error| Error::io(Operation::Sync, &self.paths.log, error))
            .and_then(|()| self.sync_blobs())
            .map_err(|error| self.poison(error))
    }

    /// Syncs new blob files. Blobs are immutable, so each needs only one sync.
    fn sync_blobs(&self) -> Result<()> {
        let failed = |error| Error::io(Operation::Sync, &self.paths.blobs, error);
        let mut durable = self.blobs.lock();
        let mut present = HashSet::new();
        for entry in fs::read_dir(&self.paths.blobs).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            if !durable.contains(&name) {
                match File::open(self.paths.blobs.join(&name)) {
                    Ok(file) => file.sync_all().map_err(failed)?,
                    // sled's cleaner has already deleted the file as obsolete.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(failed(error)),
                }
            }
            present.insert(name);
        }
        if present.difference(&durable).next().is_some() {
            sync_directory(&self.paths.blobs)?;
        }
        *durable = present;
        Ok(())
    }

    fn poison(&self, error: Error) -> Error {
        self.failure.lock().get_or_insert_with(|| error.to_string());
        error
    }
}

fn lock(directory: &Path) -> Result<FileLock> {
    let path = directory.join(LOCK_FILE);
    let file = private::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|error| Error::io(Operation::Open, &path, error))?;
    match file.try_lock() {
        Ok(()) => Ok(FileLock(file)),
        Err(fs::TryLockError::WouldBlock) => Err(Error::Locked { path: directory.to_owned() }),
        Err(fs::TryLockError::Error(error)) => Err(Error::io(Operation::Lock, &path, error)),
    }
}

/// Opens sled's database, retrying while its file is locked. Because the caller holds the directory
/// lock, the only other possible holder is a sled pool thread that is finishing its last write
/// after the database was dropped.
fn open_database(config: &sled::Config, paths: &Paths) -> Result<sled::Db> {
    let begun = Instant::now();
    loop {
        let result = guarded("open", paths, || match config.open() {
            Err(sled::Error::Io(error)) if error.to_string().contains("acquire lock") => Ok(None),
            result => result.map(Some),
        })?;
        match result {
            Some(database) => return Ok(database),
            None if begun.elapsed() < CLOSING_TIMEOUT => thread::sleep(CLOSING_POLL),
            None => return Err(Error::Locked { path: paths.directory.clone() }),
        }
    }
}

fn guarded<T>(
    operation: &'static str,
    paths: &Paths,
    call: impl FnOnce() -> sled::Result<T>,
) -> Result<T> {
    // Unwind safety: a panic in a write poisons the environment, and reads do not modify any of
    // this crate's state.
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| convert_error(operation, paths, error)),
        Err(panic) => {
            let message = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no message");
            let detail = format!("sled panicked in {operation}: {message}");
            Err(Error::corruption(&paths.log, 0, detail))
        }
    }
}

fn convert_error(operation: &'static str, paths: &Paths, error: sled::Error) -> Error {
    match error {
        sled::Error::Io(error) => Error::io(operation, &paths.log, error),
        sled::Error::Unsupported(message) => Error::Invalid(message),
        sled::Error::Corruption { at, .. } => {
            let offset = at.map_or(0, |at| at.lid());
            Error::corruption(
                &paths.log,
                offset,
                format!("sled detected corruption during {operation}"),
            )
        }
        sled::Error::CollectionNotFound(name) => {
            let name = String::from_utf8_lossy(&name);
            Error::corruption(&paths.log, 0, format!("tree {name} is missing"))
        }
        sled::Error::ReportableBug(message) => Error::corruption(&paths.log, 0, message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A child process has a copy of every descriptor between its `fork` and its `exec`.
    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = lock(directory.path()).expect("locks");
        let _inherited = first.0.try_clone().expect("duplicates");
        assert!(matches!(lock(directory.path()), Err(Error::Locked { .. })));

        drop(first);
        assert!(lock(directory.path()).is_ok());
    }
}
