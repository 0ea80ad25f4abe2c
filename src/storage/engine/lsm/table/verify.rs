//! Verifies an entire SSTable, including the invariants that lookups assume but do not check:
//! entries are sorted, separators lie between their blocks, the Bloom filter contains every key,
//! and the properties match the content. Used by operators, backups and tests. Bypasses the block
//! cache.

use super::block::{BlockLookup, DataBlock};
use super::filter::FilterPiece;
use super::format::{SEAL_BYTES, TableCorruption};
use super::index::{BlockHandle, IndexBlock};
use super::properties::Properties;
use super::range_deletions::RangeDeletions;
use super::reader::{Index, Table};
use super::source::{Access, Readahead};
use crate::engine::Result;
use crate::engine::lsm::key::{KeyHash, Ordinal};

impl Table {
    /// Reads the whole table and checks its checksums and invariants. Returns the first corruption
    /// found.
    pub(crate) fn verify(&self) -> Result<()> {
        let (source, footer) = (self.source(), *self.source().footer());
        source.check_footer()?;
        let payload = source.read(footer.properties, footer.size - 64)?;
        let wrong = |reason: TableCorruption| source.corruption(footer.properties, reason);
        if Properties::decode(&payload).map_err(wrong)? != *self.properties() {
            return Err(wrong("the properties changed since the table was opened".to_owned()));
        }
        let range_deletions = self.verify_range_deletions()?;
        let mut walk = Walk::new(self, self.read_filter()?);
        self.verify_index(&mut walk)?;
        walk.seen.add_range_deletions(&range_deletions);
        let (seen, stated) = (walk.seen, self.properties());
        if seen == *stated {
            return Ok(());
        }
        Err(wrong(format!("incorrect properties: stored {stated:?}, computed {seen:?}")))
    }

    /// Verifies the checksums of everything except the data blocks, and returns a `ChecksumPass`
    /// that verifies the data blocks. Unlike [`Self::verify`], the pass is incremental and does not
    /// inspect entries.
    pub(crate) fn start_checksum_pass(&self) -> Result<ChecksumPass> {
        let (source, footer) = (self.source(), self.source().footer());
        source.check_footer()?;
        source.read(footer.properties, footer.size - 64)?;
        self.verify_range_deletions()?;
        self.read_filter()?;

        Ok(ChecksumPass {
            metadata_bytes: u64::from(footer.size - footer.filter),
            blocks: self.data_blocks()?.into_iter(),
            readahead: Readahead::new(Access::Sequential),
        })
    }

    /// Reads the index from the file, and returns the handles of all data blocks.
    pub(super) fn data_blocks(&self) -> Result<Vec<BlockHandle>> {
        let (source, footer) = (self.source(), self.source().footer());
        let children = |start: u32, end: u32| -> Result<Vec<BlockHandle>> {
            let index = IndexBlock::parse(source.read(start, end)?)
                .map_err(|reason| source.corruption(start, reason))?;
            if index.end() > start {
                return Err(source.corruption(
                    start,
                    "the index block refers to data beyond the index block's start offset",
                ));
            }
            Ok((0..index.len()).map(|number| index.handle(number)).collect())
        };

        let top = || children(self.properties().index_top, footer.properties);
        let mut blocks = Vec::new();
        match self.index() {
            Index::Empty => {}
            Index::Unpartitioned(_) => blocks = top()?,
            Index::Partitioned(_) => {
                for piece in top()? {
                    blocks.extend(children(piece.offset, piece.offset + piece.bytes)?);
                }
            }
        }

        if blocks.iter().any(|block| block.offset + block.bytes > footer.filter) {
            return Err(source.corruption(footer.index, "the index points past the data blocks"));
        }
        Ok(blocks)
    }

    fn verify_range_deletions(&self) -> Result<RangeDeletions> {
        let (source, footer) = (self.source(), self.source().footer());
        let (start, end) = (footer.range_deletions, footer.index);
        if start == end {
            return Ok(RangeDeletions::default());
        }
        let payload = source.read(start, end)?;
        RangeDeletions::decode(&payload).map_err(|reason| source.corruption(start, reason))
    }

    fn read_filter(&self) -> Result<Vec<FilterPiece>> {
        let source = self.source();
        let shape = self.properties().filter;
        let mut start = source.footer().filter;
        let mut pieces = Vec::new();
        for number in 0..shape.pieces() {
            let bytes = u32::try_from(shape.piece_bytes(number) + SEAL_BYTES);
            let end = start + bytes.expect("a piece is far smaller than 4 GiB");
            let piece = FilterPiece::parse(shape, number, source.read(start, end)?)
                .map_err(|reason| source.corruption(start, reason))?;
            pieces.push(piece);
            start = end;
        }
        Ok(pieces)
    }

