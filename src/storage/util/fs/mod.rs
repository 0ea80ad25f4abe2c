//! The file system abstraction. All disk I/O goes through [`FileSystem`], so that tests can
//! simulate a power loss at any step, a full disk or a failed write.
//!
//! There are three implementations: [`RealFileSystem`] (the operating system's),
//! [`MemoryFileSystem`] (for diskless nodes) and `sim::SimFileSystem` (a deterministic in-memory
//! simulator with crashes and fault injection). They are used by `wal`, `storage` and the other
//! modules that keep files in the data directory.
//!
//! # Durability
//!
//! The contract only assumes what POSIX and weaker file systems guarantee, not what ext4 happens to
//! do:
//!
//! * **Content.** Written bytes are only guaranteed to survive a power loss once a later
//!   [`File::sync_data`] on the file has returned `Ok`. Until then, each written sector may
//!   independently be kept, lost or torn, in any order. A synced sector that was later overwritten
//!   may come back old, new or torn.
//! * **Size.** A size change ([`File::write_at`] past the end, [`File::allocate`],
//!   [`File::truncate`]) becomes durable with the same `sync_data`. Holes read as zeros.
//! * **Names.** Creating, renaming, linking or removing a file or directory becomes durable with
//!   [`FileSystem::sync_dir`] on its parent, not with `sync_data` on the file. Until then, each
//!   directory change may be kept or lost.
//! * **Rename** replaces its target atomically: after a crash the target is the old file or the new
//!   file, never missing or a mixture. It does not make the content durable, so sync the file
//!   *before* renaming it.
//! * **A failed sync is fatal.** The state of all unsynced data is then unknown, and a retry that
//!   returns `Ok` proves nothing (Rebello et al., ATC '20). This module never retries a failed
//!   sync, and callers must not either. The exception is a sync that ran out of file descriptors
//!   ([`is_out_of_handles`]), because it was never attempted.
//!
//! # Errors
//!
//! All calls return a plain `io::Error`, and the caller adds the operation and path. Interrupted
//! and short reads and writes are continued internally. [`is_disk_full`] detects a full disk or an
//! exceeded quota. [`is_out_of_handles`] detects that the process or system has reached its open
//! file limit, in which case the operation was not attempted.
//!
//! # Concurrency
//!
//! All methods are thread-safe and blocking. I/O is positional, so there is no file cursor.
//! Concurrent overlapping writes leave the content of either write.

mod memory;
mod mirrored;
#[cfg(test)]
pub(crate) mod mount;
mod operation;
pub mod private;
mod real;
mod sealed;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
mod usage;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

pub use memory::MemoryFileSystem;
pub use mirrored::{DAMAGED, read_twice, replace_twice};
pub use operation::Operation;
pub(crate) use real::FileLock;
pub use real::RealFileSystem;
pub use sealed::{inspect_sealed, read_sealed, write_sealed};
pub use usage::{disk_usage, visit_usage};

/// Opens, renames and removes files. The module documentation specifies what survives a crash.
///
/// A failed call has no visible effect, except for a failed sync, and for
/// [`create_dir_all`](Self::create_dir_all), which may have created some of the directories.
pub trait FileSystem: fmt::Debug + Send + Sync + 'static {
    /// Creates an empty file for reading and writing. Fails with `AlreadyExists` if the path
    /// exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading only; its writing methods fail.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Unlinks a file. Open handles stay usable, and the space is freed once the last link and
    /// handle are gone.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or directory atomically, within one file system. A file replaces any existing
    /// file at `to`, and a directory replaces any existing empty directory. A rename between two
    /// directories becomes durable in both with a `sync_dir` of either.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link `to` for the file `from`. Fails with `AlreadyExists` if `to` exists.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Returns the names of the files and subdirectories in a directory, sorted bytewise. Names
    /// that are not UTF-8 are converted lossily, so they never match a name that kvstore uses.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// True if there is a file or directory of that name.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Creates a directory and any missing parents, and succeeds if it already exists. The new
    /// directories become durable with a [`sync_dir`](Self::sync_dir) of each parent.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the directory's current entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the capacity and free space of the file system that holds `dir`.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Locks the directory exclusively until the guard is dropped or the process exits. Fails with
    /// `WouldBlock` if another process, or another guard in this process, holds the lock. Leaves a
    /// file named [`LOCK_FILE`] in the directory.
    fn lock(&self, dir: &Path) -> io::Result<DirLock>;

    /// Takes a shared lock that prevents others from [locking](Self::lock) the directory, without
    /// creating any file. Intended for read-only tools. Returns `None` if there is no
    /// [`LOCK_FILE`], in which case no process is using the directory.
    fn lock_to_read(&self, dir: &Path) -> io::Result<Option<DirLock>>;

    /// True if no offset of a file may ever receive two different contents, as with a stream cipher.
    /// Callers must then not append to a file after a restart, because a lost write or a clone of
    /// the volume may have used the same offsets. Space that was never written reads as zeros only
    /// with [`File::read_stored_at`].
    fn is_write_once(&self) -> bool {
        false
    }
}

