//! Fences a node that has created a second cluster because it lost its data.
//!
//! The first node of a grown cluster lists no peers. On an empty disk, it cannot distinguish its
//! restart from a first start, so it creates a single-node cluster. That cluster is on *probation*:
//! if an authenticated member of another cluster addresses the node by name (`peers/other_cluster`),
//! the node stops serving and exits.
//!
//! A forgotten node sends the same handshake to a cluster that has deliberately replaced its own. The
//! probation therefore ends once the cluster is evidently wanted: when it gains a member, receives a
//! restore or a migration, or has run for [`HOURS`]. A restored or recovered directory has none.
//!
//! The fence is a text file with the reason, and the node does not start while that file exists. No
//! data is deleted. The fence also ends the probation, so deleting the file keeps the new cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvstore_api::readiness::Readiness;
use kvstore_backup::Agent;
use kvstore_core::cluster::{MembershipState, NodeName};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::peers::{LocalPeer, next_survivor};
use kvstore_storage::util::fs::{FileSystem, read_file, replace_file};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

use super::{DataDirectory, Identity};
use crate::Error;

/// The length of a probation. It counts running time, because the survivors of a power failure may
/// return days later, together with this node.
pub(super) const HOURS: u32 = 24;

const HOUR: Duration = Duration::from_hours(1);

/// The name starts with that of the identity file, so that the file is never encrypted.
const FENCE: &str = "identity.json.fenced";

const FENCE_BYTES_MAX: u64 = 4 << 10;

/// The probation of a running node.
pub(crate) struct Probation {
    fs: Arc<dyn FileSystem>,
    local: Arc<LocalPeer>,
    agent: Agent,
    readiness: Arc<Readiness>,
    /// Receives the message for the operator when the node must stop serving.
    fence: watch::Sender<Option<String>>,
    hour_ends: Instant,
}

/// An event that affects a probation.
pub(crate) enum ProbationEvent {
    HourPassed,
    /// A member of the cluster with this id has connected.
    Survivor(NodeName, Uuid),
}

impl Probation {
    pub(crate) fn new(
        fs: Arc<dyn FileSystem>,
        local: Arc<LocalPeer>,
        agent: Agent,
        readiness: Arc<Readiness>,
        fence: watch::Sender<Option<String>>,
    ) -> Self {
        Self { fs, local, agent, readiness, fence, hour_ends: Instant::now() + HOUR }
    }

    /// Waits for the next event, which never comes if `identity` is not on probation. Cancel-safe.
    pub(crate) async fn next_event(&self, identity: &Identity) -> ProbationEvent {
        if identity.probation_hours.is_none() || self.fence.borrow().is_some() {
            return std::future::pending().await;
        }

        tokio::select! {
            biased;
            (node, cluster) = next_survivor(&self.local) => ProbationEvent::Survivor(node, cluster),
            () = sleep_until(self.hour_ends) => ProbationEvent::HourPassed,
        }
    }

    /// Fences the node, or shortens or ends its probation.
    pub(crate) async fn handle(
        &mut self,
        event: ProbationEvent,
        directory: DataDirectory,
    ) -> DataDirectory {
        let ProbationEvent::Survivor(survivor, cluster) = event else {
            self.hour_ends = Instant::now() + HOUR;
            return self.save(directory, DataDirectory::count_probation_hour).await;
        };

        match self.is_wanted(&directory).await {
            Some(true) => return self.save(directory, DataDirectory::end_probation).await,
            Some(false) => {}
            // The survivor reconnects, which repeats the check.
            None => return directory,
        }

        let own = &directory.identity.node;
        let reason = format!(
            "node {own} started without data and created a new cluster, but node {survivor} expects it in cluster {cluster}"
        );
        self.fence.send_replace(Some(explain(&reason, &directory.path)));
        self.save(directory, move |directory, fs| directory.write_fence(fs, &reason)).await
    }

    /// Returns whether the cluster was grown or restored, or `None` while its shards do not serve.
    async fn is_wanted(&self, directory: &DataDirectory) -> Option<bool> {
        if matches!(self.local.standing(), MembershipState::Formed(it) if it.members.len() > 1) {
            return Some(true);
        }

        // Do not wait for the shards of a first start, because they would serve clients too.
        if directory.was_empty && !self.readiness.has_been_ready() {
            return Some(false);
        }
        self.agent.has_begun_restore().await.ok()
    }

    /// Runs `change` on a blocking thread. After a failure, the probation continues.
    async fn save(
        &self,
        mut directory: DataDirectory,
        change: impl FnOnce(&mut DataDirectory, &dyn FileSystem) -> Result<(), Error> + Send + 'static,
    ) -> DataDirectory {
        let fs = Arc::clone(&self.fs);
        let saved = spawn_blocking(move || {
            if let Err(error) = change(&mut directory, &*fs) {
                tracing::error!(%error, "cannot save the state of this node's new cluster");
            }
            directory
        });
        saved.await.expect("saving the identity does not panic")
    }
}

impl DataDirectory {
    pub(super) fn count_probation_hour(&mut self, fs: &dyn FileSystem) -> Result<(), Error> {
        let left = self.identity.probation_hours.filter(|hours| *hours > 1).map(|hours| hours - 1);
        self.change(fs, Identity { probation_hours: left, ..self.identity.clone() })
    }

    fn end_probation(&mut self, fs: &dyn FileSystem) -> Result<(), Error> {
        self.change(fs, Identity { probation_hours: None, ..self.identity.clone() })
    }

    fn write_fence(&mut self, fs: &dyn FileSystem, reason: &str) -> Result<(), Error> {
        replace_file(fs, &self.path, FENCE, format!("{reason}\n").as_bytes())
            .map_err(|source| Error::file("write", &self.path.join(FENCE), source))?;
        self.end_probation(fs)
    }
}

/// Fails if `directory` is fenced.
pub(super) fn check_fence(fs: &dyn FileSystem, directory: &Path) -> Result<(), Error> {
    let path = directory.join(FENCE);
    match read_file(fs, &path, FENCE_BYTES_MAX) {
        Ok(text) => Err(Error::Foreign(explain(String::from_utf8_lossy(&text).trim(), directory))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(Error::file("read", &path, source)),
    }
}

/// Removes the fence, if any, of a directory that is about to be reinitialized.
pub(super) fn remove_fence(fs: &dyn FileSystem, directory: &Path) -> Result<(), Error> {
    let path = directory.join(FENCE);
    match fs.remove(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(Error::file("remove", &path, source))
        }
        _ => Ok(()),
    }
}

/// Adds the remedies to the `reason` of a fence.
fn explain(reason: &str, directory: &Path) -> String {
    let fence = directory.join(FENCE);
    format!(
        "{reason}, so this node does not serve. \
         If its original volume still exists, mount that. \
         Otherwise, to rejoin, move {} aside, start this node with kvstore.cluster.join set to the address of a surviving node, and run kvstore node renew. \
         The directory keeps all writes that this node has acknowledged. To export them, or to keep the new cluster instead of the old one, delete {}",
        directory.display(),
        fence.display()
    )
}
