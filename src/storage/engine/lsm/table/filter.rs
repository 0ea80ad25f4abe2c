//! A blocked Bloom filter (Putze, Sanders and Singler, 2007), which rules out most absent keys
//! without reading a data block.
//!
//! A key's hash selects one 64-byte **line** (a CPU cache line) and `probes` bits within it. A
//! lookup therefore costs one cache miss, whereas a plain Bloom filter costs one per probe. The
//! false positive rate is slightly higher: about 1 % at 10 bits per key, 0.5 % at 12 bits and 0.1 %
//! at 16 bits.
//!
//! The filter is partitioned into **pieces** of 512 lines (32 KiB), each stored as a separate
//! block. The hash determines the piece, so pieces need no index. If the whole filter does not fit
//! in the block cache, the pieces in use stay cached.
//!
//! | piece | bytes | content |
//! |---|---|---|
//! | lines | 64 each | bit `i` is bit `i % 8` of byte `i / 8`; 512 lines, fewer in the last piece |
//!
//! The line and probe counts are stored in the table's properties.

use super::format::TableCorruption;
use crate::engine::lsm::key::KeyHash;

/// Size of a Bloom filter line, which matches a CPU cache line.
const LINE_BYTES: usize = 64;

/// Number of 64-byte lines in a full Bloom filter partition (32 KiB).
pub(crate) const PIECE_LINES: u32 = 512;

/// Maximum number of bits tested per key. Testing more than 16 bits of a 512-bit cache line does
/// not lower the false positive rate.
const PROBES_MAX: u8 = 16;

/// The parameters of a Bloom filter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FilterShape {
    /// The filter's size in 64-byte lines, or 0 if the table has no filter.
    pub(crate) lines: u32,
    /// Bits tested for each key.
    pub(crate) probes: u8,
}

impl FilterShape {
    /// Returns the size and probe count of a filter for `keys` distinct keys.
    pub(crate) fn new(keys: usize, bits_per_key: usize) -> Self {
        if keys == 0 || bits_per_key == 0 {
            return Self::default();
        }
        let lines = keys.saturating_mul(bits_per_key).div_ceil(LINE_BYTES * 8);
        // The theoretically optimal probe count is 0.69 times the bits per key. In a blocked Bloom
        // filter, slightly fewer probes are just as accurate, and faster.
        let probes = (bits_per_key * 3 / 5).clamp(1, usize::from(PROBES_MAX));
        Self {
            lines: u32::try_from(lines).expect("the filter's line count fits in 32 bits"),
            probes: u8::try_from(probes).expect("clamped"),
        }
    }

    /// Returns an error if the filter's probe count is invalid.
    pub(crate) fn check(self) -> Result<Self, TableCorruption> {
        if self.lines == 0 || (1..=PROBES_MAX).contains(&self.probes) {
            return Ok(self);
        }
        Err(format!("filter has {} probes, expected 1 to {PROBES_MAX}", self.probes))
    }

    /// Returns the number of filter partitions.
    pub(crate) const fn pieces(self) -> u32 {
        self.lines.div_ceil(PIECE_LINES)
    }

    /// Returns the payload size of filter partition `number`.
    pub(crate) const fn piece_bytes(self, number: u32) -> usize {
        let rest = self.lines - number * PIECE_LINES;
        let lines = if rest < PIECE_LINES { rest } else { PIECE_LINES };
        lines as usize * LINE_BYTES
    }

    /// Returns the filter partition that a hash maps to, and the 64-byte line within that
    /// partition.
    #[inline]
    pub(crate) fn locate_line(self, hash: KeyHash) -> (u32, usize) {
        // The high half of the product spreads the hash evenly over any number of lines, without a
        // division.
        let product = u128::from(hash.0) * u128::from(self.lines);
        let line = u32::try_from(product >> 64).expect("less than the number of lines");
        (line / PIECE_LINES, (line % PIECE_LINES) as usize)
    }
}

/// Returns the Bloom filter bits to test for a key, as positions within one cache line. The hash is
/// multiplied by an odd constant for each probe, because its high bits were already used to select
/// the cache line and must be mixed with the other bits.
#[inline]
fn bits(hash: KeyHash, probes: u8) -> impl Iterator<Item = usize> {
    let mut state = hash.0;
    (0..probes).map(move |_| {
        state = state.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The top nine bits select one of the cache line's 512 bits. The low bits are avoided
        // because they would correlate with the one-byte key hashes that data blocks store.
        (state >> 55) as usize
    })
}

/// One partition of a Bloom filter, loaded into memory.
#[derive(Debug)]
pub(crate) struct FilterPiece {
    lines: Vec<u8>,
}

impl FilterPiece {
    /// Checks the payload size of filter partition `number`, and takes ownership of the payload.
    pub(crate) fn parse(
        shape: FilterShape,
        number: u32,
        lines: Vec<u8>,
    ) -> Result<Self, TableCorruption> {
        if lines.len() == shape.piece_bytes(number) {
            return Ok(Self { lines });
        }
        let expected = shape.piece_bytes(number);
        Err(format!("filter partition has {} bytes, expected {expected}", lines.len()))
    }

