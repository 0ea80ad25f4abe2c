//! Scales the disk-related defaults down to the volume that holds the data directory.
//!
//! The reserve must have space for the work that frees a full disk: flushing all memtables, which
//! together may take half of it, allocating a log segment, and rewriting an SSTable.

use super::keys::show_size;
use super::layers::row;
use super::util::fs::{FileSystem as _, RealFileSystem};
use super::{Engine, KEYS, LoadedConfig, Origin};

/// Derived sizes are multiples of this size.
const GRANULE_BYTES: u64 = 256 << 10;

impl LoadedConfig {
    /// Lowers the sizes that are not set explicitly, so that they suit the data directory's volume.
    #[doc(hidden)]
    #[must_use]
    pub fn fitted_to_volume(mut self) -> Self {
        let storage = &self.config.storage;
        let directory = std::path::absolute(&storage.data_dir).unwrap_or_default();
        // The data directory may not exist yet. Some network file systems report a size of zero.
        let space = directory.ancestors().find_map(|path| RealFileSystem.space(path).ok());
        if let Some(space) = space.filter(|space| space.total > 0)
            && storage.engine != Engine::Memory
        {
            self.fit_to(space.total);
        }
        self
    }

    fn fit_to(&mut self, volume_bytes: u64) {
        let config = &self.config;
        let (storage, raft) = (&config.storage, &config.raft);
        let shards = u64::from(config.hash_ring.shards).max(16);
        let divisors = [
            ("kvstore.storage.disk-free-min", storage.disk_free_min, 8),
            ("kvstore.raft.log-max-size", raft.log_max_size, 8),
            ("kvstore.raft.snapshot-log-size", raft.snapshot_log_size, 64),
            ("kvstore.storage.memtable.max-size", storage.memtable_max_size as u64, 64),
            ("kvstore.storage.sstable.max-size", storage.sstable_max_size as u64, 256),
            ("kvstore.watch.history-size", config.watch.history_size, 4 * shards),
        ];
        for (key, current, divisor) in divisors {
            let bytes = (volume_bytes / divisor / GRANULE_BYTES).max(1) * GRANULE_BYTES;
            let index = row(key).expect("the table has the key");
            let (setting, text) = (&mut self.settings[index], show_size(bytes));
            let is_default = matches!(setting.origin, Origin::Default | Origin::Found(_));
            // A size is out of range only on a volume of a few megabytes, which cannot hold a node.
            if is_default && bytes < current && KEYS[index].apply(&mut self.config, &text).is_ok() {
                (setting.value, setting.origin) = (text, Origin::Found("size of the volume"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, Sources, load};

    fn fitted(volume_bytes: u64, set: &[&str]) -> Config {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let set = set.iter().map(ToString::to_string).collect();
        let sources = Sources { working_dir: directory.path().into(), set, ..Sources::default() };
        let mut loaded = load(&sources).expect("valid settings");
        loaded.fit_to(volume_bytes);
        loaded.config
    }

    #[test]
    fn defaults_shrink_only_on_a_small_volume() {
        assert_eq!(fitted(25 << 30, &[]), fitted(u64::MAX, &[]));
        let small = fitted(400 << 20, &[]);
        assert_eq!((small.storage.disk_free_min, small.raft.log_max_size), (50 << 20, 50 << 20));
        assert_eq!(small.watch.history_size, 6_400 << 10);
    }

    #[test]
    fn explicit_and_smaller_derived_sizes_are_kept() {
        let config = fitted(1 << 30, &["kvstore.raft.log-max-size=1GB", "kvstore.memory=256MB"]);
        assert_eq!(
            (config.raft.log_max_size, config.storage.memtable_max_size),
            (1 << 30, 8 << 20)
        );
    }
}
