//! Registers the node's health checks.

use std::sync::Arc;

use kvstore_config::Config;
use kvstore_core::telemetry::{ComponentHealth, Health, Status};
use kvstore_db::tasks::spawn;
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem};
use tokio_util::sync::CancellationToken;

use super::storage::Storage;
use super::{Error, Server};

/// Registers the components that determine the node's health and readiness. Must be called on the
/// runtime, because it spawns a task that polls them until `stopping` is cancelled.
pub(super) fn register(
    health: &Arc<Health>,
    storage: &Storage,
    config: &Config,
    stopping: &CancellationToken,
) {
    let environment = Arc::clone(&storage.environment);
    health.register(
        "storage",
        Box::new(move || {
            let writable = environment.status().writable;
            let status = if writable { Status::Up } else { Status::Down };
            ComponentHealth::new(status)
                .detail("engine", environment.kind())
                .detail("writable", writable)
        }),
    );
    let environment = Arc::clone(&storage.environment);
    health.works_unless(Box::new(move || environment.failure()));

    let [shards, ready, works] = [(); 3].map(|()| Arc::clone(&storage.cluster));
    health.register("shards", Box::new(move || shards.health()));
    health.ready_unless(Box::new(move || ready.why_not_ready()));
    health.works_unless(Box::new(move || works.failure()));

    let watching = Health::watch(Arc::downgrade(health));
    let stopping = stopping.clone();
    spawn(async move {
        // Stop polling at shutdown, because the components are about to be closed.
        let _ = stopping.run_until_cancelled(watching).await;
    });

    let directory = config.storage.data_dir.clone();
    let free_min = config.storage.disk_free_min;
    if storage.environment.kind() != "memory" {
        health.register(
            "diskSpace",
            Box::new(move || match RealFileSystem.space(&directory) {
                Ok(space) => {
                    let status = if space.available > free_min { Status::Up } else { Status::Down };
                    ComponentHealth::new(status)
                        .detail("total", space.total)
                        .detail("free", space.available)
                        .detail("threshold", free_min)
                        .detail("path", directory.display().to_string())
                        .detail("exists", true)
                }
                Err(error) => {
                    ComponentHealth::new(Status::Unknown).detail("error", error.to_string())
                }
            }),
        );
    }
}

impl Server {
    /// Returns a future that resolves with the error when the node fails fatally.
    pub(super) fn broken(&self) -> impl Future<Output = Error> + use<> {
        let broken = self.health.broken();
        let cluster = Arc::downgrade(&self.storage.cluster);
        let etcd_failed = self.etcd.clone().failed();
        async move {
            let why = tokio::select! {
                why = broken => why,
                error = etcd_failed => return error,
            };
            let is_excluded = cluster.upgrade().and_then(|cluster| cluster.exclusion()).is_some();
            if is_excluded { Error::Foreign(why) } else { Error::Broken(why) }
        }
    }
}
