//! Reconciles this node's replicas with the cluster state: creates and erases replicas, and
//! bootstraps new groups.
//!
//! A single task does this, so two steps never touch a group concurrently. A crash can interrupt
//! any step, and the next startup repeats or completes it.
//!
//! * **Create**: the replica table records the replica, which starts with an empty log and engine
//!   and is attached to its route. The leader then sends entries or a snapshot.
//! * **Erase**: a quorum confirms that the cluster state no longer lists the replica, and the
//!   replica table records a tombstone. The replica is detached from its route and stopped, and its
//!   log is discarded. Its engines are removed once no read uses them; corrupt engines are
//!   quarantined (`corruption`). This includes the replicas of retired and cancelled layouts, even
//!   if no state of this process has named them. A source waits until its change log is copied
//!   (`retired_logs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use kvstore_core::access::Document;
use kvstore_core::cluster::{ClusterState, Replicas, ShardGroups};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::time::{Instant, timeout};

use super::Host;
use crate::injected_bugs::{self, Bug};
use crate::node::corruption::Corruption;
use crate::node::retired_logs::RetiredLogs;
use crate::node::saved_clocks::ShardClocks;
use crate::raft::blocking::blocking;
use crate::raft::files::remove_files;
use crate::raft::replica::Replica;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, ReplicaId};

/// Interval between reconciliation passes while the cluster state does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between reconciliation passes while a group awaits bootstrap, an erased replica still
/// has readers, or the node awaits a migration.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);

/// The initial voters, state and users of a cluster that this node bootstraps.
pub(super) struct Bootstrap {
    pub(super) voters: Replicas,
    pub(super) state: Box<ClusterState>,
    pub(super) users: Option<Document>,
}

/// State that the reconciliation task keeps between rounds.
#[derive(Default)]
struct ReconcileState {
    /// Groups that are not bootstrapped yet, and when each started waiting.
    new_since: BTreeMap<GroupId, Instant>,
    /// Groups whose replica was erased but whose engines may still exist. The value is true if the
    /// engines are corrupt, so their files must be moved aside instead of deleted.
    leftovers: BTreeMap<GroupId, bool>,
    /// The retired sources that still run, and when this task noticed the switch.
    retired_since: BTreeMap<GroupId, Instant>,
    /// The last error, so that it is logged once.
    failed: String,
}

/// Creates, opens and erases the local replicas, so that they match the cluster state.
pub(super) struct ReplicaManager {
    pub(super) host: Arc<Host>,
    pub(super) corruption: Arc<Corruption>,
    pub(super) shard_clocks: Arc<ShardClocks>,
    pub(super) retired_logs: Arc<RetiredLogs>,
    pub(super) bootstrap: Option<Bootstrap>,
}

