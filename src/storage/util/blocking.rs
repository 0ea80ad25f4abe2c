//! Lets an async runtime move its other tasks off a thread that is about to wait for the disk.
//!
//! Most engine reads and log appends are served from memory, and cost less than a thread hand-off.
//! Only the storage layer can detect the exceptions, such as a read that misses the page cache or an
//! append that finds the write buffer full. It runs those in `may_block`, which calls the
//! [`Scheduler`] that the program has installed. Without a scheduler, the work runs directly.
//!
//! A single-threaded runtime cannot move its tasks. It tries a read in [`without_disk`] instead, and
//! repeats the read on another thread if the disk is needed.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;

static SCHEDULER: OnceLock<Scheduler> = OnceLock::new();

thread_local! {
    static DISK_ACCESS: Cell<DiskAccess> = const { Cell::new(DiskAccess::Allowed) };
}

/// Whether the current thread may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskAccess {
    Allowed,
    Forbidden,
    /// Forbidden, and a read has failed for that reason.
    Denied,
}

/// Restores the thread's previous [`DiskAccess`] when dropped, even after a panic.
struct RestoreAccess(DiskAccess);

impl Drop for RestoreAccess {
    #[inline]
    fn drop(&mut self) {
        DISK_ACCESS.set(self.0);
    }
}

/// The functions through which the storage layer cooperates with an async runtime.
#[derive(Debug, Clone, Copy)]
pub struct Scheduler {
    /// Returns true if the current thread may be running other async tasks, which `block` can move
    /// to another thread.
    pub is_thread_shared: fn() -> bool,
    /// Moves the other tasks off the current thread, and calls its argument once on this thread.
    /// Called only if `is_thread_shared` returns true.
    pub block: fn(&mut dyn FnMut()),
}

impl Scheduler {
    /// Installs the scheduler for the whole process. Only the first call has an effect.
    pub fn install(self) {
        SCHEDULER.get_or_init(|| self);
    }
}

/// Runs `read` with only the memtables, the block cache and the operating system's page cache, like
/// RocksDB's `kBlockCacheTier`. Returns `None` if an LSM engine needed the disk. That engine call
/// fails, so `read` must be safe to repeat, and must not keep a scan that has failed.
#[inline]
pub fn without_disk<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = RestoreAccess(DISK_ACCESS.replace(DiskAccess::Forbidden));
    let result = read();
    (DISK_ACCESS.get() == DiskAccess::Forbidden).then_some(result)
}

/// Returns true within [`without_disk`].
pub(crate) fn is_disk_forbidden() -> bool {
    DISK_ACCESS.get() != DiskAccess::Allowed
}

/// As [`may_block`], for I/O on behalf of a read. Within [`without_disk`], it fails instead.
pub(crate) fn read_disk<T>(io: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if is_disk_forbidden() {
        DISK_ACCESS.set(DiskAccess::Denied);
        return Err(io::ErrorKind::WouldBlock.into());
    }
    may_block(io)
}

/// Returns true if [`may_block`] would hand off the current thread's other tasks.
pub(crate) fn is_thread_shared() -> bool {
    SCHEDULER.get().is_some_and(|scheduler| (scheduler.is_thread_shared)())
}

/// Runs `work` on the current thread, after the scheduler has moved any other tasks off it. Use
/// this for work that waits for the disk, either directly or through another thread.
pub(crate) fn may_block<T>(work: impl FnOnce() -> T) -> T {
    let Some(scheduler) = SCHEDULER.get().filter(|_| is_thread_shared()) else { return work() };
    let (mut work, mut result) = (Some(work), None);
    (scheduler.block)(&mut || result = work.take().map(|work| work()));
    result.expect("the scheduler calls the work once")
}
