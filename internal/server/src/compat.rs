//! The released entry points of `server`, which convert their configuration to [`NodeSettings`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::backup::Manifest;
use crate::config::{Config, LoadedConfig, NodeSettings};
use crate::server::{Error, Server, SurvivingCluster, recover_cluster, restore_node, run_node};
use crate::telemetry::Metrics;

impl Server {
    /// Starts a node. A standalone node is ready when this returns. Other nodes must first join
    /// their cluster: see [`Self::joined`].
    ///
    /// # Errors
    ///
    /// See [`enum@Error`]. Nothing is left running.
    pub async fn start(loaded: &LoadedConfig, metrics: Arc<Metrics>) -> Result<Self, Error> {
        let settings = NodeSettings::from_loaded(loaded);
        Self::start_node(&settings, metrics).await
    }
}

/// Runs a node in this process until SIGTERM, SIGINT or SIGQUIT, then shuts it down gracefully.
///
/// # Errors
///
/// See [`enum@Error`].
pub fn run(loaded: &LoadedConfig) -> Result<(), Error> {
    run_node(&NodeSettings::from_loaded(loaded))
}

/// Verifies the backup in `path` and restores it into the data directory of `config`, which must be
/// empty or missing. Performs blocking I/O.
///
/// # Errors
///
/// When the backup is corrupt, its engine or shard count differs from the configuration, the
/// directory is not empty, or a write fails. A node refuses to start on a partially restored
/// directory, and the next restore clears it.
pub fn restore(path: &Path, config: &Config) -> Result<Manifest, Error> {
    restore_node(path, &NodeSettings::from_config(config), crate::node::Downtime::Counted)
}

/// Reports which data can be recovered from `directories`. If `is_confirmed` is set, also writes
/// that data to the configured data directory, under the node id of the first source directory.
/// Performs blocking I/O.
///
/// # Errors
///
/// When the directories belong to different clusters, are in use, or are corrupt; when the data
/// directory is not empty; or when a write fails. Nothing has changed in that case, except that the
/// data directory may be partially filled. The next call clears it.
pub fn recover(
    directories: &[PathBuf],
    config: &Config,
    is_confirmed: bool,
) -> Result<SurvivingCluster, Error> {
    recover_cluster(directories, &NodeSettings::from_config(config), is_confirmed)
        .map(|report| report.surviving)
}
