//! Simulated operator actions: nodes join, are drained and restored, leave, are lost permanently
//! and replaced, or lose their disk and rejoin. Cluster settings change too.
//!
//! Each action happens at a random time, through a random node. Requests that were rejected or have
//! an unknown outcome are retried at the end of the run.

use std::time::Duration;

use kvstore_core::cluster::{ClusterState, JoiningNode, NodeLifecycle, Settings, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::types::{NodeName, ReplicaId};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep, timeout};

use super::nemesis::Nemesis;
use super::network::NodeIndex;
use super::newcomer;

/// Timeout for completing all pending operations at the end of a run.
const ENDED_WITHIN: Duration = Duration::from_secs(30);

/// How long an operator waits for a response.
const PATIENCE: Duration = Duration::from_secs(3);

impl Nemesis {
    /// Performs one random operation.
    pub(super) async fn operate(&mut self) {
        self.part().await;
        if !self.lost.is_empty() {
            // Remove lost nodes first, because draining another node could leave too few.
            return self.remove_lost().await;
        }
        match self.random.random_range(0..11) {
            0..4 => self.join().await,
            4 | 5 => {
                let node = self.some_node();
                self.remove(node).await;
            }
            6 => self.drain().await,
            7 | 8 => self.lose().await,
            9 => self.change_settings().await,
            _ => self.give_back().await,
        }
    }

    /// Commits a cluster state transition through a random running node.
    async fn ask<T>(
        &mut self,
        transition: impl FnMut(&mut ClusterState) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        let running = self.cluster.all_running();
        let Some((_, node)) = running.choose(&mut self.random) else {
            return Err(Error::new(Reason::NotServing, "all nodes are down"));
        };
        timeout(PATIENCE, node.node.meta().change(transition)).await.unwrap_or_else(|_| {
            Err(Error::new(Reason::OutcomeUnknown, "the cluster did not answer in time"))
        })
    }

    /// Adds a spare node to the cluster and starts the node.
    async fn join(&mut self) {
        let spares = self.cluster.spares();
        if let Some(&node) = spares.choose(&mut self.random) {
            self.let_in(node).await;
        }
    }

    async fn let_in(&mut self, node: NodeIndex) {
        let name = self.cluster.name(node).clone();
        let admitted = self.ask(|state| {
            state.admit(newcomer(&name))?;
            Ok(state.members.get(&name).map_or(0, |member| member.meta))
        });
        if let Ok(meta) = admitted.await {
            self.deeds.joins += 1;
            self.cluster.joined(node, meta);
            self.start(node).await;
        }
    }

    async fn remove(&mut self, node: NodeIndex) {
        let name = self.cluster.name(node).clone();
        if self.ask(|state| state.remove(&name)).await.is_ok() {
            self.deeds.leaves += 1;
        }
    }

    async fn drain(&mut self) {
        let node = self.some_node();
        let name = self.cluster.name(node).clone();
        if self.ask(|state| state.drain(&name)).await.is_ok() {
            self.deeds.drains += 1;
        }
    }

    /// Lets a drained node hold shards again.
    async fn give_back(&mut self) {
        let drained = |state: &ClusterState| {
            let mut members = state.members.iter();
            let found = members.find(|(_, member)| member.life == NodeLifecycle::Draining);
            found.map(|(name, _)| name.clone())
        };
        let name = self.cluster.state().and_then(|state| drained(&state));
        if let Some(name) = name {
            let _ = self.ask(|state| state.restore(&name)).await;
        }
    }

    async fn change_settings(&mut self) {
        let (replication_factor, moves_max) =
            (self.random.random_range(1..=3), self.random.random_range(1..=4));
        let _ = self
            .ask(|state| {
                let mut settings = state.settings.clone();
                (settings.replication_factor, settings.moves_max) = (replication_factor, moves_max);
                state.set(settings)
            })
            .await;
    }

    /// Waits until replica placement has converged and no node with a wiped disk is waiting to
    /// rejoin. Returns false on timeout.
    async fn all_is_well(&self) -> bool {
        let patience = Instant::now() + PATIENCE;
        while self.cluster.check_converged().is_err() || !self.cluster.wiped().is_empty() {
            if Instant::now() > patience {
                return false;
            }
            sleep(Duration::from_millis(10)).await;
        }
        true
    }

