//! Checks `kvstore.backup.url` before a backup schedule or a request for a backup is accepted.
//!
//! Any node may come to run the scheduled backups, so all must reach the same target with the same
//! key. The node that receives the schedule writes a marker file that names its key. Every running
//! node then reads the marker, and writes and deletes a file of its own.

use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, NodeName, RetentionPolicy};
use kvstore_core::error::{Error, Reason, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use uuid::Uuid;

use super::agent::Agent;
use super::node_target::{TargetSettings, on_thread, unusable};
use super::rpc::BackupRequest;
use super::target::{Depth, Retries};

/// Timeout of one step on one node.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Bounds the threads that a hung network file system can block.
static PROBE_THREADS: Semaphore = Semaphore::const_new(4);

/// One step of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ProbeStep {
    /// Writes the marker.
    Mark,
    /// Reads the marker, and exercises the permissions that backups and prunes need.
    Check,
    /// Deletes the marker.
    Unmark,
}

impl TargetSettings {
    async fn probe(&self, id: Uuid, step: ProbeStep) -> Result<()> {
        let target = self.open_for_writing(Retries::Brief).await?;
        let key_name = self.key()?.map_or_default(|key| key.name().as_bytes().to_vec());
        // Write outside the key's folder, because creating the folder binds the target to the key.
        let root = target.without_key();

        match step {
            ProbeStep::Mark => root.write(&marker(id), &key_name).await,
            ProbeStep::Unmark => root.remove_unlocked(&[marker(id)]).await.map(drop),
            ProbeStep::Check => {
                drop(target.staging_dir()?);
                target.list_to("backups", Depth::Shallow).await?;

                let own = marker(Uuid::new_v4());
                root.write(&own, b"").await?;
                root.remove_unlocked(&[own]).await?;

                match root.read(&marker(id)).await? {
                    Some(name) if name == key_name => Ok(()),
                    Some(_) => Err(unusable(
                        "the nodes have different keys; give all the same kvstore.backup.key-file",
                    )),
                    None => Err(unusable(format!(
                        "{} is not shared by all nodes; set kvstore.backup.url to one bucket or network file system",
                        root.show("")
                    ))),
                }
            }
        }
    }
}

impl Agent {
    async fn probe_at(&self, node: &NodeName, id: Uuid, step: ProbeStep) -> Result<()> {
        let response = self.ask(node, BackupRequest::Probe { id, step }).await;
        response.map(drop).map_err(|error| match error.reason() {
            Reason::NoLeader | Reason::NotServing => error,
            _ => unusable(format!("backups would fail on {node}: {}", error.message())),
        })
    }

    /// Runs one step on a dedicated thread, because a directory target blocks on its file system.
    pub(super) async fn probe(&self, id: Uuid, step: ProbeStep) -> Result<()> {
        let settings = self.target_settings()?;
        let probe = async {
            let permit = PROBE_THREADS.acquire().await.expect("the semaphore is never closed");
            let work = move || async move {
                let _permit = permit;
                settings.probe(id, step).await
            };
            on_thread("backup-check", work).await
        };
        timeout(PROBE_TIMEOUT, probe).await.unwrap_or_else(|_| {
            Err(unusable(format!("kvstore.backup.url did not respond within {PROBE_TIMEOUT:?}")))
        })
    }

    /// Checks that every healthy node can write scheduled backups to the same target.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION with the first node that cannot, and the cause.
    pub async fn check_target(&self) -> Result<()> {
        let (local, id) = (self.node()?, Uuid::new_v4());
        let mut nodes: Vec<_> = self.survey().await?.nodes().cloned().collect();
        nodes.retain(|node| node == local.name() || !local.meta().route().avoids(node));
        for node in self.members().iter().filter(|node| !nodes.contains(node)) {
            tracing::warn!(%node, "cannot check a node's backup target, because the node is down or degraded");
        }
        self.probe_at(local.name(), id, ProbeStep::Mark).await?;
        let checks =
            join_all(nodes.iter().map(|node| self.probe_at(node, id, ProbeStep::Check))).await;
        let unmarked = self.probe_at(local.name(), id, ProbeStep::Unmark).await;
        checks.into_iter().chain([unmarked]).collect()
    }

    /// Returns the error with which a change of the schedule would reject this interval.
    pub fn check_interval(&self, every_seconds: u32) -> Result<()> {
        let state = self.node()?.meta().state();
        let state = state.ok_or_else(|| Error::new(Reason::NotServing, "the node is starting"))?;
        let scheduled =
            ClusterState::clone(&state).schedule_backups(every_seconds, RetentionPolicy::default());
        scheduled.map_err(|error| Error::new(Reason::FailedPrecondition, error.0))
    }
}

fn marker(id: Uuid) -> String {
    format!(".kvstore-check-{id}")
}
