//! Options for writing tables. Readers do not need them, because tables are self-describing.

/// The block compression algorithm. A block is stored uncompressed if compression would save less
/// than 12 %.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// No compression: for levels that are rewritten soon.
    None,
    /// LZ4: cheap to read.
    Lz4,
    /// Zstandard at the given level: smaller, but slower to read.
    Zstd(i32),
}

/// The layout of a table to be written.
#[derive(Debug, Clone)]
pub struct TableOptions {
    /// Target size of a data block before compression, in bytes. A larger entry gets its own block.
    /// Default 4 KiB, because most block cache misses hit the OS page cache, where the cost of a
    /// read is dominated by checksumming and decompression. With 8 and 16 KiB blocks, such reads
    /// took 1.3 and 2 times as long, while tables were only 4 and 6 % smaller. Scans and cached
    /// reads were unaffected.
    pub block_bytes: usize,
    /// Number of keys that share one stored prefix; a power of two up to 128. Default 16.
    pub bundle_entries: usize,
    /// Filter bits per distinct key, or 0 for no filter. Default 10, for a false positive rate of
    /// 1.2 %.
    pub filter_bits_per_key: usize,
    /// Stores a one-byte hash per entry, so that a point read can locate the entry without key
    /// comparisons. Default on.
    pub fingerprints: bool,
    /// Block compression. Default none.
    pub compression: Compression,
    /// An index of this size or more is split into partitions, which are cached like data blocks.
    /// Default 256 KiB.
    pub index_bytes_max: usize,
}

impl Default for TableOptions {
    fn default() -> Self {
        Self {
            block_bytes: 4 << 10,
            bundle_entries: 16,
            filter_bits_per_key: 10,
            fingerprints: true,
            compression: Compression::None,
            index_bytes_max: 256 << 10,
        }
    }
}

/// The first compressed level. Higher levels are rewritten too soon to be worth compressing.
const COMPRESSED_LEVEL: usize = 2;

impl TableOptions {
    /// Returns the default options for a table in `level`; `last` is true for the bottommost level.
    /// As in Monkey (Dayan et al., SIGMOD '17), deeper levels get fewer Bloom filter bits per key,
    /// because filter memory saves more reads in a small level. The last level, where most lookups
    /// find their key, gets 8 bits per key.
    pub(crate) fn for_level(level: usize, last: bool) -> Self {
        let filter_bits_per_key = match level {
            _ if last && level > 0 => 8,
            0 => 14,
            1 => 12,
            _ => 10,
        };
        Self {
            filter_bits_per_key,
            compression: if level >= COMPRESSED_LEVEL {
                Compression::Lz4
            } else {
                Compression::None
            },
            ..Self::default()
        }
    }
}