    /// Returns false if the key is definitely absent, and true if it may be present.
    #[inline]
    pub(crate) fn may_contain(&self, line: usize, hash: KeyHash, probes: u8) -> bool {
        let line = &self.lines[line * LINE_BYTES..(line + 1) * LINE_BYTES];
        let line: &[u8; LINE_BYTES] = line.try_into().expect("a slice of that length");
        // Test all probes without branching, because the first probe brings the line into the CPU
        // cache.
        bits(hash, probes).fold(1, |all, bit| all & (line[bit / 8] >> (bit % 8))) == 1
    }

    /// Returns the memory usage, in bytes.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.lines.capacity() + size_of::<Self>()
    }
}

/// Number of key hashes in each chunk of the filter builder's buffer.
const RUN_HASHES: usize = 8192;

/// Collects a table's key hashes, using 8 bytes per key until the table is finished.
#[derive(Debug, Default)]
pub(crate) struct FilterBuilder {
    /// Stored in fixed-size chunks, because a single vector would need three times the memory while
    /// it grows.
    runs: Vec<Vec<KeyHash>>,
}

impl FilterBuilder {
    /// Adds a key's hash. The caller must skip duplicate keys.
    pub(crate) fn add(&mut self, hash: KeyHash) {
        match self.runs.last_mut() {
            Some(run) if run.len() < RUN_HASHES => run.push(hash),
            _ => {
                let mut run = Vec::with_capacity(RUN_HASHES);
                run.push(hash);
                self.runs.push(run);
            }
        }
    }

    /// Builds the filter. Returns its parameters and the concatenated payloads of its partitions.
    pub(crate) fn finish(self, bits_per_key: usize) -> (FilterShape, Vec<u8>) {
        let keys = self.runs.iter().map(Vec::len).sum();
        let shape = FilterShape::new(keys, bits_per_key);
        let mut lines = vec![0u8; shape.lines as usize * LINE_BYTES];
        if shape.lines > 0 {
            for hash in self.runs.into_iter().flatten() {
                let (piece, line) = shape.locate_line(hash);
                let start = ((piece * PIECE_LINES) as usize + line) * LINE_BYTES;
                for bit in bits(hash, shape.probes) {
                    lines[start + bit / 8] |= 1 << (bit % 8);
                }
            }
        }
        (shape, lines)
    }
}

/// Payload size of a full filter partition.
pub(crate) const PIECE_BYTES: usize = PIECE_LINES as usize * LINE_BYTES;

#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "numbers of tests are small")]
#[expect(clippy::cast_precision_loss, reason = "a rate of some per cent")]
mod tests {
    use super::*;

    struct Filter {
        shape: FilterShape,
        pieces: Vec<FilterPiece>,
    }

    impl Filter {
        fn of(keys: impl Iterator<Item = u64>, bits_per_key: usize) -> Self {
            let mut builder = FilterBuilder::default();
            keys.for_each(|key| builder.add(KeyHash::of(&key.to_be_bytes())));
            let (shape, lines) = builder.finish(bits_per_key);
            let pieces = lines
                .chunks(PIECE_BYTES)
                .zip(0..)
                .map(|(piece, number)| FilterPiece::parse(shape, number, piece.to_vec()))
                .collect::<Result<Vec<_>, _>>()
                .expect("pieces of the right size");
            assert_eq!(pieces.len(), shape.pieces() as usize);
            Self { shape, pieces }
        }

        fn may_contain(&self, key: u64) -> bool {
            let hash = KeyHash::of(&key.to_be_bytes());
            let (piece, line) = self.shape.locate_line(hash);
            self.pieces[piece as usize].may_contain(line, hash, self.shape.probes)
        }
    }

    #[test]
    fn filter_has_no_false_negatives() {
        for keys in [1, 2, 51, 52, 1000, 30_000] {
            for bits_per_key in [1, 8, 10, 40] {
                let filter = Filter::of(0..keys, bits_per_key);
                assert!((0..keys).all(|key| filter.may_contain(key)), "{keys} {bits_per_key}");
            }
        }
    }

    #[test]
    fn false_positive_rate_is_near_the_published_rates() {
        // Reference rates are from RocksDB's cache-local Bloom filter (util/bloom_impl.h and
        // RocksDB pull request #6007).
        for (bits_per_key, published) in [(10, 0.0114), (12, 0.006), (16, 0.00245)] {
            let filter = Filter::of(0..200_000, bits_per_key);
            let asked = 400_000;
            let wrong = (1 << 40..(1 << 40) + asked).filter(|&key| filter.may_contain(key)).count();
            let rate = wrong as f64 / f64::from(asked as u32);
            assert!(
                rate < published * 1.3,
                "{bits_per_key} bits: {rate:.5}, published {published}"
            );
            assert!(wrong > 0, "too good to be true");
        }
    }

    #[test]
    fn invalid_filter_shapes_are_rejected() {
        assert!(FilterShape { lines: 0, probes: 0 }.check().is_ok());
        assert!(FilterShape { lines: 1, probes: 0 }.check().is_err());
        assert!(FilterShape { lines: 1, probes: 17 }.check().is_err());
        let shape = FilterShape { lines: 513, probes: 6 };
        assert!(FilterPiece::parse(shape, 0, vec![0; PIECE_BYTES]).is_ok());
        assert!(FilterPiece::parse(shape, 1, vec![0; 64]).is_ok());
        assert!(FilterPiece::parse(shape, 1, vec![0; 63]).is_err());
    }
}
