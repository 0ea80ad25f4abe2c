//! A cache of open table file handles, with CLOCK (second chance) eviction. All engines of an
//! environment share one limit, because file descriptors are limited per process.
//!
//! An opened table keeps its index and other metadata in memory for its whole lifetime, but its
//! **handle** may be closed. The next read that misses the block cache reopens the file by path. To
//! evict, the clock hand sweeps the ring of open handles, skips those that were read since its last
//! pass, and closes the first handle that was not.
//!
//! Invariants:
//!
//! * A handle is open if and only if it is on the ring, and the ring never exceeds the limit. A
//!   dropped table closes its handle immediately, and its slot is reclaimed when the hand reaches
//!   it.
//! * Each reading thread may briefly hold one extra handle, because an evicted handle stays open
//!   until its last read finishes, and a new handle is opened before another is evicted.
//! * A table file keeps its name as long as its [`TableFile`](super::files::TableFile) exists,
//!   which readers keep alive. Block checksums cover the table's uid, so they detect a different
//!   file at the same path.
//!
//! Reading from an open handle takes no lock. While the ring's lock is held, no other lock is
//! acquired and no file is opened or read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

use crate::util::blocking::{is_disk_forbidden, is_thread_shared, read_disk};
use crate::util::fs::{File, FileSystem};

/// A bounded set of open table files, shared by all engines of an environment.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    // Immutable.
    fs: Arc<dyn FileSystem>,
    limit: usize,
    // Internally synchronised.
    ring: Mutex<Ring>,
    opened: AtomicU64,
}

#[derive(Debug, Default)]
struct Ring {
    files: Vec<Weak<TableHandle>>,
    /// Index of the clock hand in `files`.
    hand: usize,
}

/// A handle to one table file, which is reopened on demand after eviction.
#[derive(Debug)]
struct TableHandle {
    // Immutable.
    owner: Arc<OpenFiles>,
    path: PathBuf,
    this: Weak<Self>,
    /// Changed under the ring's lock only.
    open: ArcSwapOption<OpenFile>,
    /// The CLOCK reference bit: true if the file was read since the last eviction sweep visited it.
    was_read: AtomicBool,
}

/// Wraps an open file, because `ArcSwapOption` requires a thin pointer.
#[derive(Debug)]
struct OpenFile(Arc<dyn File>);

impl OpenFiles {
    /// Creates a cache that keeps at most `limit` files open. A limit of zero is treated as one.
    pub(crate) fn new(fs: Arc<dyn FileSystem>, limit: usize) -> Arc<Self> {
        let (ring, opened) = (Mutex::default(), AtomicU64::new(0));
        Arc::new(Self { fs, limit: limit.max(1), ring, opened })
    }

    /// Returns the file system of the files.
    pub(crate) fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.fs
    }

    /// Opens a file for reading. The underlying handle may be closed and reopened transparently.
    pub(crate) fn open(self: &Arc<Self>, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.handle(path)?)
    }

    fn handle(self: &Arc<Self>, path: &Path) -> io::Result<Arc<TableHandle>> {
        let file = Arc::new_cyclic(|this| TableHandle {
            owner: Arc::clone(self),
            path: path.to_owned(),
            this: Weak::clone(this),
            open: ArcSwapOption::empty(),
            was_read: AtomicBool::new(false),
        });
        file.reopen()?;
        Ok(file)
    }

    /// Returns the number of currently open handles, and the total number of opens.
    pub(crate) fn stats(&self) -> (usize, u64) {
        let ring = self.ring.lock();
        let open = ring.files.iter().filter(|file| file.strong_count() > 0).count();
        (open, self.opened.load(Ordering::Relaxed))
    }
}

impl Ring {
    /// Evicts handles until one more fits. Dropping the returned files closes them.
    fn evict_to_fit(&mut self, limit: usize) -> Vec<Arc<OpenFile>> {
        let mut closed = Vec::new();
        // Spare recently read files for only one sweep of the ring, because concurrent reads could
        // otherwise prevent eviction forever.
        let mut chances = self.files.len();
        while self.files.len() >= limit {
            self.hand %= self.files.len();
            let file = self.files[self.hand].upgrade();
            let was_read = |file: &TableHandle| file.was_read.swap(false, Ordering::Relaxed);
            if chances > 0 && file.as_deref().is_some_and(was_read) {
                chances -= 1;
                self.hand += 1;
                continue;
            }
            self.files.swap_remove(self.hand);
            closed.extend(file.and_then(|file| file.open.swap(None)));
        }
        closed
    }
}

impl TableHandle {
    fn with<T>(&self, read: impl FnOnce(&dyn File) -> io::Result<T>) -> io::Result<T> {
        let open = self.open.load();
        let Some(open) = &*open else { return read(&*self.reopen()?.0) };
        // The flag is usually set already. Checking first avoids cache line contention between
        // readers.
        if !self.was_read.load(Ordering::Relaxed) {
            self.was_read.store(true, Ordering::Relaxed);
        }
        read(&*open.0)
    }