    fn verify_index(&self, walk: &mut Walk<'_>) -> Result<()> {
        let source = self.source();
        let read = |start: u32, end: u32| {
            IndexBlock::parse(source.read(start, end)?)
                .map_err(|reason| source.corruption(start, reason))
        };
        let top_start = self.properties().index_top;
        let top_end = source.footer().properties;

        match self.index() {
            Index::Empty => Ok(()),
            Index::Unpartitioned(_) => walk.add_blocks(&read(top_start, top_end)?, top_start),
            Index::Partitioned(_) => {
                let top = read(top_start, top_end)?;
                for number in 0..top.len() {
                    let BlockHandle { offset, bytes, .. } = top.handle(number);
                    let piece = read(offset, offset + bytes)?;
                    if piece.separator(0) != top.separator(number) {
                        return Err(source.corruption(offset, "top-level index key mismatch"));
                    }
                    walk.add_blocks(&piece, offset)?;
                    walk.seen.index_pieces += 1;
                }
                Ok(())
            }
        }
    }
}

/// An incremental verification of the checksums of a table's data blocks.
pub(crate) struct ChecksumPass {
    /// Size of the table's metadata sections, which were verified when the pass started. The first
    /// call to `step` includes this size in its result, and resets this field to zero.
    metadata_bytes: u64,
    blocks: std::vec::IntoIter<BlockHandle>,
    readahead: Readahead,
}

impl ChecksumPass {
    /// Verifies blocks of `table` until they total `bytes_max`. Returns the bytes verified since
    /// the previous step, which is 0 at the end of the table.
    pub(crate) fn step(&mut self, table: &Table, bytes_max: u64) -> Result<u64> {
        let mut bytes = std::mem::take(&mut self.metadata_bytes);
        while bytes < bytes_max
            && let Some(block) = self.blocks.next()
        {
            self.readahead.read(table.source(), block)?;
            self.readahead.visited(block);
            bytes += u64::from(block.bytes);
        }
        Ok(bytes)
    }
}

/// One pass over the data blocks in order.
struct Walk<'a> {
    table: &'a Table,
    filter: Vec<FilterPiece>,
    readahead: Readahead,
    /// The properties recomputed from the entries so far.
    seen: Properties,
    last: Option<(Vec<u8>, Ordinal)>,
    /// Where the next data block must begin.
    position: u32,
}

impl<'a> Walk<'a> {
    fn new(table: &'a Table, filter: Vec<FilterPiece>) -> Self {
        let stated = table.properties();
        // Copy the stored values of properties that the walk cannot recompute.
        let seen = Properties {
            dense_blocks: stated.dense_blocks,
            filter: stated.filter,
            index_top: stated.index_top,
            ..Properties::empty()
        };
        let readahead = Readahead::new(Access::Sequential);
        Self { table, filter, readahead, seen, last: None, position: 0 }
    }

    fn add_blocks(&mut self, index: &IndexBlock, index_offset: u32) -> Result<()> {
        let source = self.table.source();
        for number in 0..index.len() {
            let place = index.handle(number);
            if place.offset != self.position || place.number != self.seen.data_blocks {
                let reason = format!("data block {} has a wrong offset or number", place.number);
                return Err(source.corruption(index_offset, reason));
            }
            let end = place.offset.checked_add(place.bytes);
            let Some(end) = end.filter(|&end| end <= source.footer().filter) else {
                return Err(
                    source.corruption(index_offset, "the index points past the data blocks")
                );
            };

            let block = self.readahead.read(source, place)?;
            self.readahead.visited(place);
            let corruption = |reason| source.corruption(place.offset, reason);
            self.check_separator(&block, &index.separator(number)).map_err(corruption)?;
            for entry in 0..block.len() {
                self.add_entry(&block, entry).map_err(corruption)?;
            }

            self.seen.data_blocks += 1;
            self.position = end;
        }
        Ok(())
    }

    fn check_separator(
        &self,
        block: &DataBlock,
        separator: &(Vec<u8>, Ordinal),
    ) -> Result<(), TableCorruption> {
        let after_last = self.last.as_ref().is_none_or(|last| last < separator);
        if after_last && block.compare(0, &separator.0, separator.1).is_ge() {
            return Ok(());
        }
        Err("the index separator does not lie between this block and the previous block".to_owned())
    }

    fn add_entry(&mut self, block: &DataBlock, index: usize) -> Result<(), TableCorruption> {
        let (prefix, suffix) = block.key(index);
        let key = [prefix, suffix].concat();
        let entry = block.entry(index, &key);
        let place = (key.clone(), entry.ordinal());
        if self.last.as_ref().is_some_and(|last| *last >= place) {
            return Err(format!("entry {index} is out of order"));
        }

        let hash = KeyHash::of(&key);
        let first_of_key = self.last.as_ref().is_none_or(|(last, _)| *last != key);
        // Check that a point lookup finds the entry.
        let found = block.find(&key, hash, entry.ordinal());
        if found != BlockLookup::At(index) {
            return Err(format!("entry {index} is not found by a lookup of its key"));
        }

        let shape = self.seen.filter;
        if shape.lines > 0 {
            let (piece, line) = shape.locate_line(hash);
            if !self.filter[piece as usize].may_contain(line, hash, shape.probes) {
                return Err(format!("the key of entry {index} is missing from the table's filter"));
            }
        }

        self.seen.add_entry(&entry, first_of_key);
        self.last = Some(place);
        Ok(())
    }
}
