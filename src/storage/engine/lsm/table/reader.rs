//! Opens an SSTable, serves point lookups, and loads blocks for cursors.
//!
//! [`Table::open`] validates the footer, properties, range deletions and top-level index, and
//! checks that their offsets are consistent. After that, no unvalidated length from the file is
//! used. Data blocks, filter pieces and pieces of a partitioned index are loaded on demand through
//! the block cache.
//!
//! A lookup takes no lock, and does not allocate if the blocks it needs are cached. It costs one
//! filter line, a binary search over integers, one cache slot load and one search within a block.

use std::path::Path;
use std::sync::Arc;

use super::block::{BlockLookup, DataBlock};
use super::cursor::TableCursor;
use super::filter::{FilterPiece, PIECE_LINES};
use super::format::{PAYLOAD_BYTES_MAX, SEAL_BYTES, SEAL_BYTES_U32, TableCorruption, TableUid};
use super::index::{BlockHandle, IndexBlock};
use super::lookups::Lookups;
use super::properties::Properties;
use super::range_deletions::RangeDeletions;
use super::source::{Access, Source, Tail};
use crate::engine::lsm::cache::{BlockCache, CachedBlock, PinnedCharge, Priority, Slots};
use crate::engine::lsm::key::{InternalEntry, KeyHash, Ordinal};
use crate::engine::{Error, KeyRange, Result, Seqno};
use crate::util::fs::{File, FileSystem, Operation};

/// Maximum size of the properties block.
const PROPERTIES_BYTES_MAX: u32 = 64 << 10;

/// Minimum on-disk size of a data block. Used to validate a table's block count, so that a corrupt
/// count cannot cause a huge allocation.
const DATA_BLOCK_BYTES_MIN: u32 = 24 + SEAL_BYTES_U32;

/// An open SSTable, shared by all its readers.
#[derive(Debug)]
pub(crate) struct Table {
    // Immutable.
    source: Source,
    properties: Properties,
    index: Index,
    range_deletions: RangeDeletions,
    // Internally synchronised.
    data: Slots<DataBlock>,
    filter: Slots<FilterPiece>,
    index_pieces: Slots<IndexBlock>,
    lookups: Arc<Lookups>,
    _pinned: PinnedCharge,
}

/// The part of the index that stays in memory.
#[derive(Debug)]
pub(crate) enum Index {
    /// There are no data blocks.
    Empty,
    /// An unpartitioned index, which points to the data blocks.
    Unpartitioned(IndexBlock),
    /// The top level of a partitioned index, which points to the index partitions.
    Partitioned(IndexBlock),
}

impl Table {
    /// Opens the table at `path`. If `uid` is given, the table must have that uid.
    pub(crate) fn open(
        fs: &dyn FileSystem,
        path: &Path,
        cache: &Arc<BlockCache>,
        uid: Option<TableUid>,
    ) -> Result<Self> {
        let file = fs.open(path).map_err(|error| Error::io(Operation::Open, path, error))?;
        Self::open_file(file, path, cache, uid)
    }

    /// Like [`Self::open`], but takes a file that is already open.
    pub(crate) fn open_file(
        file: Arc<dyn File>,
        path: &Path,
        cache: &Arc<BlockCache>,
        uid: Option<TableUid>,
    ) -> Result<Self> {
        let (source, tail) = Source::open(file, path)?;
        let footer = *source.footer();
        if uid.is_some_and(|uid| uid != footer.uid) {
            return Err(source.corruption(footer.size, "the table has an unexpected uid"));
        }

        let properties = open_properties(&source, &tail)?;
        let range_deletions = open_range_deletions(&source, &tail)?;
        let index = open_index(&source, &tail, &properties)?;
        let index_bytes = match &index {
            Index::Empty => 0,
            Index::Unpartitioned(index) | Index::Partitioned(index) => index.memory_bytes(),
        };

        let data = Slots::new(cache, properties.data_blocks, Priority::Data);
        let filter = Slots::new(cache, properties.filter.pieces(), Priority::Meta);
        let index_pieces = Slots::new(cache, properties.index_pieces, Priority::Meta);
        let slots_bytes = data.memory_bytes() + filter.memory_bytes() + index_pieces.memory_bytes();
        let bytes = size_of::<Self>() + index_bytes + slots_bytes + range_deletions.memory_bytes();

        Ok(Self {
            source,
            properties,
            index,
            range_deletions,
            data,
            filter,
            index_pieces,
            lookups: Arc::clone(cache.lookups()),
            _pinned: cache.pin(bytes),
        })
    }

    /// Returns the properties of the table.
    pub(crate) const fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Returns the table's range deletions. Lookups do not apply them, because they also hide
    /// entries in other tables.
    pub(crate) const fn range_deletions(&self) -> &RangeDeletions {
        &self.range_deletions
    }

