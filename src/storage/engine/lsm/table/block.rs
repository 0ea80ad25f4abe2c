//! The SSTable data block format and its reader. Entries support stateless random access, so a
//! block can be searched and iterated in either direction.
//!
//! | part | bytes | content |
//! |---|---|---|
//! | values | `values_bytes` | per entry: the expiry (8 bytes, only for a PutTtl), then the value |
//! | keys | `keys_bytes` | per bundle of `1 << bundle_shift` entries: the shared prefix, then each entry's suffix |
//! | ordinals | n x `ordinal_width` | packed ordinal minus `base` |
//! | key ends | (n + bundles) x `offset_width` | end offset of each prefix and suffix within keys |
//! | value ends | n x `offset_width` | end offset of each value within values |
//! | fingerprints | n or 0 | one byte of each key's hash |
//! | trailer | 24 | base u64, n u32, `values_bytes` u32, `keys_bytes` u32, `bundle_shift` u8, `offset_width` u8 (2, 4), `ordinal_width` u8 (0, 1, 2, 4, 8), flags u8 (1: fingerprints) |
//!
//! For example, a block without fingerprints that holds `k1`=`x` at seqno 5 and a deletion of `k2`
//! at seqno 6 consists of values `x`, keys `k` `1` `2`, ordinals (base `0x501`) `0000` `0201`, key
//! ends 1 2 3, value ends 1 1, and the trailer.
//!
//! A **bundle** is a fixed-size group of consecutive entries. Keys are prefix-compressed against
//! their bundle rather than the previous key, so any key can be read as two slices. Keys are stored
//! separately from values, so a search reads no values. Everything a search needs is contiguous at
//! the end of the block, usually in one page, which matters because in a large block cache each
//! page touched costs a TLB miss.
//!
//! A **fingerprint** is one byte of a key's hash. A point lookup compares eight fingerprints at a
//! time, and each match points to a single entry. By contrast, RocksDB's data block hash index maps
//! a key to a group of 16 entries. With 1.25 slots per key, more than half of the keys in that
//! index collide with another group and fall back to binary search.
//!
//! [`DataBlock::parse`] validates the structure once, so that later accesses stay in bounds for any
//! input. It does not check key order, which is left to [`Table::verify`](super::Table::verify).

use std::cmp::Ordering;

use super::format::TableCorruption;
use crate::engine::lsm::key::{InternalEntry, KeyHash, Kind, Ordinal};
use crate::util::coding::Cursor;
use crate::util::time::Timestamp;

/// Size of the trailer.
pub(crate) const TRAILER_BYTES: usize = 24;

/// Size of the expiry that precedes a PutTtl value.
pub(crate) const EXPIRY_BYTES: usize = 8;

/// Flag: the block has fingerprints.
pub(crate) const MASK_FINGERPRINTS: u8 = 1;

/// Returns the byte of a key's hash that a data block stores to speed up lookups. The Bloom filter
/// remixes the hash by multiplication, so the two checks use different bits.
pub(crate) const fn fingerprint(hash: KeyHash) -> u8 {
    hash.0.to_le_bytes()[0]
}

/// The result of a point lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockLookup {
    /// The index of the key's newest visible entry.
    At(usize),
    /// The key has no visible entry in this block or the next.
    Nothing,
    /// The block ends with versions of the key that are too new for the read. Older versions may
    /// follow in the next block.
    MaybeInNextBlock,
}

/// A validated data block.
#[derive(Debug)]
pub(crate) struct DataBlock {
    bytes: Vec<u8>,
    base: u64,
    // The fields are narrow so that the struct fits in one or two cache lines.
    len: u32,
    keys: u32,
    ordinals: u32,
    key_ends: u32,
    value_ends: u32,
    fingerprints: u32,
    bundle_shift: u8,
    ordinal_width: u8,
    wide: bool,
    fingerprinted: bool,
}