/// An open file. The module documentation specifies what survives a crash.
pub trait File: fmt::Debug + Send + Sync {
    /// Reads into `buffer`, starting at `offset`. A short read means that the end of the file was
    /// reached.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Like [`Self::read_at`], but does not decrypt, so that space that was never written reads as
    /// zeros on every file system.
    fn read_stored_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }

    /// Tries to fill `buffer` from the operating system's page cache, without waiting for the disk.
    /// If this returns false, the buffer's content is unspecified, and [`Self::read_at`] must be
    /// used instead.
    fn try_read_cached(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Writes all of `bytes` at `offset`, growing the file if necessary. After an error, any part
    /// of the data may have been written, and the file size may have changed accordingly.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the content and size durable. A failure must not be retried, because the state of the
    /// unsynced data is then unknown.
    fn sync_data(&self) -> io::Result<()>;

    /// Grows the file to at least `len` bytes and reserves the space, so that later writes below
    /// `len` neither change the size nor run out of space. Existing content is kept, and new bytes
    /// read as zeros. After an error, the size may be anywhere between the old and the new size.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Frees the disk space from `offset` to the end of the file, without changing its size. Those
    /// bytes then read as never written. Fails with `Unsupported` if the file system cannot do that.
    fn deallocate(&self, _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Sets the size to `len`, either truncating the file or extending it with zeros without
    /// reserving space.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills `buffer`, starting at `offset`. If the file is too short, fails with `UnexpectedEof`
    /// and leaves the buffer's content unspecified.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let read = self.read_at(buffer, offset)?;
        if read == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Buffer size for [`write_again`].
const REWRITE_CHUNK_BYTES: usize = 256 << 10;

/// The file that [`FileSystem::lock`] leaves in a directory. It is empty and stays there.
pub const LOCK_FILE: &str = "LOCK";

/// Capacity of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Size of the whole file system.
    pub total: u64,
    /// Space that an ordinary user may still fill.
    pub available: u64,
}

/// An advisory lock on a directory, released on drop.
pub struct DirLock {
    _guard: Box<dyn Send + Sync>,
}

impl DirLock {
    /// Makes a lock that lasts as long as `guard`.
    fn new(guard: impl Send + Sync + 'static) -> Self {
        Self { _guard: Box::new(guard) }
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// True if the call failed because the disk is full or a quota is exceeded.
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// True if the call failed because the process or system ran out of file descriptors. The operation
/// was then not attempted.
pub fn is_out_of_handles(error: &io::Error) -> bool {
    let codes = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Reads a whole file of at most `size_max` bytes. Fails with `InvalidData` for a larger one,
/// before any memory is allocated for it.
pub fn read_file(fs: &dyn FileSystem, path: &Path, size_max: u64) -> io::Result<Vec<u8>> {
    let file = fs.open(path)?;
    let size = file.size()?;
    let too_large = || {
        let message = format!("the file has {size} bytes, expected at most {size_max}");
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    if size > size_max {
        return Err(too_large());
    }
    let mut bytes = vec![0; usize::try_from(size).map_err(|_| too_large())?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Makes the bytes `from..to` of a file durable by rewriting and syncing them.
///
/// The bytes may be readable without being on disk. A sync alone is not enough, because after a
/// failed sync, in this process or an earlier one, Linux marks the unwritten pages as clean and
/// later syncs skip them.
///
/// # Errors
///
/// Returns the operation that failed, and its error.
pub fn write_again(file: &dyn File, from: u64, to: u64) -> Result<(), (Operation, io::Error)> {
    let mut chunk = vec![0; REWRITE_CHUNK_BYTES];
    let mut offset = from;
    while offset < to {
        let count = usize::try_from(to - offset)
            .map_or(REWRITE_CHUNK_BYTES, |left| left.min(REWRITE_CHUNK_BYTES));
        let read =
            file.read_at(&mut chunk[..count], offset).map_err(|error| (Operation::Read, error))?;
        if read == 0 {
            break;
        }
        file.write_at(&chunk[..read], offset).map_err(|error| (Operation::Write, error))?;
        offset += read as u64;
    }
    file.sync_data().map_err(|error| (Operation::Sync, error))
}

/// Atomically and durably replaces the contents of `dir/name` with `bytes`. After a crash, the file
/// has either its old or its new contents. The data is first written to `dir/name.tmp`, which a
/// crash may leave behind and the next call replaces.
///
/// The old contents are intact after an error that matches [`is_disk_full`] or
/// [`is_out_of_handles`].
pub fn replace_file(fs: &dyn FileSystem, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    if fs.exists(&temporary)? {
        fs.remove(&temporary)?;
    }
    let file = fs.create(&temporary)?;
    file.write_at(bytes, 0)?;
    // Sync before the rename, because the file's new name must never become durable before its
    // content.
    file.sync_data()?;
    // Close the file to free a descriptor for the directory sync.
    drop(file);
    fs.rename(&temporary, &dir.join(name))?;
    // If this fails, it is unknown which version survives a crash. Wrap the error, so that callers
    // cannot mistake it for a transient error such as a full disk.
    fs.sync_dir(dir).map_err(io::Error::other)
}
