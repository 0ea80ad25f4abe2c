//! Opens a node's storage environment and cluster membership, and starts the background tasks that
//! maintain its shards.

use std::path::PathBuf;
use std::sync::Arc;

use kvstore_backup::points::Archiver;
use kvstore_backup::{Scheduler, remove_unfinished_copies};
use kvstore_config::{Config, Engine, NodeSettings, SyncMode};
use kvstore_core::error::Reason;
use kvstore_core::telemetry::Metrics;
use kvstore_db::router::{Router, maintenance};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::tasks::spawn;
use kvstore_encryption::Converter;
use kvstore_storage::engine::Environment;
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions, PickerOptions};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::sled::{SledEnvironment, SledOptions};
use kvstore_storage::util::fs::{FileSystem, MemoryFileSystem};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Error;
use super::cluster::{Cluster, engine_reserve};
use super::encryption::DataFiles;
use super::identity::DataDirectory;

/// A node's open storage.
pub(super) struct Storage {
    pub(super) environment: Arc<dyn Environment>,
    /// The data directory; `None` for an engine that keeps nothing on disk.
    pub(super) data: Option<PathBuf>,
    pub(super) router: Router,
    /// The node's cluster, which may have only this node.
    pub(super) cluster: Arc<Cluster>,
    /// Converts files to the active encryption key, once `start_tasks` has taken it.
    converter: Option<Converter>,
}

impl Storage {
    /// Opens or creates the data directory. Performs blocking I/O. Must be called on the runtime
    /// that will run the Raft groups.
    pub(super) fn open(
        settings: &NodeSettings,
        stopping: &CancellationToken,
    ) -> Result<Self, Error> {
        let config = &settings.config;
        let in_memory = config.storage.engine == Engine::Memory;
        let DataFiles { fs, converter } = if in_memory {
            DataFiles { fs: Arc::new(MemoryFileSystem::new()), converter: None }
        } else {
            DataFiles::open(settings)?
        };

        // This comes before the first write, which may need the space.
        if let Some(copies) = &config.backup.dir {
            remove_unfinished_copies(copies);
        }

        let directory = DataDirectory::open(&*fs, settings)?;
        let environment = open_environment(config, &fs)?;
        let shared = Arc::clone(&environment);
        let cluster = Cluster::open(settings, fs, directory, shared, stopping.clone())?;
        let data = (!in_memory).then(|| config.storage.data_dir.clone());
        Ok(Self {
            environment,
            data,
            router: cluster.router(),
            cluster: Arc::new(cluster),
            converter,
        })
    }

    /// Starts the background tasks. They advance the shard clocks used for TTL expiry, maintain the
    /// change logs and catalogs, resolve orphaned transactions, run scheduled backups and, if
    /// configured, convert encrypted files and sync the Raft log periodically.
    pub(super) fn start_tasks(
        &mut self,
        settings: &NodeSettings,
        metrics: Arc<Metrics>,
        stopping: &CancellationToken,
    ) -> Vec<JoinHandle<()>> {
        let converter = self.converter.take();
        let mut tasks =
            super::encryption::start(converter, settings, &self.cluster, &metrics, stopping);

        let config = &settings.config;
        let usual = (config.watch.history_time, config.watch.history_size);
        let archived = settings.archived_history_limits();
        // A node whose settings contradict etcd mode stops when it inherits the mode.
        let etcd = settings.in_etcd_mode().map_or(archived, |it| it.archived_history_limits());
        self.cluster.agent().limit_etcd_history(etcd.1);
        let cluster = Arc::clone(&self.cluster);
        let router = self.router.clone();
        let budget = settings.history_budget().unwrap_or(u64::MAX);
        let limits = move || {
            // Until the state is known, keep what continuous backup may need.
            let state = cluster.node().and_then(|node| node.meta().state());
            let (time, bytes) = match state {
                Some(state) if state.is_etcd_mode() => etcd,
                Some(state) if state.continuous_backup().is_none() => usual,
                _ => archived,
            };
            ChangeLogLimits { time, bytes: bytes.min(budget / u64::from(router.shard_count())) }
        };

        if matches!(config.storage.engine, Engine::Lsm) {
            // Snapshot reads may pin as much memory as the live memtables are allowed to use.
            self.router
                .snapshots()
                .limit_snapshot_memory((4 * config.storage.memtable_max_size).max(16 << 20));
        }
        let node = self.cluster.node_cell();
        tasks.extend(
            maintenance::all_tasks(&self.router, node, Box::new(limits), metrics, stopping)
                .map(spawn),
        );

        let scheduler = Scheduler {
            agent: self.cluster.agent(),
            engine: config.storage.engine.as_str().to_owned(),
            place: config.backup.url.clone(),
            key_file: config.backup.key_file.clone(),
            requires_key: super::encryption::forbids_plaintext_backups(settings),
        };
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let data_dir = &config.storage.data_dir;
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());
        let archiver = Archiver {
            location: format!("{host}:{}", data_dir.display()),
            agent: self.cluster.agent(),
            router: self.router.clone(),
            has_change_log: !config.watch.history_time.is_zero(),
        };
        tasks.extend([spawn(archiver.run()), spawn(scheduler.run(stopping.clone()))]);

