//! The LSM engine: sorted, immutable tables under one cache, and the code that merges them.
//!
//! Built from the bottom up; each file opens with what it is.
//!
//! | what | where |
//! |---|---|
//! | internal keys and their order | `key` |
//! | tables: written once, read by anyone; blocks in memory, of all engines of a process | `table`, `options`, `cache` |
//! | memtables | `memtable` |
//! | which tables there are: levels, versions, the manifest; which of them are open | `files`, `open_files`, `level`, `version`, `manifest` |
//! | what is merged when, and how | `compaction` |
//! | reading: one key, a range | `tree`, `read`, `merge`, `scan` |
//! | one engine, phase by phase | `engine`, `write`, `flush`, `compact`, `checkpoint`, `recovery`, `status` |
//! | all engines of a node | `environment`, `catalogue`, `set_aside`, `shared`, `room`, `settings`, `worker` |
//! | checksum verification of an open engine | `scrub` |
//! | a closed environment, for operators | `inspect` |
//!
//! ARCHITECTURE.md tells a write and a read through all of it, down to the bytes.
//!
//! Invariants: synchronous; no file but through [`util::fs`](crate::util::fs); no clock, no
//! randomness of its own.

pub(crate) mod cache;
mod catalogue;
mod checkpoint;
mod compact;
pub(crate) mod compaction;
mod deleted_ranges;
mod disk_space;
mod engine;
mod environment;
pub(crate) mod files;
mod flush;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod inspect;
pub(crate) mod key;
pub(crate) mod level;
pub(crate) mod manifest;
mod memtable;
mod merge;
pub(crate) mod open_files;
pub(crate) mod options;
mod quarantine;
mod read;
mod recovery;
mod scan;
mod scrub;
mod settings;
mod shared;
mod status;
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
    ClosedEngine, EngineStats, Inspection, LevelStats, RawEntry, Verification,
};
pub use self::options::{Compression, TableOptions};
pub use self::settings::LsmOptions;
pub use crate::compat::storage_lsm::*;
