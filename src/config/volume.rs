//! Scales the disk-related defaults down to the volume that holds the data directory.
//!
//! The reserve must have space for the work that frees a full disk: flushing all memtables, which
//! together may take half of it, allocating a log segment, and rewriting an SSTable.

use std::time::Duration;

use super::keys::show_size;
use super::layers::row;
use super::{Engine, KEYS, NodeSettings, Origin};
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem};

/// Derived sizes are multiples of this size.
const GRANULE_BYTES: u64 = 256 << 10;

/// The default limits of a change log while continuous backup is enabled.
const ARCHIVED_HISTORY_TIME: Duration = Duration::from_hours(1);
const ARCHIVED_HISTORY_BYTES: u64 = 1 << 30;

impl NodeSettings {
    /// Lowers the sizes that are not set explicitly, so that they suit the data directory's volume.
    #[must_use]
    pub fn fitted_to_volume(mut self) -> Self {
        if let Some(volume_bytes) = self.volume_bytes() {
            self.fit_to(volume_bytes);
        }
        self
    }

    /// Returns the time and size limits of a change log while continuous backup is enabled. The
    /// defaults are higher then, because a trimmed change makes a gap in the restore points.
    pub fn archived_history_limits(&self) -> (Duration, u64) {
        self.archived_history_limits_on(self.volume_bytes())
    }

    /// Returns the space that the change logs of all shards may take, unless their size is set. The
    /// default size assumes the configured shard count, which a resharding can exceed.
    pub fn history_budget(&self) -> Option<u64> {
        let volume_bytes = self.volume_bytes()?;
        self.is_default("kvstore.watch.history-size").then_some(volume_bytes / 4)
    }

    fn archived_history_limits_on(&self, volume_bytes: Option<u64>) -> (Duration, u64) {
        let watch = &self.config.watch;
        let raised_bytes = volume_bytes.map_or(0, |bytes| bytes / self.history_divisor());

        let mut limits = (watch.history_time, watch.history_size);
        if self.is_default("kvstore.watch.history-time") {
            limits.0 = limits.0.max(ARCHIVED_HISTORY_TIME);
        }
        if self.is_default("kvstore.watch.history-size") {
            limits.1 = limits.1.max(raised_bytes.min(ARCHIVED_HISTORY_BYTES));
        }
        limits
    }

    /// Returns the size of the data directory's volume, if it is known and the engine uses it.
    fn volume_bytes(&self) -> Option<u64> {
        let storage = &self.config.storage;
        let directory = std::path::absolute(&storage.data_dir).unwrap_or_default();

        // The data directory may not exist yet. Some network file systems report a size of zero.
        let space = directory.ancestors().find_map(|path| RealFileSystem.space(path).ok())?;
        (space.total > 0 && storage.engine != Engine::Memory).then_some(space.total)
    }

    /// The change logs of all shards may take a quarter of the volume. etcd mode has one shard,
    /// whose change log shares that quarter with the revision index.
    fn history_divisor(&self) -> u64 {
        if self.config.etcd.enabled {
            return 8;
        }
        4 * u64::from(self.config.hash_ring.shards).max(16)
    }

    fn fit_to(&mut self, volume_bytes: u64) {
        let config = &self.config;
        let (storage, raft) = (&config.storage, &config.raft);
        let divisors = [
            ("kvstore.storage.disk-free-min", storage.disk_free_min, 8),
            ("kvstore.raft.log-max-size", raft.log_max_size, 8),
            ("kvstore.raft.snapshot-log-size", raft.snapshot_log_size, 64),
            ("kvstore.storage.memtable.max-size", storage.memtable_max_size as u64, 64),
            ("kvstore.storage.sstable.max-size", storage.sstable_max_size as u64, 256),
            ("kvstore.watch.history-size", config.watch.history_size, self.history_divisor()),
        ];
        for (key, current, divisor) in divisors {
            let bytes = (volume_bytes / divisor / GRANULE_BYTES).max(1) * GRANULE_BYTES;
            let index = row(key).expect("the table has the key");
            let is_default = self.is_default(key);
            let text = show_size(bytes);
            // A size is out of range only on a volume of a few megabytes, which cannot hold a node.
            if is_default && bytes < current && KEYS[index].apply(&mut self.config, &text).is_ok() {
                self.listing[index].value = text;
                self.listing[index].origin = Origin::Found("size of the volume");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Sources, load_settings};

    fn fitted(volume_bytes: u64, set: &[&str]) -> Config {
        loaded(volume_bytes, set).config
    }

    fn loaded(volume_bytes: u64, set: &[&str]) -> NodeSettings {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let set = set.iter().map(ToString::to_string).collect();
        let sources = Sources { working_dir: directory.path().into(), set, ..Sources::default() };
        let mut loaded = load_settings(&sources).expect("valid settings");
        loaded.fit_to(volume_bytes);
        loaded
    }

    #[test]
    fn continuous_backup_raises_only_the_default_history_limits() {
        let limits = |bytes, set| loaded(bytes, set).archived_history_limits_on(Some(bytes));
        let explicit = ["kvstore.watch.history-time=10m", "kvstore.watch.history-size=64MiB"];

        assert_eq!(limits(1 << 40, &[]), (Duration::from_hours(1), 1 << 30));
        assert_eq!(limits(8 << 30, &[]).1, 128 << 20);
        assert_eq!(limits(1 << 40, &explicit), (Duration::from_mins(10), 64 << 20));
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
