//! Damage to the files of this node costs the one replica that they belong to.
//!
//! | found | the replica | then |
//! |---|---|---|
//! | when the node opens a replica: manifest, table, state | does not run | the cluster replaces it |
//! | while it runs: a block of a table | votes and serves what it can read | the cluster replaces it, once a majority without it is up |
//! | in the log that all replicas share | none of them runs, because each may have lost its vote ([`lose_log`]) | the cluster replaces them all |
//! | in the replica of the meta group | does not run ([`check_meta`]) | the node asks the others for a new one before it starts |
//! | by a consistency check: it is corrupt, or differs from the majority ([`Node::condemn`]) | runs until it is replaced | a shard: as for a block of a table; the meta group: the node restarts and asks for a new one |
//!
//! To replace a replica, the node has the cluster void its number (`cluster/state/renewed`). Once a
//! quorum has confirmed that, the node erases the replica, as any other that leaves, but keeps its
//! files ([`Environment::set_aside`]). The cluster then brings a new replica to it. Until the
//! number is void nothing is moved or removed, so a file may still be restored by hand.
//!
//! Without a majority of others nobody can replace the replica. If it is the only one, its shard is
//! refused with CORRUPTION, and all others are served.
//!
//! Callers: `node/replicas` (opening, and each of its rounds), `server/cluster` (before the start),
//! `node/check`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Node;
use super::replica_table::ReplicaTable;
use crate::cluster::ClusterState;
use crate::error::{Error, Reason, Result};
use crate::raft::blocking::blocking;
use crate::raft::log::LogStore;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, ReplicaId};
use crate::storage::{Direction, Environment, KeyRange};
use crate::types::ShardId;
use crate::util::fs::{DAMAGED, FileSystem};

/// The way to get data back that no other node has.
pub const RESTORE: &str = "put the file back from a copy and start the node again, or save the rest by kvstore engine dump (docs/operations.md, Damaged files)";

/// The next step for a corrupt replica that a consistency check has not marked for replacement.
const AWAITS_MAJORITY: &str =
    "a consistency check replaces it once a majority of the replicas is intact and equal";

/// Time for which a node keeps running after it has given up its replica of the meta group, so that
/// a client can fetch the check's result from it.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// The damage of the node's replicas, by group.
pub(super) type CorruptReplicas = BTreeMap<GroupId, CorruptReplica>;

/// A replica with damaged files.
#[derive(Debug, Clone)]
pub(super) struct CorruptReplica {
    replica: ReplicaId,
    what: String,
    /// True if the replica runs all the same.
    runs: bool,
    /// The reason why it cannot be replaced.
    refused: Option<String>,
    /// For the meta group: the time at which the node exits to get a new replica.
    restart_at: Option<Instant>,
}

impl CorruptReplica {
    const fn new(replica: ReplicaId, what: String, runs: bool) -> Self {
        Self { replica, what, runs, refused: None, restart_at: None }
    }
}

/// Notes that every replica in the table of `directory` has lost its log, durably. None of them
/// runs again.
///
/// # Errors
///
/// Those of the disk, and of a damaged table.
pub fn lose_log(fs: &Arc<dyn FileSystem>, directory: &Path) -> std::io::Result<()> {
    let mut table = ReplicaTable::open(Arc::clone(fs), directory.to_owned())?;
    let held = table.held();
    table.lose(held.into_keys())
}

/// Reads all of the node's replica of the meta group, which is small. If it is damaged, notes that
/// it must not run again, and returns the damage. Blocks.
///
/// # Errors
///
/// Those of the disk, and of a damaged table.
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