        if config.storage.sync == SyncMode::Interval {
            let cluster = Arc::clone(&self.cluster);
            let every = config.storage.sync_interval;
            let stopping = stopping.clone();
            tasks.push(spawn(async move {
                let _ = stopping.run_until_cancelled(cluster.sync_at_intervals(every)).await;
            }));
        }
        tasks
    }

    /// Flushes the engines. Performs blocking I/O.
    pub(super) fn close(self) -> Result<(), Error> {
        match self.router.flush() {
            // A member that never joined its cluster has nothing to flush.
            Err(error) if error.reason() != Reason::NotServing => {
                Err(Error::Storage(error.to_string()))
            }
            _ => Ok(()),
        }
    }
}

/// Opens the engines' directory within the data directory, or creates it.
pub(super) fn open_environment(
    config: &Config,
    fs: &Arc<dyn FileSystem>,
) -> Result<Arc<dyn Environment>, Error> {
    let storage = &config.storage;
    let engine = storage.engine.as_str();
    let failed = |error: kvstore_storage::engine::Error| Error::Storage(error.to_string());
    match storage.engine {
        Engine::Sled => {
            let options = SledOptions {
                cache_bytes: storage.block_cache_max_size as u64,
                disk_reserve_bytes: engine_reserve(storage.disk_free_min),
                ..SledOptions::default()
            };
            let environment =
                SledEnvironment::open(storage.data_dir.join(engine), options).map_err(failed)?;
            Ok(Arc::new(environment))
        }
        Engine::Memory => Ok(Arc::new(MemoryEnvironment::new())),
        Engine::Lsm => {
            let directory = storage.data_dir.join(engine);
            let options = lsm_options(config);
            let environment = LsmEnvironment::open(Arc::clone(fs), directory, options);
            Ok(Arc::new(environment.map_err(failed)?))
        }
    }
}

fn lsm_options(config: &Config) -> LsmOptions {
    let storage = &config.storage;
    // Smaller tables also get a smaller base level, because merging level 0 needs disk space for a
    // copy of that level.
    let usual = PickerOptions::default();
    let table_bytes = usual.table_bytes.min(storage.sstable_max_size as u64);
    let base_bytes = usual.base_bytes.min((4 * table_bytes).max(storage.memtable_max_size as u64));

    LsmOptions {
        picker: PickerOptions { base_bytes, table_bytes, ..usual },
        memtable_bytes: storage.memtable_max_size,
        memtables_bytes_max: 4 * storage.memtable_max_size,
        cache_bytes: storage.block_cache_max_size,
        open_files_max: storage.open_files_max,
        table_bytes_max: storage.sstable_max_size as u64,
        // The Raft log serves as the write-ahead log. If the environment finds an old engine-level
        // log, it flushes that log's rows to SSTables.
        log: false,
        compaction: config.compaction.enabled,
        compaction_interval: config.compaction.interval,
        // Raft leaders reject writes when free disk space falls below the reserve. The engines keep
        // only a fraction of the reserve free, so that they can still apply committed writes.
        disk_reserve_bytes: engine_reserve(storage.disk_free_min),
        ..LsmOptions::new(rand::random())
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::engine::testing::value;
    use kvstore_storage::engine::{Durability, WriteBatch};
    use kvstore_storage::util::fs::RealFileSystem;

    use super::*;

    #[test]
    fn rows_in_an_engines_own_log_are_kept() {
        let place = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.storage.data_dir = place.path().to_owned();
        let fs: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        let row = |number: u8| {
            let mut batch = WriteBatch::new();
            batch.put(&[b"\x01", &[number]], &[b"1"], None);
            batch
        };
        {
            // Use the options of standalone nodes that predate Raft groups.
            let options = LsmOptions { log: true, ..lsm_options(&config) };
            let directory = place.path().join("lsm");
            let environment = LsmEnvironment::open(Arc::clone(&fs), directory, options);
            let engine = environment.expect("opens").open("shard-0").expect("opens");
            for number in 0..100 {
                engine.write(&row(number), Durability::Sync).expect("is in the log only");
            }
            assert_eq!(engine.status().disk_bytes, 0, "there is no table");
        }
        for opening in 0..3 {
            let environment = open_environment(&config, &fs).expect("opens");
            assert!(environment.status().log.is_none(), "it has no log");
            let engine = environment.open("shard-0").expect("opens");
            for number in 0..100 + opening {
                assert!(value(&*engine, &[1, number]).is_some(), "{opening}: {number}");
            }
            engine.write(&row(100 + opening), Durability::Sync).expect("is flushed");
            engine.write(&row(200), Durability::None).expect("is lost, as the groups expect");
        }
    }
}
