//! Block-level reads from an SSTable file, and readahead for cursors.
//!
//! Every error includes the file's path, and corruption errors also include the offset.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::block::DataBlock;
use super::format::{FOOTER_BYTES, Footer, TableCorruption, unseal, unseal_slice};
use super::index::BlockHandle;
use crate::engine::{Error, Result};
use crate::util::fs::{File, Operation};

/// Number of bytes prefetched from the end of a file on open. This one read covers the footer, the
/// properties and usually the index.
const TAIL_BYTES: u64 = 64 << 10;

/// Initial readahead size once a cursor moves to an adjacent block. Doubles with each further read.
const READAHEAD_BYTES_MIN: u32 = 16 << 10;

/// Maximum readahead size for a scan.
const READAHEAD_BYTES_MAX: u32 = 256 << 10;

/// Read size for a single pass over a whole table.
const SEQUENTIAL_BYTES: u32 = 1 << 20;

/// Blocks up to this on-disk size are read into a thread-local buffer.
const SEALED_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// Scratch buffer for blocks as they are stored on disk, which avoids allocating and zeroing
    /// memory for each read. It grows to the largest block read so far.
    static SEALED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// An open table file and its validated footer.
#[derive(Debug)]
pub(crate) struct Source {
    file: Arc<dyn File>,
    path: PathBuf,
    footer: Footer,
}

/// The prefetched end of a file, beginning at offset `start`.
pub(crate) struct Tail {
    start: u64,
    bytes: Vec<u8>,
}

impl Source {
    /// Reads the tail of an open file and validates the footer. Also returns the tail, for reading
    /// the metadata blocks.
    pub(crate) fn open(file: Arc<dyn File>, path: &Path) -> Result<(Self, Tail)> {
        let size = file.size().map_err(|error| Error::io(Operation::Size, path, error))?;
        let start = size.saturating_sub(TAIL_BYTES);
        let length = usize::try_from(size - start).expect("the length is at most TAIL_BYTES");
        let mut bytes = vec![0; length];
        let read =
            file.read_at(&mut bytes, start).map_err(|e| Error::io(Operation::Read, path, e))?;
        let footer = match bytes.last_chunk::<FOOTER_BYTES>() {
            Some(footer) if read == length => Footer::decode(footer, size),
            _ => Err(format!("the file ends after {} bytes", start + read as u64)),
        };
        let at = size.saturating_sub(FOOTER_BYTES as u64);
        let footer = footer.map_err(|reason| Error::corruption(path, at, reason))?;
        Ok((Self { file, path: path.to_owned(), footer }, Tail { start, bytes }))
    }

    /// Returns the footer, which holds the section offsets.
    pub(crate) const fn footer(&self) -> &Footer {
        &self.footer
    }

    /// Rereads the footer and checks that it has not changed since the file was opened.
    pub(crate) fn check_footer(&self) -> Result<()> {
        let at = self.footer.size - 64;
        let mut bytes = [0; FOOTER_BYTES];
        self.read_bytes(&mut bytes, at)?;
        match Footer::decode(&bytes, u64::from(self.footer.size)) {
            Ok(footer) if footer == self.footer => Ok(()),
            Ok(_) => Err(self.corruption(at, "the footer changed since the table was opened")),
            Err(reason) => Err(self.corruption(at, reason)),
        }
    }

    /// Returns a corruption error for `offset` in this file.
    pub(crate) fn corruption(&self, offset: u32, reason: impl Into<TableCorruption>) -> Error {
        Error::corruption(&self.path, u64::from(offset), reason)
    }

    /// Reads and verifies the block at `start..end`, and returns its payload. The caller must have
    /// checked that the range lies in the file and does not exceed the maximum block size.
    pub(crate) fn read(&self, start: u32, end: u32) -> Result<Vec<u8>> {
        let bytes = (end - start) as usize;
        let corrupt = |reason| self.corruption(start, reason);
        if bytes > SEALED_BYTES_MAX {
            let mut sealed = vec![0; bytes];
            self.read_bytes(&mut sealed, start)?;
            return unseal(sealed, self.footer.uid, start).map_err(corrupt);
        }
        SEALED.with_borrow_mut(|buffer| {
            buffer.resize(buffer.len().max(bytes), 0);
            let sealed = &mut buffer[..bytes];
            self.read_bytes(sealed, start)?;
            unseal_slice(sealed, self.footer.uid, start).map_err(corrupt)
        })
    }