    /// Calls `visit` with the newest entry of `key` visible at `at`, which may be a tombstone.
    /// Returns false if there is no such entry. `hash` is the hash of `key`. `visit` should return
    /// quickly, because the block cannot be freed while it runs.
    #[inline]
    pub(crate) fn get(
        &self,
        key: &[u8],
        hash: KeyHash,
        at: Seqno,
        visit: impl FnOnce(InternalEntry<'_>),
    ) -> Result<bool> {
        let sample = self.lookups.sample();
        if !self.may_contain(hash)? {
            sample.inspect(|lookups| lookups.count_filtered());
            return Ok(false);
        }
        let target = Ordinal::seek(at);
        let Some(place) = self.locate(key, target)? else { return Ok(false) };
        let (cached, found) = if let Some(block) = self.data.get(place.number) {
            (true, self.get_in(&block, key, hash, at, visit)?)
        } else {
            let block = self.read_data(place)?;
            (false, self.get_in(block.block(), key, hash, at, visit)?)
        };
        sample.inspect(|lookups| lookups.count_passed(cached, found));
        Ok(found)
    }

    #[inline]
    fn get_in(
        &self,
        block: &DataBlock,
        key: &[u8],
        hash: KeyHash,
        at: Seqno,
        visit: impl FnOnce(InternalEntry<'_>),
    ) -> Result<bool> {
        match block.find(key, hash, Ordinal::seek(at)) {
            BlockLookup::At(index) => {
                visit(block.entry(index, key));
                Ok(true)
            }
            BlockLookup::Nothing => Ok(false),
            BlockLookup::MaybeInNextBlock => self.get_from_next_block(key, at, visit),
        }
    }

    /// Continues a lookup in the next block. This is rare, so it simply uses a cursor.
    #[cold]
    fn get_from_next_block(
        &self,
        key: &[u8],
        at: Seqno,
        visit: impl FnOnce(InternalEntry<'_>),
    ) -> Result<bool> {
        let mut cursor = TableCursor::new(self, Access::Point, KeyRange::ALL);
        cursor.seek(key, at)?;
        match cursor.entry() {
            Some(entry) if entry.key == key => {
                visit(entry);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Returns false if the table definitely has no entry for the key with this hash. Without a
    /// Bloom filter, returns true unless the table has no entries.
    #[inline]
    pub(crate) fn may_contain(&self, hash: KeyHash) -> Result<bool> {
        let shape = self.properties.filter;
        if shape.lines == 0 {
            return Ok(self.properties.data_blocks > 0);
        }
        let (piece, line) = shape.locate_line(hash);
        if let Some(piece) = self.filter.get(piece) {
            return Ok(piece.may_contain(line, hash, shape.probes));
        }
        let piece = self.filter_piece(piece)?;
        Ok(piece.block().may_contain(line, hash, shape.probes))
    }

    /// Returns an unpositioned cursor over the entries whose user keys are in `range`. `table` is
    /// an `Arc<Table>`, or a reference for a short-lived cursor.
    pub(crate) fn cursor<T: std::ops::Deref<Target = Self>>(
        table: T,
        access: Access,
        range: KeyRange<'_>,
    ) -> TableCursor<T> {
        TableCursor::new(table, access, range)
    }

    /// Returns the data block that may hold the first entry at or after (`key`, `target`), see
    /// [`IndexBlock::find`].
    #[inline]
    fn locate(&self, key: &[u8], target: Ordinal) -> Result<Option<BlockHandle>> {
        match &self.index {
            Index::Empty => Ok(None),
            Index::Unpartitioned(index) => Ok(Some(index.handle(index.find(key, target)))),
            Index::Partitioned(top) => {
                let place = top.handle(top.find(key, target));
                let held = self.index_pieces.get(place.number);
                let place = if let Some(piece) = held {
                    piece.handle(piece.find(key, target))
                } else {
                    let piece = self.index_piece(place)?;
                    piece.block().handle(piece.block().find(key, target))
                };
                Ok(Some(place))
            }
        }
    }

    pub(super) const fn source(&self) -> &Source {
        &self.source
    }

    pub(super) const fn index(&self) -> &Index {
        &self.index
    }

    pub(super) const fn data(&self) -> &Slots<DataBlock> {
        &self.data
    }

    #[cold]
    fn read_data(&self, place: BlockHandle) -> Result<Arc<CachedBlock<DataBlock>>> {
        self.data.get_or_read(place.number, || {
            let block = self.source.read_data(place)?;
            let bytes = block.memory_bytes();
            Ok((block, bytes))
        })
    }

    /// Returns an index partition, reading it from the file on a cache miss.
    pub(super) fn index_piece(&self, place: BlockHandle) -> Result<Arc<CachedBlock<IndexBlock>>> {
        self.index_pieces.get_or_read(place.number, || {
            let payload = self.source.read(place.offset, place.offset + place.bytes)?;
            let corruption = |reason| self.source.corruption(place.offset, reason);
            let piece = IndexBlock::parse(payload).map_err(corruption)?;
            let footer = self.source.footer();
            check_data_handles(&piece, footer.filter, self.properties.data_blocks)
                .map_err(corruption)?;
            let bytes = piece.memory_bytes();
            Ok((piece, bytes))
        })
    }

    /// Returns a Bloom filter partition, reading it from the file on a cache miss.
    pub(super) fn filter_piece(&self, number: u32) -> Result<Arc<CachedBlock<FilterPiece>>> {
        self.filter.get_or_read(number, || {
            let shape = self.properties.filter;
            let full = (shape.piece_bytes(0) + SEAL_BYTES) as u64;
            let start = u64::from(self.source.footer().filter) + u64::from(number) * full;
            let end = start + (shape.piece_bytes(number) + SEAL_BYTES) as u64;
            let offset = |at| u32::try_from(at).expect("the filter was found to fit its section");
            let start = offset(start);
            let payload = self.source.read(start, offset(end))?;
            let piece = FilterPiece::parse(shape, number, payload)
                .map_err(|reason| self.source.corruption(start, reason))?;
            let bytes = piece.memory_bytes();
            Ok((piece, bytes))
        })
    }
}

fn open_properties(source: &Source, tail: &Tail) -> Result<Properties> {
    let footer = source.footer();
    let (start, end) = (footer.properties, footer.size - 64);
    let corruption = |reason| source.corruption(start, reason);
    if end - start > PROPERTIES_BYTES_MAX {
        return Err(corruption(format!("properties block of {} bytes is too large", end - start)));
    }
    let payload = source.read_with_tail(tail, start, end)?;
    let properties = Properties::decode(&payload).map_err(corruption)?;
    check_properties(source, &properties).map_err(corruption)?;
    Ok(properties)
}

/// Checks that the sections have the sizes that the properties imply.
fn check_properties(source: &Source, properties: &Properties) -> Result<(), TableCorruption> {
    let footer = source.footer();
    if properties.data_blocks > footer.filter / DATA_BLOCK_BYTES_MIN {
        let (blocks, bytes) = (properties.data_blocks, footer.filter);
        return Err(format!("{blocks} data blocks cannot fit in {bytes} bytes"));
    }

    let shape = properties.filter;
    let pieces = u64::from(shape.pieces()) * SEAL_BYTES as u64;
    let filter_bytes = u64::from(shape.lines) * 64 + pieces;
    if u64::from(footer.range_deletions - footer.filter) != filter_bytes {
        return Err(format!(
            "the filter's size of {} cache lines does not match the size of the table's filter section",
            shape.lines
        ));
    }

    let index_bytes = footer.properties - footer.index;
    if properties.index_top < footer.index
        || properties.index_top > footer.properties
        || properties.index_pieces > index_bytes / SEAL_BYTES_U32
        || (properties.index_pieces == 0) != (properties.index_top == footer.index)
        || (properties.data_blocks == 0) != (index_bytes == 0)
        || (properties.data_blocks == 0) != (footer.filter == 0)
    {
        return Err("the table's properties do not match the size of its index section".to_owned());
    }

    let has_range_deletions = footer.index > footer.range_deletions;
    if has_range_deletions != (properties.range_deletions > 0) {
        return Err("the table's range deletion count does not match the size of its range deletion section".to_owned());
    }
    Ok(())
}

fn open_range_deletions(source: &Source, tail: &Tail) -> Result<RangeDeletions> {
    let (start, end) = (source.footer().range_deletions, source.footer().index);
    if start == end {
        return Ok(RangeDeletions::default());
    }
    let payload = source.read_with_tail(tail, start, end)?;
    RangeDeletions::decode(&payload).map_err(|reason| source.corruption(start, reason))
}

fn open_index(source: &Source, tail: &Tail, properties: &Properties) -> Result<Index> {
    let footer = source.footer();
    if properties.data_blocks == 0 {
        return Ok(Index::Empty);
    }
    let (start, end) = (properties.index_top, footer.properties);
    let corruption = |reason: TableCorruption| source.corruption(start, reason);
    let payload = source.read_with_tail(tail, start, end)?;
    let index = IndexBlock::parse(payload).map_err(corruption)?;
    let cut = properties.index_pieces > 0;
    let (blocks, from, to) = if cut {
        (properties.index_pieces, footer.index, properties.index_top)
    } else {
        (properties.data_blocks, 0, footer.filter)
    };
    let complete = index.first() == 0
        && index.len() == blocks as usize
        && index.handle(0).offset == from
        && index.end() == to;
    if !complete {
        return Err(corruption("the table's index does not list all data blocks".to_owned()));
    }
    Ok(if cut { Index::Partitioned(index) } else { Index::Unpartitioned(index) })
}

/// Checks that an index partition points only to existing data blocks.
fn check_data_handles(
    piece: &IndexBlock,
    data_end: u32,
    blocks: u32,
) -> Result<(), TableCorruption> {
    let after = u64::from(piece.first()) + piece.len() as u64;
    if piece.end() > data_end || after > u64::from(blocks) {
        return Err("an index partition points past the data blocks".to_owned());
    }
    Ok(())
}

const _: () = assert!(PIECE_LINES as usize * 64 < PAYLOAD_BYTES_MAX, "filter pieces fit a block");
