//! A bidirectional, bounded cursor over the entries of an SSTable.
//!
//! The cursor is either on an entry or unpositioned (before the first seek, past either end, or
//! after an error). It checks the bounds once per block rather than per entry, by computing the
//! block's in-bounds index range. The current key is reassembled in a buffer, while the value is
//! borrowed from the block.
//!
//! A cursor pins one block in memory even if the cache evicts it, and holds up to 1 MiB of
//! readahead. Code that creates cursors on behalf of clients must therefore track how many are
//! open, to bound memory use.

mod size;

use std::ops::{Deref, Range};
use std::sync::Arc;

use super::block::DataBlock;
use super::block_builder::BlockBuilder;
use super::format::HUGE_BLOCK_BYTES;
use super::index::{BlockHandle, IndexBlock};
use super::reader::{Index, Table};
use super::source::{Access, Readahead};
use crate::engine::lsm::cache::CachedBlock;
use crate::engine::lsm::key::{InternalEntry, KeyHash, Ordinal};
use crate::engine::{KeyRange, Result, Seqno};

/// Iterates over a key range of a table in either direction. `T` is `Arc<Table>`, or a reference if
/// the table outlives the cursor.
#[derive(Debug)]
pub(crate) struct TableCursor<T> {
    // Immutable.
    table: T,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    defers_huge_values: bool,
    // Current position.
    /// Set while `block` is a stand-in without the value.
    deferred: Option<BlockHandle>,
    readahead: Readahead,
    /// The number and contents of the current index partition, if the index is partitioned.
    piece: Option<(usize, Arc<CachedBlock<IndexBlock>>)>,
    block: Option<Arc<CachedBlock<DataBlock>>>,
    /// The position of the current block among the table's data blocks.
    number: u32,
    /// The indexes of the current block's entries that lie within the cursor's key range.
    within: Range<usize>,
    index: usize,
    // The reassembled key of the current entry.
    key: Vec<u8>,
    bundle: usize,
    prefix_bytes: usize,
}

/// A sentinel which means that the key buffer does not contain a shared key prefix yet.
const NO_BUNDLE: usize = usize::MAX;

/// Copies a block of one entry without its value.
#[cold]
fn without_value(block: &DataBlock) -> DataBlock {
    let key = [block.prefix(0), block.suffix(0)].concat();
    let mut builder = BlockBuilder::new(1, false);
    builder.add(&InternalEntry { value: &[], ..block.entry(0, &key) }, KeyHash::of(&key));

    let mut payload = Vec::new();
    builder.finish(&mut payload);
    DataBlock::parse(payload).expect("the block was just built")
}

impl<T: Deref<Target = Table>> TableCursor<T> {
    /// Creates an unpositioned cursor.
    pub(super) fn new(table: T, access: Access, range: KeyRange<'_>) -> Self {
        Self {
            table,
            lower: range.start.to_vec(),
            // Clamp an inverted range to an equivalent empty range.
            upper: range.end.map(|end| end.max(range.start).to_vec()),
            readahead: Readahead::new(access),
            defers_huge_values: false,
            deferred: None,
            piece: None,
            block: None,
            number: 0,
            within: 0..0,
            index: 0,
            key: Vec::new(),
            bundle: NO_BUNDLE,
            prefix_bytes: 0,
        }
    }

    /// Makes the cursor hold a huge value only after [`Self::load_value`], at the cost of reading it
    /// twice. A merge would otherwise hold one such value for each table of level 0.
    pub(crate) const fn deferring_huge_values(mut self) -> Self {
        self.defers_huge_values = true;
        self
    }

    /// Loads the current entry's value if it was deferred.
    #[inline]
    pub(crate) fn load_value(&mut self) -> Result<()> {
        if let Some(place) = self.deferred
            && self.block.take().is_some()
        {
            self.block = Some(self.read(place)?);
            self.deferred = None;
        }
        Ok(())
    }

    /// Changes the access pattern, starting with the next block read.
    pub(crate) const fn set_access(&mut self, access: Access) {
        self.readahead.access = access;
    }

