//! Opens the Raft log that all replicas of a node share. Used by `server/cluster`.

use std::path::Path;
use std::sync::Arc;

use kvstore_config::{Config, Engine};
use kvstore_db::node;
use kvstore_db::raft::log::{LogOptions, LogStore};
use kvstore_storage::util::fs::{DAMAGED, FileSystem};

use super::Error;

/// Directory of the log within the data directory.
pub(super) const LOG: &str = "raft";

/// Opens the shared Raft log. Performs blocking I/O.
///
/// If the log is corrupt, any local replica may have lost its persisted Raft vote. A node with
/// peers then discards all its replicas and starts with an empty log.
pub(super) fn open(
    config: &Config,
    fs: &Arc<dyn FileSystem>,
    has_others: bool,
) -> Result<LogStore, Error> {
    let data = &config.storage.data_dir;
    let path = data.join(LOG);
    let open = || LogStore::open(Arc::clone(fs), path.clone(), options(config));
    let storage = |error: std::io::Error| Error::Storage(error.to_string());
    let damage = match open() {
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => error,
        log => return log.map_err(storage),
    };
    if !has_others {
        return Err(Error::Foreign(format!("{damage}; {}", node::RESTORE)));
    }

    node::lose_log(fs, data).map_err(storage)?;
    let aside = data.join(format!("{LOG}{DAMAGED}"));
    remove_directory(&aside).map_err(|source| Error::file("remove", &aside, source))?;
    fs.rename(&path, &aside).map_err(|source| Error::file("rename", &path, source))?;
    fs.sync_dir(data).map_err(|source| Error::file("sync", data, source))?;
    tracing::error!(
        "this node's write-ahead log is corrupt and was moved to {}; all local replicas will be rebuilt from the other nodes: {damage}",
        aside.display()
    );
    open().map_err(storage)
}

/// Segment size of an in-memory log. It can be small, because the log does not outlive the process
/// and new replicas receive snapshots.
const LOG_BYTES_IN_MEMORY: u32 = 1 << 20;

/// The log at its maximum size has at least this many segments, because space is freed in whole
/// segments.
const SEGMENTS_MIN: u64 = 16;

fn options(config: &Config) -> LogOptions {
    let usual = LogOptions::new(rand::random());
    let segment_bytes = ((config.raft.log_max_size / SEGMENTS_MIN) >> 20).max(1) << 20;
    let options = LogOptions {
        segment_bytes: u32::try_from(segment_bytes).unwrap_or(u32::MAX).min(usual.segment_bytes),
        buffer_bytes_max: config.memory.share(usual.buffer_bytes_max),
        cache_bytes: config.memory.share(usual.cache_bytes),
        ..usual
    };
    match config.storage.engine {
        Engine::Memory => LogOptions { segment_bytes: LOG_BYTES_IN_MEMORY, ..options },
        Engine::Lsm | Engine::Sled => options,
    }
}

fn remove_directory(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
