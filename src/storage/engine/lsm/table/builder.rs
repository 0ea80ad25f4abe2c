//! Builds an SSTable from sorted entries, syncs it, and returns its metadata. Used by flush and
//! compaction.
//!
//! The caller must sync the directory to make the file name durable, and record the table in the
//! manifest to make it part of the engine. Dropping an unfinished builder leaves a file without a
//! footer, which orphan cleanup removes because no manifest references it.
//!
//! The builder keeps in memory one data block, a write buffer, the index separators and one hash
//! per distinct key.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::block_builder::BlockBuilder;
use super::filter::{FilterBuilder, PIECE_BYTES};
use super::format::{FOOTER_BYTES, Footer, SEAL_BYTES, Sealer, TableUid, seal_raw};
use super::index::{IndexBuilder, shortest_separator};
use super::properties::Properties;
use super::range_deletions::RangeDeletions;
use crate::engine::lsm::key::{InternalEntry, KeyHash, Kind, Ordinal, SEQNO_MAX};
use crate::engine::lsm::options::TableOptions;
use crate::engine::{Error, KEY_BYTES_MAX, Result, Seqno, VALUE_BYTES_MAX};
use crate::util::fs::{File, FileSystem, Operation, is_disk_full};

/// Number of bytes to buffer before writing to the file.
const WRITE_BYTES: usize = 256 << 10;

/// Number of bytes to write between syncs, like RocksDB's `bytes_per_sync`. Syncing a whole table at
/// once would fill the disk's queue, and delay the log syncs that writers are waiting for.
pub(super) const SYNC_BYTES: u64 = 4 << 20;

/// Maximum size of the data section, chosen so that the sections after it still have 32-bit
/// offsets.
const DATA_BYTES_MAX: u64 = 3 << 30;

/// Upper limit on the configured block size. Only a block with a single entry can be larger.
const BLOCK_BYTES_MAX: usize = 1 << 20;

/// Approximate size of each index partition. A cache miss reads one partition.
const INDEX_PIECE_BYTES: usize = 32 << 10;

/// The metadata that the manifest records for a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableMetadata {
    /// The uid in the footer of the file.
    pub(crate) uid: TableUid,
    /// Size of the file.
    pub(crate) size_bytes: u64,
    /// The same properties as in the file.
    pub(crate) properties: Properties,
}

impl TableMetadata {
    /// Returns the metadata that is stored in the file of `table`.
    pub(crate) fn of(table: &super::Table) -> Self {
        let footer = table.source().footer();
        Self {
            uid: footer.uid,
            size_bytes: footer.size.into(),
            properties: table.properties().clone(),
        }
    }
}

/// Writes one table.
pub(crate) struct TableBuilder {
    // Immutable.
    file: Arc<dyn File>,
    path: PathBuf,
    uid: TableUid,
    options: TableOptions,
    // Data that is not in the file yet.
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    block: BlockBuilder,
    payload: Vec<u8>,
    sealer: Sealer,
    // Parts that are written at the end.
    index: IndexBuilder,
    filter: FilterBuilder,
    range_deletions: Vec<(Vec<u8>, Vec<u8>, Seqno)>,
    properties: Properties,
    /// The packed seqno and kind of the last entry added. Its key is `properties.largest`.
    last_ordinal: Ordinal,
}

impl TableBuilder {
    /// Creates the file, which must not exist. `uid` must be random.
    pub(crate) fn create(
        fs: &dyn FileSystem,
        path: &Path,
        uid: TableUid,
        options: TableOptions,
    ) -> Result<Self> {
        assert!(
            options.block_bytes <= BLOCK_BYTES_MAX,
            "block size {} is too large",
            options.block_bytes
        );

        let file = fs.create(path).map_err(|error| Error::io(Operation::Create, path, error))?;
        Ok(Self {
            file,
            path: path.to_owned(),
            uid,
            buffer: Vec::with_capacity(WRITE_BYTES + options.block_bytes),
            written: 0,
            synced: 0,
            block: BlockBuilder::new(options.bundle_entries, options.fingerprints),
            payload: Vec::new(),
            sealer: Sealer::new(options.compression),
            index: IndexBuilder::default(),
            filter: FilterBuilder::default(),
            range_deletions: Vec::new(),
            properties: Properties::empty(),
            last_ordinal: Ordinal::FIRST,
            options,
        })
    }