impl DataBlock {
    /// Validates the layout of a payload and takes ownership of it. Does not allocate.
    pub(crate) fn parse(bytes: Vec<u8>) -> Result<Self, TableCorruption> {
        let block = Self::parse_trailer(bytes)
            .ok_or("data block trailer is invalid or does not match its size")?;
        block.check_offsets()?;
        Ok(block)
    }

    fn parse_trailer(bytes: Vec<u8>) -> Option<Self> {
        let body = bytes.len().checked_sub(TRAILER_BYTES)?;
        let mut cursor = Cursor::new(&bytes[body..]);
        let base = cursor.u64()?;
        let len = cursor.u32()? as usize;
        let keys = cursor.u32()? as usize;
        let ordinals = keys.checked_add(cursor.u32()? as usize)?;
        let bundle_shift = cursor.u8()?;
        let offset_width = usize::from(cursor.u8()?);
        let ordinal_width = cursor.u8()?;
        let flags = cursor.u8()?;

        let sound = len > 0
            && bundle_shift <= 7
            && matches!(offset_width, 2 | 4)
            && matches!(ordinal_width, 0 | 1 | 2 | 4 | 8)
            && flags <= MASK_FINGERPRINTS;
        if !sound {
            return None;
        }

        let fingerprinted = flags & MASK_FINGERPRINTS != 0;
        let pieces = len + ((len - 1) >> bundle_shift) + 1;
        let key_ends = ordinals.checked_add(len.checked_mul(usize::from(ordinal_width))?)?;
        let value_ends = key_ends.checked_add(pieces.checked_mul(offset_width)?)?;
        let fingerprints = value_ends.checked_add(len.checked_mul(offset_width)?)?;
        let end = fingerprints.checked_add(if fingerprinted { len } else { 0 })?;
        if end != body {
            return None;
        }

        let narrow = |position: usize| u32::try_from(position).ok();
        Some(Self {
            base,
            len: narrow(len)?,
            keys: narrow(keys)?,
            ordinals: narrow(ordinals)?,
            key_ends: narrow(key_ends)?,
            value_ends: narrow(value_ends)?,
            fingerprints: narrow(fingerprints)?,
            bundle_shift,
            ordinal_width,
            wide: offset_width == 4,
            fingerprinted,
            bytes,
        })
    }

    /// Checks the invariants that the accessors rely on. Key and value end offsets must never
    /// decrease, and the last offset must equal the size of its section. Entry kinds must be valid,
    /// and PutTtl values must be long enough to contain an expiry time.
    fn check_offsets(&self) -> Result<(), TableCorruption> {
        let [keys, ordinals, key_ends, value_ends, fingerprints] =
            [self.keys, self.ordinals, self.key_ends, self.value_ends, self.fingerprints]
                .map(|at| at as usize);
        self.check_ends("key piece", &self.bytes[key_ends..value_ends], ordinals - keys)?;
        self.check_ends("value", &self.bytes[value_ends..fingerprints], keys)?;
        self.check_kinds()
    }

    /// Checks that the offsets in `ends` never decrease and that the last equals `end`. `part`
    /// names the items in error messages.
    fn check_ends(&self, part: &str, ends: &[u8], end: usize) -> Result<(), TableCorruption> {
        let last = if self.wide {
            last_if_sorted(ends.as_chunks().0.iter().map(|end| u32::from_le_bytes(*end)))
        } else {
            last_if_sorted(ends.as_chunks().0.iter().map(|end| u16::from_le_bytes(*end).into()))
        };
        match last {
            Ok(last) if last as usize == end => Ok(()),
            Ok(_) => {
                Err(format!("the last {part} of a data block does not end at its section's end"))
            }
            Err(index) => Err(format!("{part} {index} of a data block ends before it begins")),
        }
    }

