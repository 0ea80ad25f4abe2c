//! Corruption handling: a corrupt file takes down only the replica that owns it, and the cluster
//! replaces that replica.
//!
//! | Corruption found | The replica | Repair |
//! |---|---|---|
//! | while opening a replica (manifest, table, state) | does not run | the cluster replaces it |
//! | at run time, in a table that a read, a compaction, a backup or a failed transfer (`scrub`) touches | votes, and serves what it can read | the cluster replaces it once the other live replicas form a quorum |
//! | in the shared log | no replica runs, because each may have lost its Raft vote ([`lose_log`]) | the cluster replaces all of them |
//! | in the meta group's replica | does not run ([`check_meta`]) | the node requests a new replica from its peers before it starts |
//! | by a consistency check: corrupt, or diverged from the majority ([`Corruption::condemn`]) | runs until it is replaced | for a shard, as for a table block; for the meta group, the node restarts and requests a new replica |
//!
//! To replace a replica, the node asks the cluster to retire the replica id
//! (`ClusterState::renew_replica`). Once a quorum has confirmed that, the node erases the replica
//! like any other removed replica, but quarantines its files ([`Environment::set_aside`]). The
//! cluster then adds a new replica on this node. Nothing is moved or removed until the id is
//! retired, so an operator can still restore a file manually.
//!
//! Replacement needs a quorum of the other replicas, one of which is verified to be intact
//! (`repair`). If the corrupt replica is the only one, requests for its shard fail with CORRUPTION,
//! and all other shards are still served.
//!
//! Used by `node/replicas` (when opening replicas, and in each reconciliation round),
//! `server/cluster` (before startup) and `node/check`.

pub(super) mod repair;
mod scrub;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::error::{Cause, Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::{Direction, Environment, KeyRange};
use kvstore_storage::util::fs::{DAMAGED, FileSystem};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Host;
use super::check::Checks;
use super::replica_table::ReplicaTable;
use crate::raft::Replica;
use crate::raft::log::LogStore;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, ReplicaId};

/// Advice in error messages on how to recover data that has no other replica.
pub const RESTORE: &str = "put the file back from a copy and restart the node, or export the readable data with kvstore engine dump (docs/operations.md, Corrupt files)";

/// The status message for a corrupt replica that is still waiting for a consistency check to mark
/// it for replacement.
const AWAITS_MAJORITY: &str = "a consistency check will replace the replica once a majority of the replicas are intact and identical";

/// How long a node keeps running after it has marked its replica of the meta group as lost, so that
/// a client can still fetch the result of the consistency check.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// The node's corrupt replicas, by group.
pub(super) type CorruptReplicas = BTreeMap<GroupId, CorruptReplica>;

/// A replica with corrupt files.
#[derive(Debug, Clone)]
pub(super) struct CorruptReplica {
    replica: ReplicaId,
    what: String,
    /// True if the replica keeps running despite the corruption.
    runs: bool,
    /// Why the replica has not been replaced yet.
    refused: Option<String>,
    /// For the meta group: the time at which the node exits to get a new replica.
    restart_at: Option<Instant>,
}

impl CorruptReplica {
    const fn new(replica: ReplicaId, what: String, runs: bool) -> Self {
        Self { replica, what, runs, refused: None, restart_at: None }
    }
}

/// Durably marks every replica in the replica table of `directory` as having lost its log. These
/// replicas never run again.
///
/// # Errors
///
/// I/O errors, or a corrupt replica table.
pub fn lose_log(fs: &Arc<dyn FileSystem>, directory: &Path) -> std::io::Result<()> {
    let mut table = ReplicaTable::open(Arc::clone(fs), directory.to_owned())?;
    let held = table.held();
    table.lose(held.into_keys())
}

/// Verifies the node's replica of the meta group by reading all of its data, which is small. If the
/// replica is corrupt, marks it as lost and returns the corruption error. Performs blocking I/O.
///
/// # Errors
///
/// I/O errors, or a corrupt replica table.
pub fn check_meta(
    fs: &Arc<dyn FileSystem>,
    directory: &Path,
    environment: &Arc<dyn Environment>,
    log: &LogStore,
) -> Result<Option<Error>> {
    let failed = |error: std::io::Error| Error::new(Reason::Corruption, error.to_string());
    let mut table = ReplicaTable::open(Arc::clone(fs), directory.to_owned()).map_err(failed)?;
    if table.replica(GroupId::META).is_none() || table.is_lost(GroupId::META) {
        return Ok(None);
    }

    let read = || -> Result<()> {
        let log = Arc::new(log.group(GroupId::META));
        let state = ReplicaState::open(Arc::clone(environment), GroupId::META, log)?;
        let engine = state.engine();
        let mut rows = engine.scan(KeyRange::ALL, Direction::Forward)?;
        while rows.next()?.is_some() {}
        Ok(())
    };
    match read() {
        Err(error) if error.reason() == Reason::Corruption => {
            table.lose([GroupId::META]).map_err(failed)?;
            Ok(Some(error))
        }
        read => read.map(|()| None),
    }
}