    /// Adds an entry, which must sort after all previous entries in internal key order. `hash` is
    /// the hash of its user key.
    ///
    /// Returns [`Error::Invalid`], leaving the table unchanged, if the entry is out of order or
    /// exceeds a limit. After an I/O error the file is unusable, as in [`Self::finish`].
    pub(crate) fn add(&mut self, entry: &InternalEntry<'_>, hash: KeyHash) -> Result<()> {
        debug_assert_eq!(hash, KeyHash::of(entry.key), "the hash must match the key");
        self.check(entry)?;
        let key_order = self.last_key().map_or(Ordering::Less, |last| last.cmp(entry.key));
        if key_order.then(self.last_ordinal.cmp(&entry.ordinal())).is_ge() {
            return Err(self.invalid_input("entries must be added in internal key order"));
        }

        let is_new_key = key_order.is_lt();
        if !self.block.is_empty() && self.block.size_with(entry) > self.options.block_bytes {
            self.finish_block()?;
        }
        if self.block.is_empty() {
            self.begin_block(entry)?;
        }
        self.block.add(entry, hash);
        if is_new_key && self.options.filter_bits_per_key > 0 {
            self.filter.add(hash);
        }
        self.properties.add_entry(entry, is_new_key);
        self.last_ordinal = entry.ordinal();
        Ok(())
    }

    /// Adds a deletion of the keys in `start..end` at `seqno`. Range deletions may be added in any
    /// order, interleaved with entries or after them.
    pub(crate) fn add_range_deletion(
        &mut self,
        start: &[u8],
        end: &[u8],
        seqno: Seqno,
    ) -> Result<()> {
        // A bound may be one byte longer than the longest key, to sort just after that key.
        check_bytes("range deletion start", start.len(), KEY_BYTES_MAX + 1)?;
        check_bytes("range deletion end", end.len(), KEY_BYTES_MAX + 1)?;
        if seqno > SEQNO_MAX {
            return Err(self.invalid_input(&format!("the seqno {} has more than 56 bits", seqno.0)));
        }
        if start < end {
            self.range_deletions.push((start.to_vec(), end.to_vec(), seqno));
        }
        Ok(())
    }