    fn check_kinds(&self) -> Result<(), TableCorruption> {
        for index in 0..self.len() {
            match self.checked_ordinal(index).and_then(Ordinal::kind) {
                // A width of zero means that all entries have the same seqno and kind, so checking
                // the first entry is enough.
                Some(Kind::Put | Kind::Delete) if self.ordinal_width == 0 => break,
                Some(Kind::Put | Kind::Delete) => {}
                Some(Kind::PutTtl) if self.stored(index).len() >= EXPIRY_BYTES => {}
                Some(Kind::PutTtl) => {
                    return Err(format!(
                        "value {index} of a data block is too short for its expiry"
                    ));
                }
                Some(Kind::RangeDelete) | None => {
                    return Err(format!("entry {index} of a data block has an unknown kind"));
                }
            }
        }
        Ok(())
    }

    /// Number of entries; never zero.
    pub(crate) const fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the memory usage, in bytes.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + size_of::<Self>()
    }

    /// Returns the index of the bundle (a group of entries that share a stored key prefix) that
    /// contains entry `index`.
    pub(crate) const fn bundle(&self, index: usize) -> usize {
        index >> self.bundle_shift
    }

    /// Returns the key of entry `index` in two parts: the prefix that it shares with neighbouring
    /// entries, and its own suffix.
    #[inline]
    pub(crate) fn key(&self, index: usize) -> (&[u8], &[u8]) {
        (self.prefix(self.bundle(index)), self.suffix(index))
    }

    /// Returns the key prefix shared by a bundle, which is a fixed-size group of consecutive
    /// entries.
    #[inline]
    pub(crate) fn prefix(&self, bundle: usize) -> &[u8] {
        self.key_piece(bundle * ((1 << self.bundle_shift) + 1))
    }

    /// Returns the key of entry `index` without the prefix that it shares with neighbouring
    /// entries.
    #[inline]
    pub(crate) fn suffix(&self, index: usize) -> &[u8] {
        self.key_piece(self.piece(index))
    }

    /// Returns the packed seqno and kind of entry `index`, which order the versions of a key.
    #[inline]
    pub(crate) fn ordinal(&self, index: usize) -> Ordinal {
        Ordinal::from_packed(self.base.wrapping_add(self.ordinal_delta(index)))
    }

    /// Returns entry `index`. The caller passes the entry's reassembled key.
    #[inline]
    pub(crate) fn entry<'a>(&'a self, index: usize, key: &'a [u8]) -> InternalEntry<'a> {
        let ordinal = self.ordinal(index);
        let kind = ordinal.kind().expect("kinds were checked when the block was read");
        let stored = self.stored(index);
        let (expires_at, value) = if kind == Kind::PutTtl {
            let (expiry, value) = stored
                .split_first_chunk()
                .expect("expiry lengths were checked when the block was read");
            (Some(Timestamp::from_millis(u64::from_le_bytes(*expiry))), value)
        } else {
            (None, stored)
        };
        InternalEntry { key, seqno: ordinal.seqno(), kind, expires_at, value }
    }

    /// Returns the stored value of entry `index`, preceded by its expiry if it has one.
    #[inline]
    fn stored(&self, index: usize) -> &[u8] {
        let start = if index == 0 { 0 } else { self.offset(self.value_ends, index - 1) };
        &self.bytes[start..self.offset(self.value_ends, index)]
    }

    /// Finds the newest version of `key` that is visible at `target` (an [`Ordinal::seek`]).
    #[inline]
    pub(crate) fn find(&self, key: &[u8], hash: KeyHash, target: Ordinal) -> BlockLookup {
        let index = if self.fingerprinted {
            match self.find_by_fingerprint(key, fingerprint(hash)) {
                None => return BlockLookup::Nothing,
                Some(newest) if self.ordinal(newest) >= target => return BlockLookup::At(newest),
                Some(_) => self.lower_bound(key, target),
            }
        } else {
            self.lower_bound(key, target)
        };
        if index < self.len() {
            return if self.key_is(index, key) {
                BlockLookup::At(index)
            } else {
                BlockLookup::Nothing
            };
        }
        if self.key_is(self.len() - 1, key) {
            BlockLookup::MaybeInNextBlock
        } else {
            BlockLookup::Nothing
        }
    }

    /// Returns the first entry at or after (`key`, `target`), or `len` if there is none.
    pub(crate) fn lower_bound(&self, key: &[u8], target: Ordinal) -> usize {
        let bundles = self.bundle(self.len() - 1) + 1;
        let first = |bundle: usize| bundle << self.bundle_shift;
        let after =
            partition(0, bundles, |bundle| self.compare(first(bundle), key, target).is_lt());
        let Some(bundle) = after.checked_sub(1) else { return 0 };
        let end = first(after).min(self.len());
        // The first entry of this prefix-compressed group sorts before the search target. If `key`
        // does not start with the group's prefix, the entire group sorts before the target.
        let Some(rest) = key.strip_prefix(self.prefix(bundle)) else { return end };
        partition(first(bundle) + 1, end, |index| {
            self.suffix(index).cmp(rest).then_with(|| self.ordinal(index).cmp(&target)).is_lt()
        })
    }

    /// Compares entry `index` with (`key`, `ordinal`).
    pub(crate) fn compare(&self, index: usize, key: &[u8], ordinal: Ordinal) -> Ordering {
        self.compare_key(index, key).then_with(|| self.ordinal(index).cmp(&ordinal))
    }

    /// Compares the key of entry `index` with `key`.
    pub(crate) fn compare_key(&self, index: usize, key: &[u8]) -> Ordering {
        let (prefix, suffix) = self.key(index);
        match key.split_at_checked(prefix.len()) {
            Some((head, tail)) => prefix.cmp(head).then_with(|| suffix.cmp(tail)),
            // The key is shorter than the prefix, so the prefix alone decides the comparison.
            None => prefix.cmp(key),
        }
    }

    /// True if the key of entry `index` is `key`.
    #[inline]
    pub(crate) fn key_is(&self, index: usize, key: &[u8]) -> bool {
        let (prefix, suffix) = self.key(index);
        prefix.len() + suffix.len() == key.len() && key.ends_with(suffix) && key.starts_with(prefix)
    }

    /// Finds the first entry of `key` by scanning the block's one-byte key hashes.
    #[inline]
    fn find_by_fingerprint(&self, key: &[u8], fingerprint: u8) -> Option<usize> {
        let start = self.fingerprints as usize;
        let fingerprints = &self.bytes[start..start + self.len()];
        let (words, rest) = fingerprints.as_chunks::<8>();
        for (number, word) in words.iter().enumerate() {
            let mut matches = bytes_equal(u64::from_le_bytes(*word), fingerprint);
            while matches != 0 {
                let index = number * 8 + (matches.trailing_zeros() / 8) as usize;
                if self.key_is(index, key) {
                    return Some(index);
                }
                matches &= matches - 1;
            }
        }
        let first = words.len() * 8;
        (first..first + rest.len())
            .find(|&index| fingerprints[index] == fingerprint && self.key_is(index, key))
    }

    /// Returns the position of entry `index` in the block's array of key end offsets. That array
    /// has one element per shared prefix and one per key suffix.
    #[inline]
    const fn piece(&self, index: usize) -> usize {
        index + (index >> self.bundle_shift) + 1
    }

    #[inline]
    fn key_piece(&self, piece: usize) -> &[u8] {
        let start = if piece == 0 { 0 } else { self.offset(self.key_ends, piece - 1) };
        let keys = self.keys as usize;
        &self.bytes[keys + start..keys + self.offset(self.key_ends, piece)]
    }

    #[inline]
    fn offset(&self, part: u32, index: usize) -> usize {
        let part = part as usize;
        if self.wide {
            u32::from_le_bytes(self.array(part + index * 4)) as usize
        } else {
            usize::from(u16::from_le_bytes(self.array(part + index * 2)))
        }
    }

    fn checked_ordinal(&self, index: usize) -> Option<Ordinal> {
        Some(Ordinal::from_packed(self.base.checked_add(self.ordinal_delta(index))?))
    }

    #[inline]
    fn ordinal_delta(&self, index: usize) -> u64 {
        let at = self.ordinals as usize + index * usize::from(self.ordinal_width);
        match self.ordinal_width {
            0 => 0,
            1 => u64::from(self.bytes[at]),
            2 => u64::from(u16::from_le_bytes(self.array(at))),
            4 => u64::from(u32::from_le_bytes(self.array(at))),
            _ => u64::from_le_bytes(self.array(at)),
        }
    }

    #[inline]
    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        self.bytes[at..at + N].try_into().expect("a slice of that length")
    }
}