impl ReplicaManager {
    pub(super) fn new(
        host: &Arc<Host>,
        corruption: &Arc<Corruption>,
        shard_clocks: &Arc<ShardClocks>,
        retired_logs: &Arc<RetiredLogs>,
        bootstrap: Option<Bootstrap>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            corruption: Arc::clone(corruption),
            shard_clocks: Arc::clone(shard_clocks),
            retired_logs: Arc::clone(retired_logs),
            bootstrap,
        })
    }

    /// Opens the replicas that the replica table lists, and removes the remaining files of erased
    /// replicas.
    pub(super) async fn open_held(&self, meta: Option<ReplicaId>) -> Result<()> {
        self.publish_version();

        let is_empty = self.host.table.lock().held().is_empty();
        if is_empty
            && !(self.host.log.groups().is_empty() && self.host.environment.list()?.is_empty())
        {
            // This release writes `replicas.json` before it creates any replica. Data without that
            // file is therefore not left over from an erased replica, and must not be removed.
            let message = "the data directory holds replicas, but no replicas.json that lists them: it was written by an earlier version, or the file is lost; restore it from a backup, or empty the directory and join under a new name";
            return Err(Error::new(Reason::Corruption, message));
        }

        if let Some(meta) = meta {
            self.exchange_lost_meta(meta).await?;
        }
        let held = {
            let mut table = self.host.table.lock();
            if let (None, Some(meta)) = (table.replica(GroupId::META), meta) {
                blocking(|| table.hold(GroupId::META, meta)).map_err(disk)?;
            }
            table.held()
        };

        // Remove the data of replicas whose erasure was interrupted.
        for group in self.host.log.groups() {
            if !held.contains_key(&group) {
                self.host.log.forget(group).await.map_err(disk)?;
            }
        }
        blocking(|| ReplicaState::remove_others(&*self.host.environment, &held))?;

        match held.get(&GroupId::META) {
            Some(meta) if self.host.awaits_migration() => {
                self.open_unless_corrupt(GroupId::META, *meta).await
            }
            _ => self.open_held_replicas().await,
        }
    }

    /// Opens the replicas that the replica table lists, unless they are open or corrupt.
    pub(super) async fn open_held_replicas(&self) -> Result<()> {
        let held = self.host.table.lock().held();
        for (group, replica) in held {
            if self.host.replica(group).is_none() && !self.corruption.does_without(group) {
                self.open_unless_corrupt(group, replica).await?;
            }
        }
        Ok(())
    }

    /// Erases this node's replica of the meta group if that replica is marked as lost and the
    /// cluster has assigned the node a new replica id.
    async fn exchange_lost_meta(&self, meta: ReplicaId) -> Result<()> {
        let is_due = {
            let table = self.host.table.lock();
            table.is_lost(GroupId::META) && table.replica(GroupId::META) != Some(meta)
        };
        if is_due {
            // Update the table last, so that after a crash the node requests the replacement again.
            self.host.log.forget(GroupId::META).await.map_err(disk)?;
            blocking(|| ReplicaState::set_aside(&*self.host.environment, GroupId::META))?;
            blocking(|| self.host.table.lock().exchange(GroupId::META, meta)).map_err(disk)?;
        }
        Ok(())
    }

    /// Opens a replica, or continues without it if its files are corrupt. Corruption in the meta
    /// group is an error, because the node cannot run without that group.
    async fn open_unless_corrupt(&self, id: GroupId, replica: ReplicaId) -> Result<()> {
        let opened = if self.host.table.lock().is_lost(id) {
            let message =
                "this node's write-ahead log was corrupt, so the replica's Raft vote is lost";
            Err(Error::new(Reason::Corruption, message))
        } else {
            self.open(id, replica).await
        };
        match opened {
            Err(error) if error.reason() == Reason::Corruption && id != GroupId::META => {
                self.corruption.record_open_failure(id, replica, &error);
                Ok(())
            }
            opened => opened,
        }
    }

    /// Starts a replica and attaches it to its route.
    ///
    /// The future is boxed, because every crate that awaits an `async fn` compiles it again, in this
    /// case with most of openraft.
    fn open(&self, id: GroupId, replica_id: ReplicaId) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.start_replica(id, replica_id))
    }

    /// Passes the cluster version to the router and the replicas, which build commands and entries.
    fn publish_version(&self) {
        let version = self.shard_clocks.rules_version();
        self.host.settings.cluster_version.store(version, Ordering::Relaxed);
        for replica in self.host.replicas() {
            replica.state().set_rules_version(version);
        }
    }

    async fn start_replica(&self, id: GroupId, replica_id: ReplicaId) -> Result<()> {
        let log = self.host.log.group(id);
        let environment = Arc::clone(&self.host.environment);
        let state = blocking(|| ReplicaState::open(environment, id, Arc::new(log.clone())))?;
        if id != GroupId::META {
            state.share_memory(&self.host.settings.budget.entries);
            state.count_retries_in(&self.host.settings.metrics.dedup_hits);
            let log_term = log.last_log_id().map_or(0, |last| last.leader_id.term);
            blocking(|| self.shard_clocks.restore_clock(&state, log_term));
            state.set_rules_version(self.shard_clocks.rules_version());
            if self.host.has_entered_etcd_mode() {
                state.require_etcd_mode();
            }
        }

        let mode = self.start_mode(id, replica_id);
        let replica =
            Replica::start(id, replica_id, log, state, self.host.settings.clone(), mode).await?;

        self.attach(replica);
        Ok(())
    }

    /// Makes `replica` this node's replica of its group.
    fn attach(&self, replica: Arc<Replica>) {
        let id = replica.group();
        if let Some(route) = self.host.route(id) {
            route.set_local_replica(Some(Arc::clone(&replica)));
        }
        let mut replicas = (**self.host.replicas.load()).clone();
        replicas.insert(id, replica);
        self.host.replicas.store(Arc::new(replicas));
    }

    /// Creates and erases replicas until the node stops.
    pub(super) async fn reconcile_replicas(self: Arc<Self>) {
        let mut work = ReconcileState::default();
        loop {
            let version = self.host.meta.version();
            let outcome = self.reconcile_once(&mut work).await;

            let failed = outcome.err().map_or_default(|error| error.to_string());
            if failed != work.failed && !failed.is_empty() {
                tracing::warn!("failed to create or erase replicas: {failed}; retrying");
            }
            work.failed = failed;

            let busy = self.host.awaits_migration()
                || !work.new_since.is_empty()
                || !work.leftovers.is_empty()
                || !work.retired_since.is_empty();
            let pause = if busy { BUSY_INTERVAL } else { POLL_INTERVAL };
            let changed = timeout(pause, self.host.meta.changed(version));
            // Shutdown cancels only this wait. The reconciliation steps above always run to
            // completion.
            if self.host.stopping.run_until_cancelled(changed).await.is_none() {
                return;
            }
        }
    }

    async fn reconcile_once(&self, work: &mut ReconcileState) -> Result<()> {
        self.bootstrap_meta(work).await?;
        self.remove_leftovers(work);
        let Some(state) = self.host.meta.state() else { return Ok(()) };
        self.reconcile_mode(&state).await?;
        if self.host.awaits_migration() {
            return Box::pin(self.migrate(&state)).await;
        }

        // A restarted replica may become leader before the node knows the cluster state, so the data
        // directory must record etcd mode before the replica exists.
        if state.is_etcd_mode() && !self.host.has_entered_etcd_mode() {
            return Ok(());
        }

        self.publish_version();

        // Erase even if a creation fails, because it may need the space.
        let created = self.create_wanted(work, &state).await;
        self.erase_unwanted(work, state).await?;

        self.corruption.record_runtime_corruption();
        created
    }

    /// Creates and bootstraps this node's replicas of the current and the next layout.
    async fn create_wanted(&self, work: &mut ReconcileState, state: &ClusterState) -> Result<()> {
        for route in self.host.shard_routes() {
            let id = route.id();
            let wanted = state.replica_on(ShardId(id.0), self.host.name());
            let Some(wanted) = wanted.filter(|_| !route.was_split()) else { continue };

            let held = self.host.table.lock().replica(id);
            if held.is_none() && !work.leftovers.contains_key(&id) {
                self.make(id, wanted).await?;
            } else if held == Some(wanted)
                && self.host.replica(id).is_none()
                && !self.corruption.does_without(id)
            {
                self.open_unless_corrupt(id, wanted).await?;
            }
            self.bootstrap_shard(work, id, state).await?;
        }
        Ok(())
    }

    /// Erases the local replicas that the cluster state no longer lists.
    async fn erase_unwanted(
        &self,
        work: &mut ReconcileState,
        state: Arc<ClusterState>,
    ) -> Result<()> {
        let is_unwanted = |state: &ClusterState, id: GroupId, held: ReplicaId| {
            id != GroupId::META && state.replica_on(ShardId(id.0), self.host.name()) != Some(held)
        };
        let mut unwanted = self.host.table.lock().held();
        unwanted.retain(|id, held| is_unwanted(&state, *id, *held));
        unwanted.retain(|id, _| !self.is_in_grace_period(work, &state, *id));
        unwanted.retain(|id, _| !self.retired_logs.awaits_log_copy(&state, *id));
        if unwanted.is_empty() {
            return Ok(());
        }

        // Erasure is irreversible, so confirm the cached state with a linearizable read.
        let is_blind = injected_bugs::is(Bug::BlindErase);
        let state = if is_blind { state } else { self.host.meta.confirmed().await? };
        unwanted.retain(|id, held| is_unwanted(&state, *id, *held));
        unwanted.retain(|id, _| !self.retired_logs.awaits_log_copy(&state, *id));

        let current = state.current_groups().generation();
        let next = state.next_groups().map(ShardGroups::generation);
        blocking(|| self.host.table.lock().retire_generations(current, next)).map_err(disk)?;

        for id in unwanted.into_keys() {
            self.erase(work, id).await?;
        }
        Ok(())
    }

    /// True for a moment after a switch has retired the source `id`. The source must still reject the
    /// writes that any node has in flight, because their outcome would otherwise be unknown.
    fn is_in_grace_period(
        &self,
        work: &mut ReconcileState,
        state: &ClusterState,
        id: GroupId,
    ) -> bool {
        let is_source = ShardId(id.0).generation() <= state.current_groups().generation()
            && self.host.route(id).is_some_and(|route| route.was_split());
        if !is_source || self.host.replica(id).is_none_or(|replica| replica.leader().is_none()) {
            return false;
        }

        let since = work.retired_since.entry(id).or_insert_with(Instant::now);
        since.elapsed() < self.host.settings.election_timeout / 2
    }

    async fn make(&self, id: GroupId, replica: ReplicaId) -> Result<()> {
        if self.host.table.lock().was_erased(id, replica) {
            // This node's copy of the cluster state is stale: it lists a replica that was already
            // erased under a newer state.
            return Ok(());
        }
        blocking(|| self.host.table.lock().hold(id, replica)).map_err(disk)?;
        tracing::debug!(group = %id, replica, "creating a local replica");
        self.open_unless_corrupt(id, replica).await
    }

    async fn erase(&self, work: &mut ReconcileState, id: GroupId) -> Result<()> {
        blocking(|| self.host.table.lock().erase(id)).map_err(disk)?;
        tracing::info!(group = %id, "erasing the local replica");

        if let Some(route) = self.host.route(id) {
            route.set_local_replica(None);
        }
        let mut replicas = (**self.host.replicas.load()).clone();
        let replica = replicas.remove(&id);
        self.host.replicas.store(Arc::new(replicas));

        // Clear the corruption record only after the replica is removed from the node's replica
        // map, so that a consistency check cannot mark the replica as faulty again.
        let was_damaged = self.corruption.clear_corruption(id);
        work.leftovers.insert(id, was_damaged);
        work.new_since.remove(&id);
        work.retired_since.remove(&id);

        if let Some(replica) = replica {
            replica.stop().await;
        }
        blocking(|| self.remove_partial_snapshots(id));
        self.host.log.forget(id).await.map_err(disk)
    }

    /// Removes the files of interrupted snapshot transfers to the group `id`, which no later transfer
    /// would replace. Errors are ignored, because the next startup clears the whole directory.
    fn remove_partial_snapshots(&self, id: GroupId) {
        let fs = &*self.host.settings.fs;
        let prefix = format!("{}-", id.0);

        for name in fs.list(&self.host.inbox).unwrap_or_default() {
            if name.starts_with(&prefix) {
                let _ = remove_files(fs, &self.host.inbox.join(name));
            }
        }
    }

    /// Removes the engines of erased replicas, unless a read still uses them.
    fn remove_leftovers(&self, work: &mut ReconcileState) {
        if !work.leftovers.is_empty() {
            let environment = &*self.host.environment;
            let gone = |id: &GroupId, keep: bool| {
                if !keep {
                    return ReplicaState::remove(environment, *id).is_ok();
                }

                let aside = ReplicaState::set_aside(environment, *id);
                for path in aside.iter().flatten() {
                    tracing::warn!(
                        "{}: the corrupt files were moved to {}",
                        ShardId(id.0),
                        path.display()
                    );
                }
                aside.is_ok()
            };
            blocking(|| work.leftovers.retain(|id, keep| !gone(id, *keep)));
        }
    }

    /// Bootstraps the meta group and stores the initial cluster state in it.
    async fn bootstrap_meta(&self, work: &mut ReconcileState) -> Result<()> {
        let (Some(founding), Some(replica)) = (&self.bootstrap, self.host.replica(GroupId::META))
        else {
            return Ok(());
        };

        if replica.is_new() && founding.voters.contains_key(&replica.id()) {
            let first = founding.voters.first_key_value().map(|(replica, _)| *replica);
            if self.is_due(work, GroupId::META, first == Some(replica.id())) {
                self.initialize(&replica, founding.voters.clone()).await?;
            }
        } else {
            work.new_since.remove(&GroupId::META);
        }

        if self.host.meta.state().is_none() && replica.is_leader() {
            self.host.meta.begin(&founding.state, founding.users.as_ref()).await?;
        }
        Ok(())
    }

    /// Bootstraps a shard's Raft group. The shard's preferred leader bootstraps the group
    /// immediately, so that it wins the first election. The other nodes first wait for a timeout.
    async fn bootstrap_shard(
        &self,
        work: &mut ReconcileState,
        id: GroupId,
        state: &ClusterState,
    ) -> Result<()> {
        let Some(replica) = self.host.replica(id) else { return Ok(()) };
        let Some(shard) = state.shard(ShardId(id.0)) else { return Ok(()) };
        let is_first = shard.as_of == 0 && shard.voters.contains_key(&replica.id());
        if !(is_first && replica.is_new()) {
            work.new_since.remove(&id);
            return Ok(());
        }
        let preferred = state.planned(ShardId(id.0)).first() == Some(&self.host.settings.node);
        if self.is_due(work, id, preferred) {
            self.initialize(&replica, shard.voters.clone()).await?;
        }
        Ok(())
    }

    /// Gives a new replica the initial voters of its group.
    async fn initialize(&self, replica: &Replica, voters: Replicas) -> Result<()> {
        if !replica.is_bootstrap_stalled() {
            return replica.found(voters).await;
        }

        tracing::info!(group = %replica.group(), "completing an interrupted bootstrap");
        self.attach(Box::pin(replica.restart_with_voters(voters)).await?);
        Ok(())
    }

    fn is_due(&self, work: &mut ReconcileState, id: GroupId, first: bool) -> bool {
        let since = *work.new_since.entry(id).or_insert_with(Instant::now);
        first || since.elapsed() >= self.host.settings.election_timeout * 2
    }
}

pub(super) fn disk(error: std::io::Error) -> Error {
    Error::new(Reason::ReadOnly, format!("disk write failed: {error}"))
}
