//! Estimates the size of a table's key range from a few blocks. The first and the last block are
//! counted, and a sample stands for the blocks between them.

use std::ops::{Deref, Range};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::TableCursor;
use crate::engine::lsm::key::Ordinal;
use crate::engine::lsm::table::block::DataBlock;
use crate::engine::lsm::table::index::BlockHandle;
use crate::engine::lsm::table::reader::{Index, Table};
use crate::engine::{RangeSize, Result};

/// The most blocks in the sample for an uncompressed size.
const SAMPLE_BLOCKS: usize = 4;

impl<T: Deref<Target = Table>> TableCursor<T> {
    /// Estimates the stored size of the entries within bounds. The sample is the second block, which
    /// a scan of the range needs too.
    pub(crate) fn approximate_size(mut self) -> Result<RangeSize> {
        let last = self.locate_upper()?;
        let first = Self::locate(&self.table, &mut self.piece, &self.lower, Ordinal::FIRST)?;
        let (Some(first), Some(last)) = (first, last) else { return Ok(RangeSize::default()) };

        let mut size = self.stored_size_within(first)?;
        if let Some(second) = self.block_handle(first.number.checked_add(1))?
            && second.number < last.number
        {
            let blocks = u64::from(last.number - second.number);
            let entries = self.stored_size_within(second)?.entries * blocks;
            size.add(RangeSize {
                entries,
                bytes: last.offset.saturating_sub(second.offset).into(),
            });
        }
        if first.number < last.number {
            size.add(self.stored_size_within(last)?);
        }
        Ok(size)
    }

    /// Estimates the uncompressed size of the entries within bounds. The sample is systematic with a
    /// pseudo-random start, so the errors of many ranges cancel even if they start with similar rows.
    pub(crate) fn approximate_uncompressed_size(mut self) -> Result<RangeSize> {
        let last = self.locate_upper()?;
        let last_piece = self.piece_number();
        let first = Self::locate(&self.table, &mut self.piece, &self.lower, Ordinal::FIRST)?;
        let (Some(first), Some(last)) = (first, last) else { return Ok(RangeSize::default()) };

        let mut size = self.uncompressed_size_within(first)?;
        if last.number.saturating_sub(first.number) > 1 {
            let pieces = self.piece_number()..last_piece + 1;
            size.add(self.uncompressed_size_between(first, last, pieces)?);
        }
        if first.number < last.number {
            size.add(self.uncompressed_size_within(last)?);
        }
        Ok(size)
    }

    /// Returns the share of `block` that is within bounds.
    fn stored_size_within(&mut self, block: BlockHandle) -> Result<RangeSize> {
        let entries = self.enter(block)?.len();
        let size = RangeSize { entries: entries as u64, bytes: block.bytes.into() };
        Ok(size.scaled(entries, self.within.len()))
    }

    /// Counts the entries of `block` that are within bounds.
    fn uncompressed_size_within(&mut self, block: BlockHandle) -> Result<RangeSize> {
        self.enter(block)?;
        let block = self.block.as_ref().expect("the cursor has entered the block").block();
        Ok(uncompressed_size(block, self.within.clone()))
    }

    /// Estimates the blocks after `first` and before `last`, which the index partitions `pieces` list.
    fn uncompressed_size_between(
        &mut self,
        first: BlockHandle,
        last: BlockHandle,
        pieces: Range<usize>,
    ) -> Result<RangeSize> {
        let numbers = first.number as usize + 1..last.number as usize;
        let samples = numbers.len().min(SAMPLE_BLOCKS);
        let hash = xxh3_64_with_seed(&self.lower, last.number.into());
        let start = usize::try_from(hash % numbers.len() as u64).expect("below a length");

        let mut sampled = RangeSize::default();
        let mut sampled_stored_bytes = 0;
        for sample in 0..samples {
            let position = (start + sample * numbers.len()) / samples;
            let piece = pieces.start + position * pieces.len() / numbers.len();
            let handle = self.nearest_block(numbers.start + position, piece)?;

            let block = self.enter(handle)?;
            sampled.add(uncompressed_size(block, 0..block.len()));
            sampled_stored_bytes += u64::from(handle.bytes);
        }
        let mut size = sampled.scaled(samples, numbers.len());

        // The sample probably misses a few huge values among many small ones, but the file offsets
        // include them. The offsets also include the blocks' overhead, which the sample measures.
        let stored_bytes = u64::from(last.offset.saturating_sub(first.offset + first.bytes));
        let content_bytes = sampled.bytes.min(sampled_stored_bytes);
        let bytes_min = stored_bytes.saturating_mul(content_bytes) / sampled_stored_bytes.max(1);
        size.bytes = size.bytes.max(bytes_min);
        Ok(size)
    }

    /// Returns block `number` if the index partition `piece` lists it, and otherwise the nearest block
    /// that the partition lists. Searching for the right partition could read several.
    fn nearest_block(&mut self, number: usize, piece: usize) -> Result<BlockHandle> {
        let table: &Table = &self.table;
        let index = match table.index() {
            Index::Empty => unreachable!("the table has a first and a last block"),
            Index::Unpartitioned(index) => index,
            Index::Partitioned(top) => Self::load_piece(table, &mut self.piece, top, piece)?,
        };

        let nearest = number.saturating_sub(index.first() as usize).min(index.len() - 1);
        Ok(index.handle(nearest))
    }

    /// Returns the number of the current index partition, or 0 if the index is unpartitioned.
    fn piece_number(&self) -> usize {
        self.piece.as_ref().map_or(0, |(number, _)| *number)
    }
}

fn uncompressed_size(block: &DataBlock, entries: Range<usize>) -> RangeSize {
    let mut size = RangeSize::default();
    for index in entries {
        let (prefix, suffix) = block.key(index);
        let value = block.entry(index, &[]).value;
        let bytes = prefix.len() + suffix.len() + value.len();
        size.add(RangeSize { entries: 1, bytes: bytes as u64 });
    }
    size
}