/// Returns the replica of the meta group that the node in `directory` has lost, for whoever gives
/// it a new one.
///
/// # Errors
///
/// CORRUPTION for a damaged table, and errors of the disk.
pub fn lost_meta(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<Option<ReplicaId>> {
    let table = ReplicaTable::open(Arc::clone(fs), directory.to_owned()).map_err(super::damaged)?;
    Ok(table.replica(GroupId::META).filter(|_| table.is_lost(GroupId::META)))
}

/// Returns the damaged files and directories that were set aside in the data directory `data`.
fn set_aside(fs: &dyn FileSystem, data: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for directory in [data.to_owned(), data.join("lsm")] {
        // A directory that cannot be listed has other errors to show.
        let names = fs.list(&directory).unwrap_or_default();
        let aside = names.into_iter().filter(|name| name.ends_with(DAMAGED));
        found.extend(aside.map(|name| directory.join(name)));
    }
    found
}

impl Node {
    /// Goes on without a replica that cannot be opened.
    pub(super) fn do_without(&self, id: GroupId, replica: ReplicaId, error: &Error) {
        let what = error.message().to_owned();
        tracing::error!("{}: its replica here is damaged and does not run: {what}", ShardId(id.0));
        if self.is_alone.load(Ordering::Acquire) {
            tracing::error!("{} is refused, and all others are served: {RESTORE}", ShardId(id.0));
        }
        if let Some(route) = self.route(id) {
            // Callers are told the file's place in the data directory only.
            let directory = format!("{}/", self.directory.display());
            let what = what.replace(&directory, "");
            let message = format!(
                "{} is damaged, and no other node has it: {what}; {RESTORE}",
                ShardId(id.0)
            );
            let error = Error::new(Reason::Corruption, message)
                .with("shard", ShardId(id.0).public_number());
            route.set_damage(Some(error));
        }
        self.damages.lock().insert(id, CorruptReplica::new(replica, what, false));
    }

    /// Returns the damage that keeps `replica` from running, if any.
    pub(super) fn open_failure(&self, id: GroupId, replica: ReplicaId) -> Option<String> {
        let damages = self.damages.lock();
        let damage = damages.get(&id).filter(|damage| damage.replica == replica && !damage.runs);
        damage.map(|damage| damage.what.clone())
    }

    /// Marks a replica for replacement because a consistency check has found it faulty. The next
    /// round of [`Self::heal`] starts the replacement. Fails if the replica is not on this node.
    pub(super) fn condemn(
        &self,
        id: GroupId,
        replica: ReplicaId,
        reason: String,
    ) -> Result<(), String> {
        // Checked under the lock, because a mark that outlived its replica would hide later damage.
        let mut damages = self.damages.lock();
        if damages.get(&id).is_none_or(|damage| damage.replica != replica) {
            self.replica_with_id(id, replica)?;
            tracing::error!("{id}: replacing the replica on this node: {reason}");
            self.settings.metrics.checks.replacements.inc();
            damages.insert(id, CorruptReplica::new(replica, reason, true));
        }
        Ok(())
    }

    /// Durably gives up a condemned replica of the meta group. The node cannot run without that
    /// group, so it exits, and its next start asks the other nodes for a new replica.
    fn give_up_condemned_meta(&self) -> Result<()> {
        let id = GroupId::META;
        if self.damages.lock().get(&id).is_none_or(|damage| damage.restart_at.is_some()) {
            return Ok(());
        }
        blocking(|| self.table.lock().lose([id])).map_err(super::replicas::disk)?;
        if let Some(damage) = self.damages.lock().get_mut(&id) {
            damage.restart_at = Some(Instant::now() + RESTART_DELAY);
        }
        Ok(())
    }

    /// Returns why the node must restart to replace its replica of the meta group, if it must.
    pub(super) fn meta_restart_reason(&self) -> Option<String> {
        let damages = self.damages.lock();
        let damage = damages.get(&GroupId::META)?;
        (damage.restart_at? <= Instant::now()).then(|| {
            format!("a restart must replace this node's replica of the meta group: {}", damage.what)
        })
    }

    /// True if the replica of the group on this node is damaged and does not run.
    pub fn does_without(&self, id: GroupId) -> bool {
        self.damages.lock().get(&id).is_some_and(|damage| !damage.runs)
    }

    /// Forgets the damage of a replica that is erased. Returns true if there was any.
    pub(super) fn forget_damage(&self, id: GroupId) -> bool {
        if let Some(route) = self.route(id) {
            route.set_damage(None);
        }
        self.damages.lock().remove(&id).is_some()
    }

    /// Describes the damaged replicas of this node, and the files that were set aside. Blocks.
    pub fn damage(&self) -> Vec<String> {
        let is_alone = self.is_alone.load(Ordering::Acquire);
        let next = if is_alone { RESTORE } else { "the other nodes replace it" };
        let describe = |(id, damage): (&GroupId, &CorruptReplica)| {
            let next = damage.refused.as_deref().unwrap_or(next);
            format!("{id}: {}; {next}", damage.what)
        };
        let damages = self.damages.lock().clone();
        let mut all: Vec<_> = damages.iter().map(describe).collect();
        let next = if is_alone { RESTORE } else { AWAITS_MAJORITY };
        let scrubbed = self.scrub_findings().into_iter().filter(|it| !damages.contains_key(&it.0));
        all.extend(scrubbed.map(|(id, what)| format!("{id}: {what}; {next}")));
        let aside = set_aside(&*self.settings.fs, &self.directory);
        all.extend(aside.into_iter().map(|path| {
            format!("{} was set aside; remove it when nobody needs it", path.display())
        }));
        all
    }

    /// Has the cluster replace damaged replicas.
    pub(super) async fn heal(&self, state: &ClusterState) -> Result<()> {
        self.note_damage();
        self.give_up_condemned_meta()?;
        if state.members.len() == 1 {
            return Ok(());
        }
        let damages = self.damages.lock().clone();
        for (id, damage) in damages {
            let shard = ShardId(id.0);
            if state.replica_on(shard, self.name()) != Some(damage.replica)
                || damage.runs && !self.others_suffice(state, shard)
            {
                continue;
            }
            if let Some(replica) = self.replica(id).filter(|_| damage.refused.is_none()) {
                // Its callers need not wait for an election.
                replica.step_down().await;
            }
            match self.meta.change(|state| state.renew_replica(shard, damage.replica)).await {
                Ok(()) => tracing::info!("{shard}: a new replica comes to this node"),
                Err(error) if error.reason() == Reason::FailedPrecondition => {
                    let refused = format!("{}: {RESTORE}", error.message());
                    if damage.refused.as_ref() != Some(&refused) {
                        tracing::error!("{shard} cannot be replaced: {refused}");
                    }
                    if let Some(damage) = self.damages.lock().get_mut(&id) {
                        damage.refused = Some(refused);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Notes the damage that running replicas have met.
    fn note_damage(&self) {
        for replica in self.replicas() {
            let Some(error) = replica.state().engine().damage() else { continue };
            let damage = CorruptReplica::new(replica.id(), error.to_string(), true);
            let id = replica.group();
            self.damages.lock().entry(id).or_insert_with(|| {
                tracing::error!("{}: its replica here is damaged: {}", ShardId(id.0), damage.what);
                damage
            });
        }
    }

    /// True if the other replicas of a shard whose nodes are up are a majority.
    fn others_suffice(&self, state: &ClusterState, shard: ShardId) -> bool {
        let Some(shard) = state.shard(shard) else { return false };
        let others = shard.voters.values().filter(|node| *node != self.name());
        let up = others.filter(|node| self.settings.transport.reaches(node)).count();
        2 * up > shard.voters.len()
    }
}