    /// Returns the size of the data section so far.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.position() + self.open_block_bytes()
    }

    /// True if the table has neither entries nor range deletions. Such a table cannot be finished.
    pub(crate) const fn is_empty(&self) -> bool {
        self.properties.entries == 0 && self.range_deletions.is_empty()
    }

    /// Writes the remaining sections and syncs the file, so that its content survives a power loss.
    /// After any error, even [`Error::DiskFull`], the file is unusable and the sync is never
    /// retried. The caller must remove the file and write a new table.
    pub(crate) fn finish(mut self) -> Result<TableMetadata> {
        if self.is_empty() {
            return Err(self.invalid_input("a table needs at least one entry or range deletion"));
        }
        if !self.block.is_empty() {
            self.finish_block()?;
        }

        let data_end = self.offset()?;
        self.write_filter()?;
        let range_deletions = self.offset()?;
        self.write_range_deletions()?;
        let index = self.offset()?;
        self.write_index(data_end)?;

        let properties = self.offset()?;
        self.payload.clear();
        self.properties.encode(&mut self.payload);
        self.write_payload()?;

        let size = self.position() + FOOTER_BYTES as u64;
        let footer = Footer {
            filter: data_end,
            range_deletions,
            index,
            properties,
            size: u32::try_from(size).map_err(|_| self.too_large())?,
            uid: self.uid,
        };
        self.buffer.extend_from_slice(&footer.encode());

        self.write_buffer()?;
        self.sync()?;
        Ok(TableMetadata { uid: self.uid, size_bytes: size, properties: self.properties })
    }

    fn check(&self, entry: &InternalEntry<'_>) -> Result<()> {
        check_bytes("key", entry.key.len(), KEY_BYTES_MAX)?;
        check_bytes("value", entry.value.len(), VALUE_BYTES_MAX)?;
        if entry.seqno > SEQNO_MAX {
            return Err(
                self.invalid_input(&format!("the seqno {} has more than 56 bits", entry.seqno.0))
            );
        }
        let consistent = match entry.kind {
            Kind::Put => entry.expires_at.is_none(),
            Kind::PutTtl => entry.expires_at.is_some(),
            Kind::Delete => entry.expires_at.is_none() && entry.value.is_empty(),
            Kind::RangeDelete => false,
        };
        if !consistent {
            return Err(self.invalid_input(&format!("malformed entry of kind {:?}", entry.kind)));
        }
        Ok(())
    }

    /// User key of the entry added last.
    fn last_key(&self) -> Option<&[u8]> {
        (self.properties.entries > 0).then_some(&self.properties.largest.key)
    }

    fn begin_block(&mut self, entry: &InternalEntry<'_>) -> Result<()> {
        let offset = self.offset()?;
        if u64::from(offset) + (entry.key.len() + entry.value.len()) as u64 > DATA_BYTES_MAX {
            return Err(self.too_large());
        }
        let (separator, ordinal) = match self.last_key() {
            // A search never needs the first block's index key, so that key could be empty. Store
            // the full key anyway, because an empty key would defeat the index's prefix
            // compression.
            None => (entry.key, Ordinal::FIRST),
            Some(last) if last == entry.key => (entry.key, entry.ordinal()),
            Some(last) => (shortest_separator(last, entry.key), Ordinal::FIRST),
        };
        self.index.add(separator, ordinal, offset);
        Ok(())
    }

    fn finish_block(&mut self) -> Result<()> {
        self.properties.data_blocks += 1;
        self.properties.dense_blocks += u32::from(self.block.is_dense());
        let offset = self.offset()?;
        if let Some(mut block) = self.block.finish_if_huge() {
            self.sealer.seal_in_place(&mut block, self.uid, offset);
            if !self.buffer.is_empty() {
                self.write_buffer()?;
            }
            self.buffer = block;
            return self.write_buffer_when_full();
        }

        self.payload.clear();
        self.block.finish(&mut self.payload);
        self.sealer.seal(&self.payload, self.uid, offset, &mut self.buffer);
        self.write_buffer_when_full()
    }

    fn write_filter(&mut self) -> Result<()> {
        let filter = std::mem::take(&mut self.filter);
        let (shape, lines) = filter.finish(self.options.filter_bits_per_key);
        self.properties.filter = shape;
        for piece in lines.chunks(PIECE_BYTES) {
            let offset = self.offset()?;
            seal_raw(piece, self.uid, offset, &mut self.buffer);
            self.write_buffer_when_full()?;
        }
        Ok(())
    }

    fn write_range_deletions(&mut self) -> Result<()> {
        if self.range_deletions.is_empty() {
            return Ok(());
        }
        let deletions = RangeDeletions::fragment(&self.range_deletions);
        self.properties.add_range_deletions(&deletions);
        self.payload.clear();
        deletions.encode(&mut self.payload);
        self.write_payload()
    }

    fn write_index(&mut self, data_end: u32) -> Result<()> {
        let mut index = std::mem::take(&mut self.index);
        let mut end = data_end;
        if index.size_bytes() > self.options.index_bytes_max {
            let mut top = IndexBuilder::default();
            for run in index.partition(INDEX_PIECE_BYTES.min(self.options.index_bytes_max)) {
                let (key, ordinal) = index.separator(run.start);
                top.add(key, ordinal, self.offset()?);
                self.payload.clear();
                index.encode(run, data_end, &mut self.payload);
                self.write_payload()?;
                self.properties.index_pieces += 1;
            }
            index = top;
            end = self.offset()?;
        }
        self.properties.index_top = self.offset()?;
        if index.len() == 0 {
            return Ok(());
        }
        self.payload.clear();
        index.encode(0..index.len(), end, &mut self.payload);
        self.write_payload()
    }

    /// Writes `payload` as an uncompressed block.
    fn write_payload(&mut self) -> Result<()> {
        let offset = self.offset()?;
        seal_raw(&self.payload, self.uid, offset, &mut self.buffer);
        self.write_buffer_when_full()
    }

    fn write_buffer_when_full(&mut self) -> Result<()> {
        if self.buffer.len() < WRITE_BYTES {
            return Ok(());
        }

        self.write_buffer()?;
        if self.written - self.synced >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    /// File systems with delayed allocation, such as ext4 and XFS, report a full disk here. No reader
    /// uses the file yet, so the caller can discard it and try again.
    fn sync(&mut self) -> Result<()> {
        self.file.sync_data().map_err(|error| self.io_error(Operation::Sync, error))?;
        self.synced = self.written;
        Ok(())
    }

    fn write_buffer(&mut self) -> Result<()> {
        self.file
            .write_at(&self.buffer, self.written)
            .map_err(|error| self.io_error(Operation::Write, error))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        // Shrink the buffer, so that one huge value does not hold memory until the table is
        // finished.
        self.buffer.shrink_to(2 * WRITE_BYTES);
        Ok(())
    }

    const fn position(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn open_block_bytes(&self) -> u64 {
        if self.block.is_empty() { 0 } else { (self.block.size_bytes() + SEAL_BYTES) as u64 }
    }

    fn offset(&self) -> Result<u32> {
        u32::try_from(self.position()).map_err(|_| self.too_large())
    }

    fn io_error(&self, operation: Operation, error: std::io::Error) -> Error {
        if is_disk_full(&error) {
            return Error::DiskFull { path: self.path.clone() };
        }
        Error::io(operation, &self.path, error)
    }

    fn too_large(&self) -> Error {
        self.invalid_input("a table must be smaller than 4 GiB, its data smaller than 3 GiB")
    }

    fn invalid_input(&self, why: &str) -> Error {
        Error::Invalid(format!("table {}: {why}", self.path.display()))
    }
}

fn check_bytes(what: &str, bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Error::Invalid(format!("{what} of {bytes} bytes: a table allows at most {bytes_max}")))
}
