//! Options of an LSM environment. They can change between opens, because none is needed to read
//! existing data.

use std::time::Duration;

use super::compaction::pacer::PacerOptions;
use super::compaction::picker::PickerOptions;
use super::options::{Compression, TableOptions};
use super::version::LAST_LEVEL;
use crate::wal;

/// Default limit on open table files.
pub(super) const OPEN_FILES_MAX: usize = 1_000;

/// Settings of an environment.
#[derive(Debug, Clone)]
pub struct LsmOptions {
    /// A memtable is flushed when it reaches this size. Default 100 MiB, and at most 1 GiB because
    /// it must fit into one table.
    pub memtable_bytes: usize,
    /// Limit on the memtables of all engines combined. Above this limit, the largest memtable is
    /// flushed. A flush is also triggered when overwritten entries and reserved keys (the caller's
    /// metadata) together exceed a twelfth of the limit, not counting memtables that receive mostly
    /// distinct keys. Default four times `memtable_bytes`.
    pub memtables_bytes_max: usize,
    /// Size of the block cache. Default 256 MiB.
    pub cache_bytes: usize,
    /// Limit on open table files across all engines, at least one. Each reading thread may briefly
    /// hold one more. Default 1,000.
    pub open_files_max: usize,
    /// Maximum size of a compaction output table, exceeded only if a single key requires it.
    /// Default 100 MiB.
    pub table_bytes_max: u64,
    /// Zstandard level for tables in the last level, which otherwise use LZ4. Gives smaller files
    /// but slower reads. Default none.
    pub last_level_zstd: Option<i32>,
    /// Enables the write-ahead log. Without it, only a flush makes writes durable, and the caller
    /// must replay unflushed writes after a restart. Default true.
    pub log: bool,
    /// Maximum size of a log segment. Segments start at an eighth of this size, and get larger as
    /// the log grows. Default 16 MiB, with which an empty log has two segments of 2 MiB.
    pub log_segment_bytes: u32,
    /// When the log exceeds this size, the engine with unflushed records in the oldest segment is
    /// flushed, so that the segment can be released. Default 512 MiB.
    pub log_bytes_max: u64,
    /// Enables automatic compaction. Default true.
    pub compaction: bool,
    /// Interval between searches for compactions that only reclaim space. Default 300 s.
    pub compaction_interval: Duration,
    /// Number of general flush and compaction threads, in addition to one dedicated flush thread
    /// and one dedicated level 0 thread. 0 disables all threads, for simulations: callers then run
    /// the jobs themselves. Default: the number of processors minus one, but at least one.
    pub threads: usize,
    /// Disk space to keep free. A write that would use it is rejected with
    /// [`Error::DiskFull`](crate::engine::Error::DiskFull). Delete-only batches may use three
    /// quarters of it. Default 16 MiB.
    pub disk_reserve_bytes: u64,
    /// A random seed, which must differ each time the environment is opened.
    pub seed: u64,
    /// Table options for all levels. `None` uses per-level defaults.
    pub table: Option<TableOptions>,
    /// Settings that decide which tables are compacted, and when.
    pub picker: PickerOptions,
    /// Settings that decide when writes are slowed down.
    pub pacer: PacerOptions,
}

impl LsmOptions {
    /// The defaults.
    pub fn new(seed: u64) -> Self {
        let memtable_bytes = 100 << 20;
        Self {
            memtable_bytes,
            memtables_bytes_max: 4 * memtable_bytes,
            cache_bytes: 256 << 20,
            open_files_max: OPEN_FILES_MAX,
            table_bytes_max: 100 << 20,
            last_level_zstd: None,
            log: true,
            log_segment_bytes: 16 << 20,
            log_bytes_max: 512 << 20,
            compaction: true,
            compaction_interval: Duration::from_mins(5),
            threads: std::thread::available_parallelism().map_or(2, usize::from).max(2) - 1,
            disk_reserve_bytes: 16 << 20,
            seed,
            table: None,
            picker: PickerOptions::default(),
            pacer: PacerOptions::default(),
        }
    }

    /// Returns randomised options, chosen by `seed`, that are small enough for a few writes to
    /// exercise every code path: memtables as small as 1 KiB, 4 KiB log segments, a level 0 trigger
    /// of one table, single-entry blocks, partitioned indexes, and fewer file handles than tables.
    #[cfg(any(test, feature = "testing"))]
    pub fn tiny(seed: u64) -> Self {
        use rand::rngs::StdRng;
        use rand::{RngExt as _, SeedableRng as _};

        let mut random = StdRng::seed_from_u64(seed);
        let mut options = Self::new(seed);
        options.memtable_bytes = 1 << random.random_range(10..16);
        options.memtables_bytes_max = options.memtable_bytes * random.random_range(2..6);
        options.cache_bytes = random.random_range(0..64) << 10;
        options.table_bytes_max = 4 << random.random_range(10..15);
        options.log_segment_bytes = 1 << random.random_range(12..18);
        options.log_bytes_max = u64::from(options.log_segment_bytes) * random.random_range(1..8);
        options.compaction_interval = Duration::from_millis(random.random_range(1..200));
        options.last_level_zstd = random.random::<bool>().then_some(1);
        options.threads = random.random_range(1..4);

        options.picker.l0_tables = random.random_range(1..5);
        options.picker.base_bytes = 4 << random.random_range(10..15);
        options.picker.growth = random.random_range(2..10);
        options.picker.table_bytes = options.table_bytes_max / random.random_range(1..4);

        options.pacer.l0_soft = options.picker.l0_tables + random.random_range(0..4);
        options.pacer.l0_hard = options.pacer.l0_soft + random.random_range(1..10);
        options.pacer.l0_stop = options.pacer.l0_hard + random.random_range(1..10);
        options.pacer.sealed_stop = random.random_range(2..5);

        options.table = random.random_ratio(3, 4).then(|| TableOptions {
            block_bytes: 1 << random.random_range(4..14),
            bundle_entries: 1 << random.random_range(0..8),
            filter_bits_per_key: random.random_range(0..16),
            fingerprints: random.random(),
            compression: [Compression::None, Compression::Lz4, Compression::Zstd(1)]
                [random.random_range(0..3)],
            index_bytes_max: 1 << random.random_range(6..18),
        });
        options.open_files_max = random.random_range(1..5);
        options
    }

    /// The layout of a table of `level`.
    pub(super) fn table_options(&self, level: usize) -> TableOptions {
        if let Some(table) = &self.table {
            return table.clone();
        }
        let is_last = level == LAST_LEVEL;
        let mut options = TableOptions::for_level(level, is_last);
        if let Some(zstd) = self.last_level_zstd.filter(|_| is_last) {
            options.compression = Compression::Zstd(zstd);
        }
        options
    }

    /// The layout of a flushed append-only table. By default it has no filter, because a log is not
    /// searched for missing keys.
    pub(super) fn append_only_table_options(&self) -> TableOptions {
        let unfiltered = TableOptions { filter_bits_per_key: 0, ..self.table_options(LAST_LEVEL) };
        self.table.clone().unwrap_or(unfiltered)
    }

    pub(super) fn log_options(&self) -> wal::Options {
        let background =
            if self.threads == 0 { wal::Background::Caller } else { wal::Background::Threads };
        wal::Options {
            segment_bytes: self.log_segment_bytes,
            background,
            ..wal::Options::new(self.seed.rotate_left(17))
        }
    }
}
