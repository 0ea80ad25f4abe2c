//! The file system as a seam: everything of this project that goes to disk goes through
//! [`FileSystem`]. So a test can lose power at any step, fill the disk or break a write.
//!
//! There are three implementations: [`RealFileSystem`] (the machine's), [`MemoryFileSystem`] (for
//! an engine without a disk) and `sim::SimFileSystem` (in memory, by seed, with crashes and
//! faults). Callers: `wal`, `storage`, and modules that keep files beside them.
//!
//! # Durability
//!
//! The contract is what POSIX and the weaker file systems promise, not what a good ext4 happens to
//! do:
//!
//! * **Content.** Bytes written to a file survive a power cut only after a later
//!   [`File::sync_data`] on it has returned `Ok`. Without that, each sector written since is kept,
//!   lost or torn, each on its own, in any order. A sector that was synced and then overwritten may
//!   come back old, new or torn.
//! * **Size.** A size that changed ([`File::write_at`] past the end, [`File::allocate`],
//!   [`File::truncate`]) is durable with the same `sync_data`. Bytes between the written parts read
//!   as zeros.
//! * **Names.** [`FileSystem::sync_dir`] makes the names in a directory durable, after a file or
//!   directory was created, renamed, linked or removed. `sync_data` on the file does not. Without
//!   `sync_dir` each change of a directory may be kept or lost.
//! * **Rename** replaces its target atomically: after a crash the target is the old file or the new
//!   one, never missing and never a mixture. It says nothing about the content: sync the file
//!   *before* the rename.
//! * **A failed sync is final.** After it, the state of everything unsynced is unknown. A second
//!   call that returns `Ok` proves nothing (Rebello et al., ATC '20). Nothing here repeats a failed
//!   sync; callers must not either. But a sync that found no handle ([`is_out_of_handles`]) has not
//!   been tried.
//!
//! # Errors
//!
//! All calls return plain `io::Error`; the caller knows what it was doing and adds the path.
//! Interrupted and short calls are continued inside. [`is_disk_full`] tells "no space" (also a
//! quota) from the rest. [`is_out_of_handles`] tells that the process or the system has as many
//! files open as it may. Then the call has not been tried, whichever it was.
//!
//! # Concurrency
//!
//! Any thread may call anything. Positions are arguments: there is no cursor. Writes that overlap
//! at the same time leave the content of either. Calls block.

mod memory;
mod mirrored;
mod operation;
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
pub use real::RealFileSystem;
pub use sealed::{inspect_sealed, read_sealed, write_sealed};
pub use usage::{disk_usage, visit_usage};

/// Opens, names and removes files. See the [module](self) for what survives a crash.
///
/// A failed call has changed nothing that a caller can see, unless a sync failed. Only
/// [`create_dir_all`](Self::create_dir_all) may have made some of the directories.
pub trait FileSystem: fmt::Debug + Send + Sync + 'static {
    /// Creates an empty file for reading and writing. `AlreadyExists` when the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading only; its writing methods fail.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Removes the name of a file. Open handles stay usable; the space is freed with the last name
    /// and handle.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Renames atomically, on one file system. A file replaces the file `to`, if there is one. A
    /// directory goes with its content, and replaces the empty directory `to`, if there is one.
    /// Between two directories, the `sync_dir` of either makes it durable in both.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives the file `from` the further name `to`. Fails with `AlreadyExists` if that is taken.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Returns the names in a directory, sorted by their bytes, files and directories alike. A name
    /// that is not UTF-8 comes with replacement characters, so it matches no name of this project.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// True if there is a file or directory of that name.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Creates a directory and its missing parents. Returns `Ok` if it exists already. The names
    /// become durable like all names: by [`sync_dir`](Self::sync_dir) of each parent.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes all names in the directory durable as they are now.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Capacity and room of the file system that holds `dir`.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Takes the directory for this process until the guard is dropped or the process ends. Fails
    /// with `WouldBlock` if another process, or another guard of this one, has it. Leaves a file
    /// named [`LOCK_FILE`] in the directory.
    fn lock(&self, dir: &Path) -> io::Result<DirLock>;

    /// Keeps others from [locking](Self::lock) the directory, for a caller that only reads and
    /// leaves nothing behind. Returns `None` if there is no [`LOCK_FILE`]: then no process has the
    /// directory.
    fn lock_to_read(&self, dir: &Path) -> io::Result<Option<DirLock>>;
}

/// An open file. See the [module](self) for what survives a crash.
pub trait File: fmt::Debug + Send + Sync {
    /// Reads into `buffer` from `offset` on. Fewer bytes than asked for mean that the file ends
    /// there.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`. The file grows if they reach past its end. After an error
    /// any part of them may have been written, and the size may have changed accordingly.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes content and size durable. A failure is final, see the [module](self).
    fn sync_data(&self) -> io::Result<()>;

    /// Grows the file to at least `len` bytes and reserves the space. So later writes below `len`
    /// neither change the size nor run out of space. New bytes read as zeros, and the old content
    /// stays. After an error the size may lie between.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Sets the size to `len`: cuts, or grows with zeros without reserving space.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills `buffer` from `offset` on, or fails with `UnexpectedEof`; the buffer's content is
    /// unspecified then.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let read = self.read_at(buffer, offset)?;
        if read == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Bytes that [`write_again`] holds at a time.
const AGAIN_BYTES: usize = 256 << 10;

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

/// Holds a directory for this process. Dropping it releases the directory.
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

/// True if the call failed because the disk, or the user's share of it, is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// True if no file handle was left for the call, in this process or in the system. Such a call has
/// not been tried.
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

/// Makes the bytes `from..to` of a file durable by writing them once more. They were read, but may
/// not be on the disk. A sync alone is not enough. After a failed sync, in this process or an
/// earlier one, Linux takes the unwritten bytes for written. Then the next sync passes them over.
///
/// # Errors
///
/// Returns the operation that failed, and its error.
pub fn write_again(file: &dyn File, from: u64, to: u64) -> Result<(), (Operation, io::Error)> {
    let mut chunk = vec![0; AGAIN_BYTES];
    let mut offset = from;
    while offset < to {
        let count = usize::try_from(to - offset).map_or(AGAIN_BYTES, |left| left.min(AGAIN_BYTES));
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

/// Makes `dir/name` hold `bytes`, atomically and durably. After a crash at any point, the file has
/// its old content or `bytes`. The content goes through `dir/name.tmp`, which a crash may leave
/// behind and the next call replaces.
///
/// The old content stays after an error that [`is_disk_full`] or [`is_out_of_handles`] tells.
pub fn replace_file(fs: &dyn FileSystem, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    if fs.exists(&temporary)? {
        fs.remove(&temporary)?;
    }
    let file = fs.create(&temporary)?;
    file.write_at(bytes, 0)?;
    // Synced before the rename: a name must never become durable ahead of its content.
    file.sync_data()?;
    // This frees the handle for the sync of the directory.
    drop(file);
    fs.rename(&temporary, &dir.join(name))?;
    // After a failure here, the state after a crash is unknown. So the error must be of no kind
    // that callers wait out.
    fs.sync_dir(dir).map_err(io::Error::other)
}
