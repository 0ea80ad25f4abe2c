//! Handles of *stale* files, which do not use the active key.
//!
//! A stale file never changes, so it can be copied while it is in use. Its handle then switches to
//! the copy, which frees the original's space without involving the engine or log that reads it.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::File;

#[derive(Debug)]
pub(crate) struct StaleFile(ArcSwap<Arc<dyn File>>);

impl StaleFile {
    pub(super) fn new(file: Arc<dyn File>) -> Arc<Self> {
        Arc::new(Self(ArcSwap::from_pointee(file)))
    }

    pub(super) fn switch_to(&self, copy: &Arc<dyn File>) {
        self.0.store(Arc::new(Arc::clone(copy)));
    }
}

impl File for StaleFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.load().read_at(buffer, offset)
    }

    fn read_stored_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.load().read_stored_at(buffer, offset)
    }

    fn try_read_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.0.load().try_read_cached(buffer, offset)
    }

    /// Allows only the identical rewrites with which recovery makes data durable.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut existing = vec![0; bytes.len()];
        let count = self.read_at(&mut existing, offset)?;
        if existing[..count] != *bytes {
            return Err(io::Error::other("a file that awaits the active key must not change"));
        }

        self.0.load().write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.load().sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.load().allocate(len)
    }

    fn deallocate(&self, offset: u64) -> io::Result<()> {
        self.0.load().deallocate(offset)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.load().truncate(len)
    }

    fn size(&self) -> io::Result<u64> {
        self.0.load().size()
    }
}
