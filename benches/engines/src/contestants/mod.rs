//! Adapters that give all benchmarked engines a common trait. Each submodule explains how its
//! engine is configured.

mod contract;
mod fjall;
mod kvstore;
mod redb;
#[cfg(feature = "rocksdb")]
mod rocksdb;
mod sled;

use std::path::Path;

pub use self::contract::{Budget, Class, Contestant, Outcome};

/// An engine with its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Kvstore,
    RocksdbTuned,
    RocksdbDefault,
    Fjall,
    Redb,
    Sled,
}

impl Kind {
    pub const ALL: [Self; 6] = [
        Self::Kvstore,
        Self::RocksdbTuned,
        Self::RocksdbDefault,
        Self::Fjall,
        Self::Redb,
        Self::Sled,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Kvstore => "kvstore",
            Self::RocksdbTuned => "rocksdb-tuned",
            Self::RocksdbDefault => "rocksdb-default",
            Self::Fjall => "fjall",
            Self::Redb => "redb",
            Self::Sled => "sled",
        }
    }

    /// True if the engine provides less durability than the level `class` requires. Both redb and
    /// sled lose some unsynced writes when the process is killed. In addition, sled flushes with
    /// `sync_file_range`, which syncs neither the disk's cache nor the file's metadata.
    pub const fn promises_less(self, class: Class) -> bool {
        match class {
            Class::PageCache => matches!(self, Self::Redb | Self::Sled),
            Class::Synced => matches!(self, Self::Sled),
        }
    }

    /// Opens the database in `directory`, creating it if necessary.
    pub fn open(self, directory: &Path, budget: Budget) -> Outcome<Box<dyn Contestant>> {
        Ok(match self {
            Self::Kvstore => Box::new(kvstore::Kvstore::open(directory, budget)?),
            #[cfg(feature = "rocksdb")]
            Self::RocksdbTuned => Box::new(rocksdb::Rocksdb::open_tuned(directory, budget)?),
            #[cfg(feature = "rocksdb")]
            Self::RocksdbDefault => Box::new(rocksdb::Rocksdb::open_default(directory)?),
            #[cfg(not(feature = "rocksdb"))]
            Self::RocksdbTuned | Self::RocksdbDefault => {
                return Err("built without RocksDB: leave it out of engines=".into());
            }
            Self::Fjall => Box::new(fjall::Fjall::open(directory, budget)?),
            Self::Redb => Box::new(redb::Redb::open(directory, budget)?),
            Self::Sled => Box::new(sled::Sled::open(directory, budget)?),
        })
    }
}