    #[cold]
    fn reopen(&self) -> io::Result<Arc<OpenFile>> {
        let owner = &self.owner;
        let open = Arc::new(OpenFile(read_disk(|| owner.fs.open(&self.path))?));
        owner.opened.fetch_add(1, Ordering::Relaxed);
        let mut ring = owner.ring.lock();
        // If two threads open the file at the same time, the first one wins.
        if let Some(open) = self.open.load_full() {
            return Ok(open);
        }
        let closed = ring.evict_to_fit(owner.limit);
        ring.files.push(Weak::clone(&self.this));
        self.was_read.store(true, Ordering::Relaxed);
        self.open.store(Some(Arc::clone(&open)));
        drop(ring);
        drop(closed);
        Ok(open)
    }
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "table files are read-only")
}

impl File for TableHandle {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(|file| {
            // Try a non-blocking read from the page cache first, because a blocking read must move
            // either itself or this thread's async tasks to another thread.
            let must_not_block = is_disk_forbidden() || is_thread_shared();
            if must_not_block && file.try_read_cached(buffer, offset) {
                return Ok(buffer.len());
            }
            read_disk(|| file.read_at(buffer, offset))
        })
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(unsupported())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(unsupported())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(unsupported())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(unsupported())
    }

    fn size(&self) -> io::Result<u64> {
        self.with(|file| file.size())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::fs::sim::{Effect, Fault, Operation, SimFileSystem};

    fn path(number: usize) -> PathBuf {
        format!("/{number:06}.sst").into()
    }

    /// Creates `count` files, each with its number in it.
    fn files(count: usize) -> SimFileSystem {
        let fs = SimFileSystem::new(1);
        for number in 0..count {
            let file = fs.create(&path(number)).expect("creates");
            file.write_at(&number.to_le_bytes(), 0).expect("writes");
        }
        fs
    }

    fn read(file: &dyn File) -> usize {
        let mut bytes = [0; 8];
        assert_eq!(file.read_at(&mut bytes, 0).expect("reads"), 8);
        usize::from_le_bytes(bytes)
    }

    #[test]
    fn open_files_stay_below_the_limit_while_all_tables_are_read() {
        let open_files = OpenFiles::new(Arc::new(files(20)), 3);
        let tables: Vec<_> =
            (0..20).map(|number| open_files.open(&path(number)).expect("opens")).collect();
        for round in 0..5 {
            for number in 0..20 {
                let number = (number * 7 + round) % 20;
                assert_eq!(read(&*tables[number]), number);
                assert_eq!(open_files.stats().0, 3);
            }
        }
        assert_eq!(tables[5].size().expect("it is there"), 8);
        drop(tables);
        assert_eq!(open_files.stats().0, 0, "dropping a table closes its handle");
    }

    #[test]
    fn file_is_opened_once_while_the_limit_allows() {
        let open_files = OpenFiles::new(Arc::new(files(4)), 4);
        let tables = [0, 1, 2, 3].map(|number| open_files.open(&path(number)).expect("opens"));
        for _ in 0..10 {
            for (number, table) in tables.iter().enumerate() {
                assert_eq!(read(&**table), number);
            }
        }
        assert_eq!(open_files.stats(), (4, 4));
    }

    #[test]
    fn handle_in_use_stays_open_while_unused_ones_are_closed() {
        let open_files = OpenFiles::new(Arc::new(files(50)), 4);
        let hot = open_files.open(&path(0)).expect("opens");
        let mut cold = Vec::new();
        for number in 1..50 {
            read(&*hot);
            cold.push(open_files.open(&path(number)).expect("opens"));
        }
        let (_, opened) = open_files.stats();
        read(&*hot);
        // Allow two extra opens. The first evictions may close the frequently read file, because
        // all files are still marked as recently used.
        assert!(opened <= 50 + 2, "{opened} times for 50 files");
        assert_eq!(open_files.stats().1, opened, "the hot file is still open");
    }

    #[test]
    fn failed_reopening_fails_one_read_only() {
        let fs = files(2);
        let open_files = OpenFiles::new(Arc::new(fs.clone()), 1);
        let first = open_files.open(&path(0)).expect("opens");
        let _second = open_files.open(&path(1)).expect("opens");
        fs.inject(Fault::next(Operation::Open, "000000", Effect::Io));
        first.read_at(&mut [0; 8], 0).expect_err("there are no handles left in the system");
        assert_eq!(read(&*first), 0);
        assert!(open_files.open(&path(9)).is_err(), "there is no such file");
        assert_eq!(open_files.stats().0, 1);
    }

    #[test]
    fn two_threads_that_reopen_a_handle_share_the_first() {
        let open_files = OpenFiles::new(Arc::new(files(1)), 2);
        let table = open_files.handle(&path(0)).expect("opens");
        let first = table.open.load_full().expect("it is open");
        let second = table.reopen().expect("as if it had been closed a moment ago");
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(open_files.stats(), (1, 2));
    }

    #[test]
    fn threads_read_their_own_files_with_few_handles() {
        const THREADS: usize = 4;
        let open_files = OpenFiles::new(Arc::new(files(8)), 2);
        let tables: Vec<_> =
            (0..8).map(|number| open_files.open(&path(number)).expect("opens")).collect();
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let (tables, open_files) = (&tables, &open_files);
                scope.spawn(move || {
                    for step in 0..500 {
                        let number = (step * (thread + 1) + thread) % tables.len();
                        assert_eq!(read(&*tables[number]), number);
                        assert!(open_files.stats().0 <= 2);
                    }
                });
            }
        });
    }
}
