//! The LSM storage engine: a leveled log-structured merge tree in the style of LevelDB and RocksDB.
//! All engines of a node share one write-ahead log, block cache and thread pool.
//!
//! The modules, from the bottom up:
//!
//! | topic | modules |
//! |---|---|
//! | internal keys and their order | `key` |
//! | immutable sorted tables (SSTables), and the shared block cache | `table`, `options`, `cache` |
//! | memtables | `memtable` |
//! | table files and their handles, levels, versions, the manifest | `files`, `open_files`, `level`, `version`, `manifest` |
//! | compaction policy, merging and write stalls | `compaction`, `append_only` |
//! | point reads and scans | `tree`, `read`, `merge`, `scan` |
//! | skipping deleted and expired keys | `sparse_ranges`, `sparse_run`, `recent_puts`, `key_list`, `read_compaction` |
//! | operations of one engine | `engine`, `write`, `flush`, `flush_space`, `compact`, `reclaim`, `checkpoint`, `recovery`, `status` |
//! | all engines of a node | `environment`, `catalogue`, `quarantine`, `shared`, `budgets`, `disk_space`, `settings`, `worker` |
//! | checksum verification of an open engine | `scrub` |
//! | offline inspection, for operators | `inspect` |
//!
//! See `docs/internals/` for an overview of the design.
//!
//! Invariants: all code is synchronous, all file access goes through [`util::fs`](crate::util::fs),
//! and timestamps and random seeds come from the caller.

mod append_only;
mod budgets;
pub(crate) mod cache;
mod catalogue;
mod checkpoint;
mod compact;
pub(crate) mod compaction;
mod disk_space;
mod engine;
mod environment;
pub(crate) mod files;
mod flush;
mod flush_space;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod inspect;
pub(crate) mod key;
mod key_list;
pub(crate) mod level;
pub(crate) mod manifest;
mod memtable;
mod merge;
pub(crate) mod open_files;
pub(crate) mod options;
mod quarantine;
mod read;
mod read_compaction;
mod recent_puts;
mod reclaim;
mod recovery;
mod scan;
mod scrub;
mod settings;
mod shared;
mod sparse_ranges;
mod sparse_run;
mod status;
mod streamed;
pub(crate) mod table;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod version;
mod worker;
mod write;

pub(super) use self::checkpoint::{
    FILE_NAME as CHECKPOINT, check_table, open as open_checkpoint, uids as checkpoint_uids,
};
pub use self::compaction::pacer::PacerOptions;
pub use self::compaction::picker::PickerOptions;
pub use self::environment::LsmEnvironment;
pub use self::inspect::{
    ClosedEngine, EngineStats, Inspection, LevelStats, LostRange, RawEntry, Salvage, SalvageReport,
    Verification,
};
pub use self::options::{Compression, TableOptions};
pub use self::settings::LsmOptions;
