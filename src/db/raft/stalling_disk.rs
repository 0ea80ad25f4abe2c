//! Test fixture: an in-memory disk whose reads and writes a test can delay.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::util::fs::{DirLock, File, FileSystem, MemoryFileSystem, Space};
use kvstore_storage::wal::Background;
use parking_lot::Mutex;

use crate::raft::log::{LogOptions, LogStore};

/// An in-memory disk that calls a hook before each read or write of a file, once the hook is set.
#[derive(Clone, Default)]
pub struct Disk {
    files: Arc<MemoryFileSystem>,
    hook: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
    failing_reads: Arc<AtomicUsize>,
}

impl Disk {
    pub fn before_io(&self, hook: impl Fn() + Send + Sync + 'static) {
        assert!(self.hook.set(Box::new(hook)).is_ok(), "a disk has one hook");
    }

    /// Makes the next `count` reads fail.
    pub fn fail_reads(&self, count: usize) {
        self.failing_reads.store(count, Ordering::SeqCst);
    }

    /// Blocks all I/O until the returned sender is dropped. The receiver signals that I/O is
    /// blocked.
    pub fn stall(&self) -> (SyncSender<()>, Receiver<()>) {
        let ((resume, resumed), (signal, blocked)) = (sync_channel::<()>(0), sync_channel(1));
        let resumed = Mutex::new(resumed);
        self.before_io(move || {
            let _ = signal.try_send(());
            let _ = resumed.lock().recv();
        });
        (resume, blocked)
    }

    fn wait(&self) {
        if let Some(hook) = self.hook.get() {
            hook();
        }
    }

    fn wrap(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(DiskFile(file, self.clone()))
    }

    /// Opens a Raft log with a 16 KiB write buffer.
    pub fn log(&self, background: Background) -> LogStore {
        let (segment_bytes, buffer_bytes_max) = (1 << 20, 16 << 10);
        let options =
            LogOptions { segment_bytes, buffer_bytes_max, background, ..LogOptions::new(1) };
        LogStore::open(Arc::new(self.clone()), "/log".into(), options).expect("the log opens")
    }

    /// Opens an environment without a block cache.
    pub fn environment(&self) -> Arc<LsmEnvironment> {
        let options =
            LsmOptions { log: false, cache_bytes: 0, disk_reserve_bytes: 0, ..LsmOptions::new(1) };
        Arc::new(LsmEnvironment::open(Arc::new(self.clone()), "/lsm", options).expect("it opens"))
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl FileSystem for Disk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.files.create(path).map(|file| self.wrap(file))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.files.open(path).map(|file| self.wrap(file))
    }
    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.files.open_write(path).map(|file| self.wrap(file))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.hard_link(from, to)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.files.exists(path)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir_all(dir)
    }
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.remove_dir(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }
    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.files.space(dir)
    }
    fn lock(&self, dir: &Path) -> io::Result<DirLock> {
        self.files.lock(dir)
    }
    fn lock_to_read(&self, dir: &Path) -> io::Result<Option<DirLock>> {
        self.files.lock_to_read(dir)
    }
}

#[derive(Debug)]
struct DiskFile(Arc<dyn File>, Disk);

impl File for DiskFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.1.wait();
        let decrement = |count: usize| count.checked_sub(1);
        if self.1.failing_reads.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_ok() {
            return Err(io::Error::other("an injected read error"));
        }
        self.0.read_at(buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.1.wait();
        self.0.write_at(bytes, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.truncate(len)
    }
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
}
