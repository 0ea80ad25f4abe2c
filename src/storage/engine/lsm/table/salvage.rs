//! Reads the intact blocks of a corrupt table, for offline exports.
//!
//! The manifest has a copy of the table's uid and properties, so the data does not depend on the
//! footer or the index. Without them, the blocks are located by their checksums: sections are
//! contiguous, and a block ends at the first offset at which its checksum matches.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::block::DataBlock;
use super::format::{KIND_ZSTD, PAYLOAD_BYTES_MAX, SEAL_BYTES, TableUid, seed, unseal};
use super::range_deletions::RangeDeletions;
use crate::engine::lsm::files::TableFile;
use crate::engine::{Error, Result};
use crate::util::fs::{File, Operation};

/// The first read of a search for the end of a block. Each further read doubles the window.
const WINDOW_BYTES_MIN: usize = 8 << 10;

/// The data blocks of one table, in key order. An unreadable block does not end the iteration.
pub(crate) struct TableSalvage {
    reader: BlockReader,
    /// The remaining blocks. An error stands for all blocks that could not be located.
    extents: VecDeque<Result<Range<u32>>>,
    /// The table's range deletions, or the reason why they are lost.
    pub(crate) range_deletions: Result<RangeDeletions>,
    /// The corruption in the table's metadata, if the blocks had to be located without it.
    pub(crate) bypassed: Option<Error>,
}

impl TableSalvage {
    /// Locates the blocks of `table`. Fails only if the file cannot be opened.
    pub(crate) fn open(table: &TableFile) -> Result<Self> {
        let path = table.path();
        let file = table.fs().open(&path).map_err(|it| Error::io(Operation::Open, &path, it))?;
        let reader = BlockReader { file, path, uid: table.metadata().uid };

        let indexed = table.table().and_then(|open| Ok((open, open.data_blocks()?)));
        match indexed {
            Ok((open, blocks)) => Ok(Self {
                reader,
                extents: blocks.iter().map(|it| Ok(it.offset..it.offset + it.bytes)).collect(),
                range_deletions: Ok(open.range_deletions().clone()),
                bypassed: None,
            }),
            Err(error) => Ok(Self::without_index(reader, table, error)),
        }
    }

    fn without_index(reader: BlockReader, table: &TableFile, bypassed: Error) -> Self {
        let properties = table.properties();
        let mut chain = std::iter::successors(Some(reader.locate(0)), |previous| {
            Some(reader.locate(previous.as_ref().ok()?.end))
        });
        let extents: VecDeque<_> = chain.by_ref().take(properties.data_blocks as usize).collect();

        let range_deletions = if properties.range_deletions == 0 {
            Ok(RangeDeletions::default())
        } else {
            let extent = chain.nth(properties.filter.pieces() as usize);
            let extent = extent.unwrap_or_else(|| Err(bypassed.clone()));
            extent.and_then(|it| reader.read(&it, |payload| RangeDeletions::decode(&payload)))
        };
        Self { reader, extents, range_deletions, bypassed: Some(bypassed) }
    }
}

impl Iterator for TableSalvage {
    type Item = Result<DataBlock>;

    fn next(&mut self) -> Option<Self::Item> {
        let extent = self.extents.pop_front()?;
        Some(extent.and_then(|extent| self.reader.read(&extent, DataBlock::parse)))
    }
}

/// Reads blocks without the table's footer.
struct BlockReader {
    file: Arc<dyn File>,
    path: PathBuf,
    uid: TableUid,
}

impl BlockReader {
    fn read<T>(
        &self,
        extent: &Range<u32>,
        parse: impl FnOnce(Vec<u8>) -> Result<T, String>,
    ) -> Result<T> {
        let sealed = self.read_at(extent.start, extent.len())?;
        let parsed = unseal(sealed, self.uid, extent.start).and_then(parse);
        parsed.map_err(|reason| Error::corruption(&self.path, extent.start.into(), reason))
    }

    /// Returns the extent of the block that starts at `start`.
    fn locate(&self, start: u32) -> Result<Range<u32>> {
        let mut window_bytes = WINDOW_BYTES_MIN;
        loop {
            let window = self.read_at(start, window_bytes)?;
            let length = sealed_length(&window, seed(self.uid, start));
            if let Some(end) = length.and_then(|it| start.checked_add(it.try_into().ok()?)) {
                return Ok(start..end);
            }

            if window.len() < window_bytes || window_bytes > PAYLOAD_BYTES_MAX + SEAL_BYTES {
                let detail = "no intact block starts here, and the index is unreadable";
                return Err(Error::corruption(&self.path, start.into(), detail));
            }
            window_bytes *= 2;
        }
    }

    /// Reads `count` bytes, or fewer at the end of the file.
    fn read_at(&self, start: u32, count: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        let read = self.file.read_at(&mut bytes, start.into());
        bytes.truncate(read.map_err(|error| Error::io(Operation::Read, &self.path, error))?);
        Ok(bytes)
    }
}

/// Returns the length of the sealed block at the start of `window`, if the window contains all of it.
fn sealed_length(window: &[u8], seed: u64) -> Option<usize> {
    let mut hasher = Xxh3::with_seed(seed);
    let mut hashed = 0;
    for (position, seal) in window.windows(SEAL_BYTES).enumerate() {
        let (kind, checksum) = (seal[0], &seal[1..]);
        if kind > KIND_ZSTD {
            continue;
        }

        hasher.update(&window[hashed..=position]);
        hashed = position + 1;
        if hasher.digest().to_le_bytes() == checksum {
            return Some(position + SEAL_BYTES);
        }
    }
    None
}