    /// Lets a wiped node rejoin. If no node is wiped and the cluster is healthy, wipes a node
    /// instead.
    pub(super) async fn wipe_or_renew(&mut self) {
        if !self.cluster.wiped().is_empty() {
            return self.renew_wiped().await;
        }
        if !self.all_is_well().await {
            return;
        }
        let bears = |state: &ClusterState| state.serving().all(|(_, it)| it.voters.len() >= 3);
        if self.cluster.state().is_some_and(|state| bears(&state)) {
            let node = self.some_node();
            self.cluster.wipe(node);
        }
    }

    /// Lets wiped nodes rejoin under their old names. The cluster rejects this until they have been
    /// unreachable for long enough.
    async fn renew_wiped(&mut self) {
        for node in self.cluster.wiped() {
            let newcomer = self.cluster.newcomer(node);
            let admitted = self.ask(|state| renew(state, &newcomer)).await;
            if let Ok(meta) = admitted {
                self.deeds.renewals += 1;
                self.cluster.joined(node, meta);
                self.start(node).await;
            }
        }
    }

    /// If the cluster is healthy, simulates the permanent loss of a node and its disk, and removes
    /// the node from the cluster.
    async fn lose(&mut self) {
        if !self.all_is_well().await {
            return;
        }
        let Some(state) = self.cluster.state() else { return };
        let bears = |shard: &kvstore_core::cluster::Shard| shard.voters.len() >= 3;
        let usable =
            state.members.values().filter(|member| member.life == NodeLifecycle::Member).count();
        let wanted = state.settings.replication_factor as usize;
        if !state.serving().all(|(_, shard)| bears(shard))
            || usable <= wanted
            || state.members.len() < 4
        {
            return;
        }
        let node = self.some_node();
        self.deeds.losses += 1;
        self.cluster.crash(node, false);
        self.cluster.gone(node);
        self.lost.push(self.cluster.name(node).clone());
        self.remove_lost().await;
    }

    async fn remove_lost(&mut self) {
        for name in self.lost.clone() {
            if self.ask(|state| state.remove(&name)).await.is_ok() {
                self.lost.retain(|other| *other != name);
            }
        }
    }

    /// Stops nodes that the cluster has removed.
    pub(super) async fn part(&mut self) {
        let running = self.cluster.all_running();
        let Some((_, node)) = running.choose(&mut self.random) else { return };
        let Ok(Ok(state)) = timeout(PATIENCE, node.node.meta().confirmed()).await else { return };
        self.cluster.switch_off_removed(&state);
    }

    /// Completes all pending operations. All faults must have been repaired.
    pub(super) async fn finish_operations(&mut self) {
        self.remove_lost().await;
        let deadline = Instant::now() + ENDED_WITHIN;
        while !self.cluster.wiped().is_empty() && Instant::now() < deadline {
            self.renew_wiped().await;
            sleep(Duration::from_millis(100)).await;
        }
        while !self.spares_are_in().await && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Starts the spare nodes whose admission to the cluster was committed although the operator
    /// received no response. Returns true if all of these nodes have joined.
    async fn spares_are_in(&mut self) -> bool {
        let members = self.ask(|state| {
            // Write a new state as a fence, so that any change still in flight fails its
            // compare-and-set.
            let moves_max = state.settings.moves_max % 8 + 1;
            state.set(Settings { moves_max, ..state.settings.clone() })?;
            Ok(state.members.keys().cloned().collect::<Vec<NodeName>>())
        });
        let Ok(names) = members.await else { return false };
        let is_member = |node: &NodeIndex| names.contains(self.cluster.name(*node));
        let waiting: Vec<_> = self.cluster.spares().into_iter().filter(is_member).collect();
        for node in &waiting {
            self.let_in(*node).await;
        }
        let spares = self.cluster.spares();
        waiting.iter().all(|node| !spares.contains(node))
    }
}

/// Readmits `newcomer` under the name of a node that has lost its disk, combining the operator's
/// renew request and the node's join request. Returns its new replica of the meta group.
pub fn renew(
    state: &mut ClusterState,
    newcomer: &JoiningNode,
) -> std::result::Result<ReplicaId, TransitionError> {
    let is_other =
        |member: &kvstore_core::cluster::NodeRecord| member.incarnation != newcomer.incarnation;
    if state.members.get(&newcomer.name).is_some_and(is_other) {
        state.renew(&newcomer.name)?;
    }
    state.admit(newcomer.clone())?;
    Ok(state.members.get(&newcomer.name).map_or(0, |member| member.meta))
}