    /// Returns the current entry.
    #[inline]
    pub(crate) fn entry(&self) -> Option<InternalEntry<'_>> {
        debug_assert!(self.deferred.is_none() || self.block.is_none(), "the value is loaded");
        Some(self.block.as_ref()?.block().entry(self.index, &self.key))
    }

    /// Returns the current user key without reading the value.
    #[inline]
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.block.as_ref().map(|_| &self.key[..])
    }

    /// Returns the current entry's packed seqno and kind, which order the versions of a key.
    #[inline]
    pub(crate) fn ordinal(&self) -> Option<Ordinal> {
        Some(self.block.as_ref()?.block().ordinal(self.index))
    }

    /// Returns the current entry's user key, and its packed seqno and kind.
    #[inline]
    pub(crate) fn internal_key(&self) -> Option<(&[u8], Ordinal)> {
        let block = self.block.as_ref()?.block();
        Some((&self.key, block.ordinal(self.index)))
    }

    /// Moves to the first entry within bounds.
    pub(crate) fn seek_to_first(&mut self) -> Result<bool> {
        self.block = None;
        let place = Self::locate(&self.table, &mut self.piece, &self.lower, Ordinal::FIRST)?;
        let Some(place) = place else { return Ok(false) };
        self.enter(place)?;
        self.move_to_or_after(self.within.start)
    }

    /// Moves to the newest version of `key` visible at `at`, or else to the first entry of a later
    /// key.
    pub(crate) fn seek(&mut self, key: &[u8], at: Seqno) -> Result<bool> {
        if key < &self.lower[..] {
            self.seek_to_first()
        } else {
            self.seek_within(key, Ordinal::seek(at))
        }
    }

    /// True if the table has an entry of `key`, which must be within bounds. Moves the cursor only
    /// if `key` is outside the current block.
    pub(crate) fn contains(&mut self, key: &[u8]) -> Result<bool> {
        if let Some(block) = self.block.as_ref().map(|cached| cached.block())
            && block.compare_key(0, key).is_le()
            && block.compare_key(block.len() - 1, key).is_ge()
        {
            return Ok(block.key_is(block.lower_bound(key, Ordinal::FIRST), key));
        }

        self.seek_within(key, Ordinal::FIRST)?;
        Ok(self.key() == Some(key))
    }

    /// Moves to the last entry within bounds.
    pub(crate) fn seek_to_last(&mut self) -> Result<bool> {
        self.block = None;
        let Some(place) = self.locate_upper()? else { return Ok(false) };
        self.enter(place)?;
        if self.within.is_empty() {
            self.step_back()
        } else {
            Ok(self.move_to(self.within.end - 1))
        }
    }

    /// Moves to the next entry. At the end of the range, returns false and becomes unpositioned.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<bool> {
        let there = self.step_forward()?;
        self.assemble();
        Ok(there)
    }

    /// Moves to the first entry of the next key. At the end of the range, returns false and becomes
    /// unpositioned.
    #[inline]
    pub(crate) fn next_key(&mut self) -> Result<bool> {
        while self.step_forward()? {
            if self.assemble_if_changed() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves to the previous entry. At the start of the range, returns false and becomes
    /// unpositioned.
    #[inline]
    pub(crate) fn prev(&mut self) -> Result<bool> {
        if self.block.is_none() {
            return Ok(false);
        }
        if self.index > self.within.start {
            self.index -= 1;
            self.assemble();
            return Ok(true);
        }
        self.step_back()
    }

    /// Returns the data blocks that contain the ascending file `offsets`, each with the number of
    /// offsets that it contains. Reads only the index, and leaves the cursor unpositioned.
    pub(crate) fn blocks_at(
        &mut self,
        offsets: impl Iterator<Item = u64>,
    ) -> Result<Vec<(BlockHandle, u64)>> {
        self.block = None;
        let (mut offsets, mut blocks) = (offsets.peekable(), Vec::new());
        let mut next = Self::locate(&self.table, &mut self.piece, &[], Ordinal::FIRST)?;
        while let Some(block) = next {
            let end = u64::from(block.offset) + u64::from(block.bytes);
            let count = std::iter::from_fn(|| offsets.next_if(|offset| *offset < end)).count();
            if count > 0 {
                blocks.push((block, count as u64));
            }
            next = self.block_handle(block.number.checked_add(1))?;
        }
        Ok(blocks)
    }

    /// Calls `visit` with each in-bounds entry of `block`, and leaves the cursor unpositioned.
    pub(crate) fn visit_block(
        &mut self,
        block: BlockHandle,
        mut visit: impl FnMut(&InternalEntry<'_>) -> Result<()>,
    ) -> Result<()> {
        self.enter(block)?;
        let visited = self.within.clone().try_for_each(|index| {
            self.move_to(index);
            self.entry().map_or(Ok(()), |entry| visit(&entry))
        });
        self.block = None;
        visited
    }

    /// Returns the last block that may have entries within bounds.
    fn locate_upper(&mut self) -> Result<Option<BlockHandle>> {
        match &self.upper {
            Some(upper) => Self::locate(&self.table, &mut self.piece, upper, Ordinal::FIRST),
            None => self.last_block_handle(),
        }
    }

    fn seek_within(&mut self, key: &[u8], target: Ordinal) -> Result<bool> {
        self.block = None;
        let place = Self::locate(&self.table, &mut self.piece, key, target)?;
        let Some(place) = place else { return Ok(false) };
        let index = self.enter(place)?.lower_bound(key, target).max(self.within.start);
        self.move_to_or_after(index)
    }

    /// Moves to entry `index` of the current block or, if `index` is past the block's in-bounds
    /// entries, to the first entry of a later block.
    fn move_to_or_after(&mut self, index: usize) -> Result<bool> {
        if index < self.within.end {
            return Ok(self.move_to(index));
        }
        let there = self.enter_next()?;
        self.assemble();
        Ok(there)
    }

    fn move_to(&mut self, index: usize) -> bool {
        self.index = index;
        self.assemble();
        true
    }

    /// Moves to the next entry without reassembling its key.
    #[inline]
    fn step_forward(&mut self) -> Result<bool> {
        self.index += 1;
        if self.block.is_some() && self.index < self.within.end {
            return Ok(true);
        }
        self.enter_next()
    }

    /// Moves to the first in-bounds entry of the following blocks without reassembling its key.
    fn enter_next(&mut self) -> Result<bool> {
        while let Some(block) = self.block.take() {
            if self.within.end < block.block().len() {
                break;
            }
            let Some(place) = self.block_handle(self.number.checked_add(1))? else { break };
            self.enter(place)?;
            if !self.within.is_empty() {
                self.index = self.within.start;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves to the last in-bounds entry of the preceding blocks.
    fn step_back(&mut self) -> Result<bool> {
        while self.block.take().is_some() {
            if self.within.start > 0 {
                break;
            }
            let Some(place) = self.block_handle(self.number.checked_sub(1))? else { break };
            self.enter(place)?;
            if !self.within.is_empty() {
                return Ok(self.move_to(self.within.end - 1));
            }
        }
        Ok(false)
    }

    /// Loads a block and makes it current. On error, the cursor becomes unpositioned.
    fn enter(&mut self, place: BlockHandle) -> Result<&DataBlock> {
        self.block = None;
        self.deferred = None;
        let mut block = self.read(place)?;
        if self.defers_huge_values
            && block.block().len() == 1
            && block.block().memory_bytes() > HUGE_BLOCK_BYTES
        {
            block = Arc::new(CachedBlock::new(without_value(block.block())));
            self.deferred = Some(place);
        }

        self.readahead.visited(place);
        self.number = place.number;
        self.bundle = NO_BUNDLE;
        self.within = self.in_bounds_entries(block.block());
        Ok(self.block.insert(block).block())
    }

    fn read(&mut self, place: BlockHandle) -> Result<Arc<CachedBlock<DataBlock>>> {
        let table: &Table = &self.table;
        let readahead = &mut self.readahead;
        if matches!(readahead.access, Access::Point | Access::Scan) {
            return table.data().get_or_read(place.number, || {
                let block = readahead.read(table.source(), place)?;
                let bytes = block.memory_bytes();
                Ok((block, bytes))
            });
        }
        if readahead.access == Access::Hidden
            && let Some(block) = table.data().get_owned(place.number)
        {
            return Ok(block);
        }
        Ok(Arc::new(CachedBlock::new(readahead.read(table.source(), place)?)))
    }

    /// Returns the entries of a block that lie within the bounds.
    fn in_bounds_entries(&self, block: &DataBlock) -> Range<usize> {
        let before = |bound: &[u8]| block.lower_bound(bound, Ordinal::FIRST);
        let start = if block.compare_key(0, &self.lower).is_ge() { 0 } else { before(&self.lower) };
        let end = match &self.upper {
            Some(upper) if block.compare_key(block.len() - 1, upper).is_ge() => before(upper),
            _ => block.len(),
        };
        start..end.max(start)
    }

    /// Reassembles the current key. Returns true if it differs from the previously assembled key.
    #[inline]
    fn assemble_if_changed(&mut self) -> bool {
        let Some(block) = &self.block else { return false };
        let block = block.block();
        if block.bundle(self.index) != self.bundle {
            let is_other = !block.key_is(self.index, &self.key);
            self.assemble();
            return is_other;
        }
        let suffix = block.suffix(self.index);
        let last = &self.key[self.prefix_bytes..];
        // Check one byte first, because adjacent keys usually differ right after their common
        // prefix.
        if suffix.first() == last.first() && suffix == last {
            return false;
        }
        self.key.truncate(self.prefix_bytes);
        self.key.extend_from_slice(suffix);
        true
    }

    /// Rebuilds the current prefix-compressed key from its shared prefix and its own suffix.
    #[inline]
    fn assemble(&mut self) {
        let Some(block) = &self.block else { return };
        let block = block.block();
        let bundle = block.bundle(self.index);
        if bundle != self.bundle {
            let prefix = block.prefix(bundle);
            self.key.clear();
            self.key.extend_from_slice(prefix);
            self.bundle = bundle;
            self.prefix_bytes = prefix.len();
        }
        self.key.truncate(self.prefix_bytes);
        self.key.extend_from_slice(block.suffix(self.index));
    }

    /// Returns the data block in which to search for (`key`, `target`), as [`IndexBlock::find`]
    /// does.
    fn locate(
        table: &Table,
        piece: &mut Option<(usize, Arc<CachedBlock<IndexBlock>>)>,
        key: &[u8],
        target: Ordinal,
    ) -> Result<Option<BlockHandle>> {
        match table.index() {
            Index::Empty => Ok(None),
            Index::Unpartitioned(index) => Ok(Some(index.handle(index.find(key, target)))),
            Index::Partitioned(top) => {
                let piece = Self::load_piece(table, piece, top, top.find(key, target))?;
                Ok(Some(piece.handle(piece.find(key, target))))
            }
        }
    }

    /// Returns the handle of data block `number`, or `None` if it does not exist. The block must be
    /// adjacent to the current block, or be the table's last block.
    fn block_handle(&mut self, number: Option<u32>) -> Result<Option<BlockHandle>> {
        let table: &Table = &self.table;
        let blocks = table.properties().data_blocks;
        let Some(number) = number.filter(|&number| number < blocks) else { return Ok(None) };
        let top = match table.index() {
            Index::Empty => return Ok(None),
            Index::Unpartitioned(index) => return Ok(Some(index.handle(number as usize))),
            Index::Partitioned(top) => top,
        };
        let at = match &self.piece {
            Some((at, piece)) if number < piece.block().first() => at.saturating_sub(1),
            Some((at, piece)) if number >= piece.block().after() => at + 1,
            Some((at, _)) => *at,
            None => top.len() - 1,
        };
        let at = at.min(top.len() - 1);
        let piece = Self::load_piece(table, &mut self.piece, top, at)?;
        if (piece.first()..piece.after()).contains(&number) {
            return Ok(Some(piece.handle((number - piece.first()) as usize)));
        }
        let offset = top.handle(at).offset;
        Err(table.source().corruption(offset, format!("data block {number} is not in the index")))
    }

    fn last_block_handle(&mut self) -> Result<Option<BlockHandle>> {
        let last = self.table.properties().data_blocks.checked_sub(1);
        self.piece = None;
        self.block_handle(last)
    }

    /// Loads index partition `at` and makes it the cursor's current partition.
    fn load_piece<'a>(
        table: &Table,
        current: &'a mut Option<(usize, Arc<CachedBlock<IndexBlock>>)>,
        top: &IndexBlock,
        at: usize,
    ) -> Result<&'a IndexBlock> {
        let piece = match current.take() {
            Some((number, piece)) if number == at => piece,
            _ => table.index_piece(top.handle(at))?,
        };
        Ok(current.insert((at, piece)).1.block())
    }
}
