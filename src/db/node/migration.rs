//! Migrates a cluster from a version below 7 after a full stop.
//!
//! This release uses every feature of cluster version 7, so it must not share a shard with an older
//! release. A node whose data directory has an older version therefore takes these steps:
//!
//! 1. It opens only its replica of the meta group, and its peer layer rejects older releases.
//! 2. Once the meta group has a quorum, any such node commits [`ClusterState::migrate`]. That is one
//!    idempotent compare-and-set, so a restart or an election only causes a retry.
//! 3. The server saves the new version in the data directory, which older releases then reject.
//! 4. The node opens its shards. They replay their logs under the rules that each entry names, and
//!    the usual background tasks add change logs, index formats and history times.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_core::cluster::ClusterState;
use kvstore_core::error::Result;

use super::Host;
use super::replicas::ReplicaManager;

/// The progress of a node's migration.
pub(super) struct Migration {
    /// True until the node has opened its shards.
    is_pending: AtomicBool,
    /// True once the data directory records the new version.
    is_saved: AtomicBool,
}

impl Migration {
    pub(super) const fn new(is_pending: bool) -> Self {
        Self { is_pending: AtomicBool::new(is_pending), is_saved: AtomicBool::new(false) }
    }
}

impl Host {
    /// True while this node keeps its shards closed, because its cluster version is too old.
    pub fn awaits_migration(&self) -> bool {
        self.migration.is_pending.load(Ordering::Acquire)
    }

    /// Lets this node open its shards. The data directory must already record the new version.
    pub fn finish_migration(&self) {
        self.migration.is_saved.store(true, Ordering::Release);
    }
}

impl ReplicaManager {
    /// Takes the next step of the migration.
    pub(super) async fn migrate(&self, state: &ClusterState) -> Result<()> {
        if self.host.migration.is_saved.load(Ordering::Acquire) {
            self.open_held_replicas().await?;
            self.host.migration.is_pending.store(false, Ordering::Release);
            tracing::info!("finished the migration to cluster version {}", state.version);
        } else if !state.has_version() {
            let migrate = |state: &mut ClusterState| {
                state.migrate();
                Ok(())
            };
            if let Err(error) = self.host.meta.change(migrate).await {
                tracing::debug!(%error, "cannot migrate the cluster yet");
            }
        }
        Ok(())
    }
}