/// Returns the last number of a non-decreasing sequence, or 0 if it is empty. Fails with the index
/// of the first number that is less than its predecessor.
#[inline]
fn last_if_sorted(numbers: impl Iterator<Item = u32>) -> Result<u32, usize> {
    let mut last = 0;
    for (index, number) in numbers.enumerate() {
        if number < last {
            return Err(index);
        }
        last = number;
    }
    Ok(last)
}

/// Returns a mask with the high bit set in each byte of `word` that equals `byte`.
#[inline]
const fn bytes_equal(word: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let difference = word ^ (byte as u64 * 0x0101_0101_0101_0101);
    // The addition never carries from one byte into the next, so a matching byte cannot cause a
    // false match in an adjacent byte.
    !(((difference & LOW) + LOW) | difference | LOW)
}

/// Binary-searches `low..high` for the first number at which the predicate `before` is false. The
/// predicate must be true for all numbers up to some point, and false for all later numbers.
#[inline]
fn partition(mut low: usize, mut high: usize, before: impl Fn(usize) -> bool) -> usize {
    while low < high {
        let middle = usize::midpoint(low, high);
        if before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::block_builder::BlockBuilder;
    use super::*;
    use crate::engine::Seqno;

    fn build(entries: &[InternalEntry<'_>], bundle: usize, fingerprints: bool) -> Vec<u8> {
        let mut builder = BlockBuilder::new(bundle, fingerprints);
        let mut bound = 0;
        for entry in entries {
            bound = builder.size_with(entry);
            builder.add(entry, KeyHash::of(entry.key));
            assert_eq!(builder.size_bytes(), bound, "size_with predicted the size");
        }
        let mut payload = Vec::new();
        builder.finish(&mut payload);
        assert_eq!(payload.len(), bound, "size_with predicted the size");
        payload
    }

    #[test]
    fn documented_example_encodes_to_the_expected_bytes() {
        let entries = [
            InternalEntry::put(b"k1", Seqno(5), b"x", None),
            InternalEntry::delete(b"k2", Seqno(6)),
        ];
        let mut expected = b"xk12".to_vec();
        expected.extend_from_slice(&[0, 0, 2, 1]);
        expected.extend_from_slice(&[1, 0, 2, 0, 3, 0, 1, 0, 1, 0]);
        expected.extend_from_slice(&0x501u64.to_le_bytes());
        expected.extend_from_slice(&[2, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, 4, 2, 2, 0]);
        assert_eq!(build(&entries, 16, false), expected);
    }

    #[test]
    fn bytes_equal_marks_exactly_the_matching_bytes() {
        for byte in [0u8, 1, 0x7f, 0x80, 0x81, 0xff] {
            for other in 0..=255u8 {
                let word = u64::from_le_bytes([byte, other, byte ^ 1, byte, other, 0, 255, byte]);
                let expected: u64 = word
                    .to_le_bytes()
                    .into_iter()
                    .enumerate()
                    .filter(|&(_, b)| b == byte)
                    .map(|(i, _)| 0x80 << (8 * i))
                    .sum();
                assert_eq!(bytes_equal(word, byte), expected, "{word:x} {byte:x}");
            }
        }
    }

    prop_compose! {
        fn arbitrary_rows()(
            rows in prop::collection::btree_map(
                (prop::collection::vec(0..3u8, 0..6), 0..6u64),
                (0..3u8, prop::collection::vec(any::<u8>(), 0..40)),
                1..120,
            ),
            prefix in prop::collection::vec(any::<u8>(), 0..30),
            spread in prop::sample::select(vec![1u64, 300, 1 << 20, 1 << 40]),
        ) -> Vec<(Vec<u8>, u64, u8, Vec<u8>)> {
            let mut rows: Vec<_> = rows
                .into_iter()
                .map(|((key, seqno), (kind, value))| {
                    ([&prefix[..], &key].concat(), seqno * spread, kind, value)
                })
                .collect();
            rows.sort_by(|a, b| a.0.cmp(&b.0).then(b.1.cmp(&a.1)));
            rows
        }
    }

    fn entries(rows: &[(Vec<u8>, u64, u8, Vec<u8>)]) -> Vec<InternalEntry<'_>> {
        rows.iter()
            .map(|(key, seqno, kind, value)| match kind {
                0 => InternalEntry::delete(key, Seqno(*seqno)),
                1 => InternalEntry::put(key, Seqno(*seqno), value, None),
                _ => {
                    let expiry = Some(Timestamp::from_millis(seqno * 7));
                    InternalEntry::put(key, Seqno(*seqno), value, expiry)
                }
            })
            .collect()
    }

    proptest! {
        #[test]
        fn every_entry_is_read_and_found(
            rows in arbitrary_rows(), shift in 0..=7usize, fingerprints: bool, probes: Vec<(usize, u64)>,
        ) {
            let entries = entries(&rows);
            let block = DataBlock::parse(build(&entries, 1 << shift, fingerprints)).expect("valid");
            prop_assert_eq!(block.len(), entries.len());
            for (index, entry) in entries.iter().enumerate() {
                let (prefix, suffix) = block.key(index);
                let key = [prefix, suffix].concat();
                prop_assert_eq!(&block.entry(index, &key), entry);
                prop_assert_eq!(block.lower_bound(entry.key, entry.ordinal()), index);
            }
            for (row, seqno) in probes {
                let mut key = rows[row % rows.len()].0.clone();
                if row % 3 == 0 {
                    key.push(1);
                }
                let target = Ordinal::seek(Seqno(seqno % (1 << 43)));
                let expected = entries
                    .partition_point(|e| (e.key, e.ordinal()) < (&key[..], target));
                prop_assert_eq!(block.lower_bound(&key, target), expected);
                let found = match entries.get(expected) {
                    Some(entry) if entry.key == key => BlockLookup::At(expected),
                    None if entries.last().is_some_and(|e| e.key == key) => BlockLookup::MaybeInNextBlock,
                    _ => BlockLookup::Nothing,
                };
                prop_assert_eq!(block.find(&key, KeyHash::of(&key), target), found);
            }
        }

        #[test]
        fn corrupt_block_is_rejected_or_read_without_panic(
            rows in arbitrary_rows(), fingerprints: bool,
            // Corrupt only a few bytes, because otherwise the first check would reject most blocks.
            corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
            cut in 0..30usize,
        ) {
            let mut payload = build(&entries(&rows), 4, fingerprints);
            let len = payload.len();
            for (at, byte) in corruptions {
                // Corrupt the offsets and trailer at the end of the block, because the parser does
                // not interpret the keys and values before them.
                payload[len - 1 - at.index(len.min(400))] = byte;
            }
            payload.truncate(len - cut.min(len).saturating_sub(25));
            exercise(payload);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_read_without_panic(bytes: Vec<u8>) {
            exercise(bytes);
        }
    }

    fn exercise(payload: Vec<u8>) {
        let Ok(block) = DataBlock::parse(payload) else { return };
        for index in 0..block.len() {
            let (prefix, suffix) = block.key(index);
            let key = [prefix, suffix].concat();
            block.entry(index, &key);
            block.lower_bound(&key, Ordinal::FIRST);
            block.find(&key, KeyHash::of(&key), Ordinal::FIRST);
        }
    }
}