/// Returns the id of the meta group replica that the node in `directory` has lost, if any. The node
/// sends this id when it requests a replacement.
///
/// # Errors
///
/// CORRUPTION for a corrupt replica table, and I/O errors.
pub fn lost_meta(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<Option<ReplicaId>> {
    let table = ReplicaTable::open(Arc::clone(fs), directory.to_owned()).map_err(super::damaged)?;
    Ok(table.replica(GroupId::META).filter(|_| table.is_lost(GroupId::META)))
}

/// Returns the corrupt files and directories that were moved aside in the data directory `data`.
pub fn quarantined_paths(fs: &dyn FileSystem, data: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for directory in [data.to_owned(), data.join("lsm")] {
        // Ignore listing errors, because an unreadable directory is reported elsewhere.
        let names = fs.list(&directory).unwrap_or_default();
        let aside = names.into_iter().filter(|name| name.ends_with(DAMAGED));
        found.extend(aside.map(|name| directory.join(name)));
    }
    found
}

/// Records which local replicas are corrupt.
pub struct Corruption {
    host: Arc<Host>,
    corrupt_replicas: Mutex<CorruptReplicas>,
    checks: Arc<Checks>,
}

impl Corruption {
    pub(super) fn new(host: &Arc<Host>, checks: &Arc<Checks>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            corrupt_replicas: Mutex::default(),
            checks: Arc::clone(checks),
        })
    }

    /// Records that a replica cannot be opened, so that the node continues without it.
    pub(super) fn record_open_failure(&self, id: GroupId, replica: ReplicaId, error: &Error) {
        let what = error.message().to_owned();
        tracing::error!(
            "{}: the local replica is corrupt and was not started: {what}",
            ShardId(id.0)
        );
        if self.host.is_standalone.load(Ordering::Acquire) {
            tracing::error!(
                "{} is unavailable, but all other shards are served: {RESTORE}",
                ShardId(id.0)
            );
        }

        if let Some(route) = self.host.route(id) {
            // Clients see only the path relative to the data directory.
            let directory = format!("{}/", self.host.directory.display());
            let what = what.replace(&directory, "");
            let message = format!(
                "{} is corrupt, and no other node has a replica of it: {what}; {RESTORE}",
                ShardId(id.0)
            );
            let error = Cause::OnlyReplicaCorrupt
                .error(message)
                .with("shard", ShardId(id.0).public_number());
            route.set_corruption(Some(error));
        }

        self.corrupt_replicas.lock().insert(id, CorruptReplica::new(replica, what, false));
    }

    /// Describes the corruption that prevents `replica` from running, if any.
    pub(super) fn open_failure(&self, id: GroupId, replica: ReplicaId) -> Option<String> {
        let damages = self.corrupt_replicas.lock();
        let damage = damages.get(&id).filter(|damage| damage.replica == replica && !damage.runs);
        damage.map(|damage| damage.what.clone())
    }

    /// Marks a replica for replacement because a consistency check has found it faulty. The next
    /// round of [`Self::repair_corrupt_replicas`] starts the replacement. Fails if the replica is
    /// not on this node.
    pub(super) fn condemn(
        &self,
        id: GroupId,
        replica: ReplicaId,
        reason: String,
    ) -> Result<(), String> {
        // Verify under the lock that the replica still exists, because a corruption record for an
        // erased replica would hide later corruption in the same group.
        let mut damages = self.corrupt_replicas.lock();
        if damages.get(&id).is_none_or(|damage| damage.replica != replica) {
            self.host.replica_with_id(id, replica)?;
            tracing::error!("{id}: replacing the replica on this node: {reason}");
            self.host.settings.metrics.checks.replacements.inc();
            damages.insert(id, CorruptReplica::new(replica, reason, true));
        }
        Ok(())
    }

    /// Returns true if a read, a backup or a scrub has found corruption in a running replica.
    pub(super) fn has_known_corruption(&self, replica: &Replica) -> bool {
        self.is_corrupt(replica.group(), replica.id())
            || self
                .checks
                .scrub_findings(&self.host)
                .iter()
                .any(|(group, _)| *group == replica.group())
    }

    /// Returns why the node must restart to replace its replica of the meta group, if it must.
    pub(super) fn meta_restart_reason(&self) -> Option<String> {
        let damages = self.corrupt_replicas.lock();
        let damage = damages.get(&GroupId::META)?;
        (damage.restart_at? <= Instant::now()).then(|| {
            format!(
                "this node must restart to replace its replica of the meta group: {}",
                damage.what
            )
        })
    }

    /// Returns true if this node's replica of the group is corrupt and not running.
    pub fn does_without(&self, id: GroupId) -> bool {
        self.corrupt_replicas.lock().get(&id).is_some_and(|damage| !damage.runs)
    }

    /// Clears the corruption record of an erased replica. Returns true if there was a record.
    pub(super) fn clear_corruption(&self, id: GroupId) -> bool {
        if let Some(route) = self.host.route(id) {
            route.set_corruption(None);
        }
        self.corrupt_replicas.lock().remove(&id).is_some()
    }

    /// Describes this node's corrupt replicas, and the corrupt files that were moved aside.
    /// Performs blocking I/O.
    pub fn damage(&self) -> Vec<String> {
        let is_standalone = self.host.is_standalone.load(Ordering::Acquire);
        let next = if is_standalone { RESTORE } else { "the other nodes will replace the replica" };
        let describe = |(id, damage): (&GroupId, &CorruptReplica)| {
            let next = damage.refused.as_deref().unwrap_or(next);
            format!("{id}: {}; {next}", damage.what)
        };
        let damages = self.corrupt_replicas.lock().clone();
        let mut all: Vec<_> = damages.iter().map(describe).collect();

        let next = if is_standalone { RESTORE } else { AWAITS_MAJORITY };
        let scrubbed = self
            .checks
            .scrub_findings(&self.host)
            .into_iter()
            .filter(|it| !damages.contains_key(&it.0));
        all.extend(scrubbed.map(|(id, what)| format!("{id}: {what}; {next}")));

        let aside = quarantined_paths(&*self.host.settings.fs, &self.host.directory);
        all.extend(aside.into_iter().map(|path| {
            format!(
                "corrupt data at {} was set aside; remove it when it is no longer needed",
                path.display()
            )
        }));
        all
    }

    /// Records the corruption that the engines of running replicas have detected.
    pub(super) fn record_runtime_corruption(&self) {
        for replica in self.host.replicas.load().values() {
            let Some(error) = replica.state().engine().damage() else { continue };
            let damage = CorruptReplica::new(replica.id(), error.to_string(), true);
            let id = replica.group();
            self.corrupt_replicas.lock().entry(id).or_insert_with(|| {
                tracing::error!("{id}: the local replica is corrupt: {}", damage.what);
                damage
            });
        }
    }

    /// Records corruption in a running replica that its engine has not detected, so that the
    /// replica is replaced. Does nothing if the replica has left this node.
    pub fn record_corruption(&self, id: GroupId, replica: ReplicaId, what: String) {
        let mut damages = self.corrupt_replicas.lock();
        if self.host.replica_with_id(id, replica).is_ok() {
            damages.entry(id).or_insert_with(|| {
                tracing::error!("{}: the local replica is corrupt: {what}", ShardId(id.0));
                CorruptReplica::new(replica, what, true)
            });
        }
    }

    /// Requests a scrub of the local replicas that `is_affected` selects, after a reader of whole
    /// files has failed. Corruption that the scrub confirms is repaired like that of a failed read.
    pub fn suspect_corruption(&self, is_affected: &dyn Fn(GroupId) -> bool) {
        for (_, replica) in self.host.replicas.load().iter().filter(|(id, _)| is_affected(**id)) {
            replica.state().suspicion.raise();
        }
    }

    /// Returns true if this node has recorded `replica` as corrupt.
    pub fn is_corrupt(&self, id: GroupId, replica: ReplicaId) -> bool {
        self.corrupt_replicas.lock().get(&id).is_some_and(|damage| damage.replica == replica)
    }
}