    /// Like [`Self::read`], but avoids I/O if the prefetched tail contains the block.
    pub(crate) fn read_with_tail(&self, tail: &Tail, start: u32, end: u32) -> Result<Vec<u8>> {
        let Some(skip) = u64::from(start).checked_sub(tail.start) else {
            return self.read(start, end);
        };
        let from = usize::try_from(skip).expect("the offset lies within the prefetched bytes");
        let sealed = tail.bytes.get(from..from + (end - start) as usize);
        let sealed = sealed
            .ok_or_else(|| self.corruption(start, "a section of the table file is truncated"))?;
        unseal_slice(sealed, self.footer.uid, start)
            .map_err(|reason| self.corruption(start, reason))
    }

    /// Reads one data block.
    pub(crate) fn read_data(&self, handle: BlockHandle) -> Result<DataBlock> {
        let payload = self.read(handle.offset, handle.offset + handle.bytes)?;
        DataBlock::parse(payload).map_err(|reason| self.corruption(handle.offset, reason))
    }

    fn read_bytes(&self, buffer: &mut [u8], start: u32) -> Result<()> {
        let read = self
            .file
            .read_at(buffer, u64::from(start))
            .map_err(|error| Error::io(Operation::Read, &self.path, error))?;
        if read == buffer.len() {
            return Ok(());
        }
        Err(self.corruption(start, format!("the file ends {} bytes early", buffer.len() - read)))
    }
}

/// A cursor's access pattern, which determines caching and readahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads a few entries. Uses the block cache and no readahead.
    Point,
    /// Scans a range. Uses the block cache. After a cache miss on a consecutive block, readahead
    /// grows from 16 to 256 KiB.
    Scan,
    /// Skips over hidden (deleted or overwritten) entries. Like `Scan`, but does not insert blocks
    /// into the cache.
    Hidden,
    /// Reads a whole table once, as compaction does. Uses 1 MiB reads and bypasses the cache.
    Sequential,
}

/// Reads data blocks for one cursor, prefetching when blocks are visited consecutively.
#[derive(Debug)]
pub(crate) struct Readahead {
    pub(super) access: Access,
    window: u32,
    /// Number of the block visited last.
    last: Option<u32>,
    /// Prefetched bytes, beginning at file offset `start`.
    buffer: Vec<u8>,
    start: u32,
}

impl Readahead {
    pub(crate) const fn new(access: Access) -> Self {
        Self { access, window: 0, last: None, buffer: Vec::new(), start: 0 }
    }

    /// Records that the cursor visited a block, even if the block came from the cache.
    pub(crate) const fn visited(&mut self, handle: BlockHandle) {
        self.last = Some(handle.number);
    }

    /// Reads a block, prefetching adjacent blocks if the access pattern calls for it.
    pub(crate) fn read(&mut self, source: &Source, handle: BlockHandle) -> Result<DataBlock> {
        let end = handle.offset + handle.bytes;
        if !self.covers(handle.offset, end) {
            let forward = self.last.is_none_or(|last| handle.number > last);
            self.window = self.next_window(handle.number);
            if self.window <= handle.bytes {
                return source.read_data(handle);
            }
            self.fill(source, handle, forward)?;
        }
        let from = (handle.offset - self.start) as usize;
        let sealed = &self.buffer[from..from + handle.bytes as usize];
        unseal_slice(sealed, source.footer.uid, handle.offset)
            .and_then(DataBlock::parse)
            .map_err(|reason| source.corruption(handle.offset, reason))
    }

    fn covers(&self, start: u32, end: u32) -> bool {
        start >= self.start && (end - self.start) as usize <= self.buffer.len()
    }

    /// Returns how many bytes to read for block `number`.
    fn next_window(&self, number: u32) -> u32 {
        let in_a_row = self.last.is_some_and(|last| last.abs_diff(number) == 1);
        match self.access {
            Access::Scan | Access::Hidden if in_a_row => {
                (self.window * 2).clamp(READAHEAD_BYTES_MIN, READAHEAD_BYTES_MAX)
            }
            Access::Point | Access::Scan | Access::Hidden => 0,
            Access::Sequential => SEQUENTIAL_BYTES,
        }
    }

    /// Fills the buffer with the block and the bytes after it, or before it when iterating
    /// backwards.
    fn fill(&mut self, source: &Source, handle: BlockHandle, forward: bool) -> Result<()> {
        let data_end = source.footer.filter;
        let block_end = handle.offset + handle.bytes;
        let (start, end) = if forward {
            (handle.offset, handle.offset.saturating_add(self.window).min(data_end))
        } else {
            (block_end.saturating_sub(self.window), block_end)
        };
        self.buffer.resize((end - start) as usize, 0);
        self.start = start;
        let filled = source.read_bytes(&mut self.buffer, start);
        if filled.is_err() {
            self.buffer.clear();
        }
        filled
    }
}
