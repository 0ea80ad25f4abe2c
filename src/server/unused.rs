//! Detects and clears data directories that have never stored data.
//!
//! Users often start a standalone node before setting up a cluster, or forget a setting on one of
//! the nodes. Such a directory can be reinitialized without losing anything.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use kvstore_config::NodeSettings;
use kvstore_db::node::{TABLE, is_empty};
use kvstore_db::raft::log::{LogOptions, LogStore};

use super::Error;
use super::encryption::DataFiles;
use super::log::LOG;
use super::storage::open_environment;

/// True if the configured data directory has never stored a write. This process must hold the
/// directory's lock. Performs blocking I/O.
pub(super) fn is_unused(settings: &NodeSettings) -> Result<bool, Error> {
    let config = &settings.config;
    let fs = DataFiles::open(settings)?.fs;

    let failed = |error: &dyn std::fmt::Display| Error::Storage(error.to_string());
    let log = config.storage.data_dir.join(LOG);
    if log.exists() {
        let log = LogStore::open(Arc::clone(&fs), log, LogOptions::new(rand::random()));
        if log.map_err(|error| failed(&error))?.has_commands() {
            return Ok(false);
        }
    }
    let environment = open_environment(config, &fs)?;
    is_empty(&*environment).map_err(|error| failed(&error))
}

/// Removes the engines, the log and the replica table from the data directory at `path`. If this is
/// interrupted by a crash, the directory still counts as unused.
pub(super) fn clear(path: &Path) -> Result<(), Error> {
    for name in ["lsm", "sled", LOG, TABLE] {
        let path = path.join(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::file("remove", &path, error));
            }
            _ => {}
        }
    }
    Ok(())
}
