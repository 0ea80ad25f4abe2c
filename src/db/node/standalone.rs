//! Switches a node's replicas between standalone and replicated mode.
//!
//! On a single node, replicas commit without running Raft (`raft/replica/standalone`). When a
//! second node joins, each replica restarts under openraft with the same log and state. When the
//! last peer has left, each replica restarts in standalone mode. A switch delays clients by a few
//! milliseconds. Only a write that is waiting for the lock of a cross-shard transaction fails: it
//! is rejected as not applied, with NO_LEADER.
//!
//! # Steps of a switch
//!
//! 1. New commands queue in the shard's route, and in-flight commands complete.
//! 2. The replica stops, having applied its entire log.
//! 3. The replica starts in the other mode and becomes leader immediately, because it is the only
//!    voter.
//! 4. The new replica is attached to the route, and the queued commands resume in order.
//!
//! After a crash at any point, a replica can start in either mode.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvstore_core::cluster::ClusterState;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::wal::Level;
use tokio::time::{sleep, timeout};

use super::Node;
use crate::raft::blocking::blocking;
use crate::raft::replica::{RETRY_PAUSE, Replica, StartMode};
use crate::raft::types::{GroupId, ReplicaId};

/// True if `replica` must restart to match the node's mode, which is standalone if `is_standalone` is
/// true and replicated otherwise.
fn needs_restart(replica: &Replica, is_standalone: bool) -> bool {
    if is_standalone {
        // Also restart a stopped replica, which is left behind if a mode switch fails halfway.
        replica.could_be_standalone() || replica.is_stopped_standalone()
    } else {
        replica.is_alone()
    }
}

impl Node {
    /// Returns the mode in which to start a replica that the node is opening.
    pub(super) fn start_mode(&self, id: GroupId, replica_id: ReplicaId) -> StartMode {
        if !self.is_standalone.load(Ordering::Acquire) {
            return StartMode::WithOthers;
        }

        let is_founder = match id {
            GroupId::META => self.bootstrap.as_ref().is_some_and(|founding| {
                founding.voters.len() == 1 && founding.voters.contains_key(&replica_id)
            }),
            GroupId(shard) => {
                let first = self.bootstrap.as_ref().map(|founding| &*founding.state);
                let known = self.meta.state();
                let shard = known.as_deref().or(first).and_then(|it| it.shard(ShardId(shard)));
                shard.is_some_and(|shard| {
                    let voters = &shard.voters;
                    shard.as_of == 0 && voters.len() == 1 && voters.contains_key(&replica_id)
                })
            }
        };
        if is_founder { StartMode::StandaloneAsFounder } else { StartMode::StandaloneIfOnlyMember }
    }

    /// Restarts every replica whose mode does not match the cluster's size.
    pub(super) async fn reconcile_mode(&self, state: &ClusterState) -> Result<()> {
        // Stay in replicated mode during a resharding, because the copy requires replicas that run
        // under openraft.
        let is_standalone = state.members.len() == 1 && !state.is_splitting();
        if self.is_standalone.swap(is_standalone, Ordering::AcqRel) != is_standalone {
            tracing::info!(
                "{}",
                if is_standalone {
                    "switching to standalone mode"
                } else {
                    "switching to replicated mode"
                }
            );
            if !is_standalone && self.settings.safety < Level::Sync {
                tracing::warn!(
                    "kvstore.storage.sync applies only to a standalone node: every write is synced from now on"
                );
            }
        }

        for replica in self.replicas.load_full().values() {
            if needs_restart(replica, is_standalone) {
                self.restart_in_other_mode(replica, is_standalone).await?;
            }
        }
        Ok(())
    }

    /// Restarts a replica in the other mode.
    async fn restart_in_other_mode(&self, old: &Arc<Replica>, is_standalone: bool) -> Result<()> {
        let id = old.group();
        let Some(route) = self.route(id).filter(|it| !it.was_split()) else { return Ok(()) };
        route.divert(None);
        let Ok(_paused) = timeout(self.settings.election_timeout, route.pause()).await else {
            // An in-flight command did not finish in time. The next reconciliation pass retries the
            // mode switch.
            route.set_local_replica(Some(Arc::clone(old)));
            return Ok(());
        };
        if !needs_restart(old, is_standalone) {
            return Ok(());
        }

        old.stop().await;
        if !is_standalone {
            // Sync first, because standalone mode may leave unsynced entries and Raft treats the
            // log as durable.
            blocking(|| self.log.sync()).map_err(|error| {
                Error::new(Reason::ReadOnly, format!("the log cannot be synced: {error}"))
            })?;
        }

        let mode =
            if is_standalone { StartMode::StandaloneIfOnlyMember } else { StartMode::LeadsOthers };
        let replica = Replica::start(
            id,
            old.id(),
            old.log().clone(),
            Arc::clone(old.state()),
            self.settings.clone(),
            mode,
        );
        let replica = match replica.await {
            Ok(replica) => replica,
            Err(error) => {
                // The old replica serves reads and rejects writes until the next reconciliation
                // pass retries the mode switch.
                route.set_local_replica(Some(Arc::clone(old)));
                return Err(error);
            }
        };

        let leads = async {
            while !replica.is_leader() {
                sleep(RETRY_PAUSE / 10).await;
            }
        };
        // Ignore a timeout: if the election takes longer, clients wait for a leader as usual.
        let _ = timeout(self.settings.election_timeout, leads).await;
        tracing::debug!(group = %id, alone = replica.is_alone(), "restarted the local replica");

        let mut replicas = (**self.replicas.load()).clone();
        replicas.insert(id, Arc::clone(&replica));
        self.replicas.store(Arc::new(replicas));
        route.set_local_replica(Some(replica));
        Ok(())
    }
}
