//! Implements [`ClusterAdmin`] for a cluster member, based on the replicated cluster state
//! (`cluster/state`) and this node's view of its Raft groups.
//!
//! Each request becomes a state transition, which takes effect when the meta group commits it. The
//! controller (`node/controller`) then reconciles the cluster with the new state.

mod quorum;
mod settings;
mod topology;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::ready;
use kvstore_core::access::Document;
use kvstore_core::cluster::{
    BackupPlan, ClusterState, NodeLifecycle, TransitionError, VersionGate as _, list,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::node::Node;
use kvstore_db::node::lag_survey::LagSurveyor;
use kvstore_db::raft::health::Degradation;
use kvstore_db::raft::types::{GroupId, NodeName};
use kvstore_net::proto::admin::{
    self, ClusterSettings, GetClusterSettingsResponse, ListNodesResponse,
    UpdateClusterSettingsRequest, UpdateClusterSettingsResponse,
};
use kvstore_net::proto::v1::GetRingResponse;
use parking_lot::Mutex;

pub(super) use self::settings::revision as settings_revision;
use crate::admin::cluster::{ClusterAdmin, ClusterFuture, UserChangeResult, UserMutation, refused};
use crate::admin::preconditions::Precondition;
use crate::admin::split;
use crate::middleware::admin_call::change_committed;

/// The progress label reported for a shard while a resharding copies its data.
pub const SPLITTING: &str = "splitting";

/// How long the ring is cached before the leaders are looked up again.
const RING_CACHE_TTL: Duration = Duration::from_millis(500);

/// A member of a cluster, as clients and operators see it.
pub struct Member {
    own: NodeName,
    /// The node, set once it has joined or bootstrapped its cluster.
    node: Arc<OnceLock<Arc<Node>>>,
    reaches: PeerLookup,
    is_wiped: PeerLookup,
    kept: Mutex<Option<(Instant, Arc<GetRingResponse>)>>,
    lag: LagSurveyor,
}

/// A predicate on a peer node.
type PeerLookup = Box<dyn Fn(&NodeName) -> bool + Send + Sync>;

impl Member {
    /// Creates the admin interface for the local node, whose name is `own`. `node` is set once the
    /// node has joined or bootstrapped its cluster. The `reaches` callback returns whether a peer
    /// is reachable, and `is_wiped` returns whether a peer has lost its data directory.
    pub fn new(
        own: NodeName,
        node: Arc<OnceLock<Arc<Node>>>,
        reaches: impl Fn(&NodeName) -> bool + Send + Sync + 'static,
        is_wiped: impl Fn(&NodeName) -> bool + Send + Sync + 'static,
    ) -> Self {
        let (reaches, is_wiped) = (Box::new(reaches), Box::new(is_wiped));
        Self { own, node, reaches, is_wiped, kept: Mutex::new(None), lag: LagSurveyor::default() }
    }

    /// Returns the cluster-wide settings with their revision.
    pub fn settings_snapshot(&self) -> Result<GetClusterSettingsResponse> {
        self.state().map(|state| settings::snapshot(&state))
    }

    /// Changes the cluster-wide settings if they satisfy `precondition`.
    pub async fn update_settings(
        &self,
        change: UpdateClusterSettingsRequest,
        precondition: &Precondition,
    ) -> Result<UpdateClusterSettingsResponse> {
        let condition = precondition.clone();
        let update = self.propose(move |state| {
            let before = state.clone();
            let settings = Some(settings::update(state, &change)?);
            condition.check_settings(&before, state)?;
            Ok(UpdateClusterSettingsResponse { settings, revision: settings_revision(state) })
        });
        update.await.map_err(|error| precondition.explain(error))
    }

    /// Cordons a node if every group keeps its quorum without it. The transition counts the other
    /// cordons, so two concurrent requests cannot both take a group's last spare voter.
    pub async fn cordon_safely(&self, name: NodeName) -> Result<()> {
        let node = self.node()?;
        let lagging = Box::pin(self.lag.survey(node)).await;
        let state = self.state()?;
        let availability = quorum::Availability { reached: self.reached(&state), lagging };

        let meta_voters = self.meta_voters();
        self.propose(move |state| {
            state.cordon(&name, &meta_voters)?;
            availability.check_stoppable(state, &name, &meta_voters)
        })
        .await
    }

    fn degradation(&self, name: &NodeName) -> Option<Degradation> {
        self.node.get()?.health.health_of(name)?.degradation
    }

    fn meta_voters(&self) -> Vec<u64> {
        let meta = self.node.get().and_then(|node| node.replica(GroupId::META));
        meta.map_or_default(|replica| replica.voters())
    }

    /// Proposes `transition` to the cluster.
    pub(super) fn propose<T: Send + 'static>(
        &self,
        transition: impl FnMut(&mut ClusterState) -> Result<T, TransitionError> + Send + 'static,
    ) -> ClusterFuture<T> {
        let meta = self.node().map(|node| Arc::clone(node.meta()));
        async move { meta?.change(transition).await }.boxed()
    }

    /// Returns seed addresses that a new node can use to join.
    fn seeds(&self, state: &ClusterState) -> String {
        let up = state.members.iter().filter(|(name, _)| self.is_up(name));
        up.take(3).map(|(_, member)| member.address.as_str()).collect::<Vec<_>>().join(",")
    }

    pub fn lag_surveyor(&self) -> &LagSurveyor {
        &self.lag
    }

    pub fn node(&self) -> Result<&Arc<Node>> {
        self.node.get().ok_or_else(not_joined)
    }

    pub fn state(&self) -> Result<Arc<ClusterState>> {
        self.node()?.meta().state().ok_or_else(not_joined)
    }

    pub fn is_up(&self, node: &NodeName) -> bool {
        // A member that has lost its data directory counts as down, even if its process is
        // reachable.
        *node == self.own || (self.reaches)(node) && !(self.is_wiped)(node)
    }

    /// Returns the members that are up.
    pub fn reached(&self, state: &ClusterState) -> BTreeSet<NodeName> {
        state.members.keys().filter(|name| self.is_up(name)).cloned().collect()
    }

    /// Puts a node into maintenance mode, even if a quorum depends on it.
    pub fn cordon(&self, name: NodeName) -> ClusterFuture<()> {
        let meta_voters = self.meta_voters();
        self.propose(move |state| state.cordon(&name, &meta_voters))
    }

    /// Ends the maintenance mode of a node.
    pub fn uncordon(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(move |state| state.uncordon(&name))
    }
}

impl ClusterAdmin for Member {
    fn ring(&self) -> Arc<GetRingResponse> {
        let version = self.node().map_or(0, |node| node.meta().version());
        let mut kept = self.kept.lock();
        match &*kept {
            Some((made, ring)) if made.elapsed() < RING_CACHE_TTL && ring.epoch == version => {
                Arc::clone(ring)
            }
            _ => {
                let ring = Arc::new(self.make_ring());
                // The empty ring is not cached, because the first state has the same epoch.
                *kept = (version > 0).then(|| (Instant::now(), Arc::clone(&ring)));
                ring
            }
        }
    }

    fn epoch(&self) -> u64 {
        self.node().map_or(1, |node| node.meta().version().max(1))
    }

    fn nodes(&self) -> ListNodesResponse {
        self.list_nodes()
    }

    fn shards(&self) -> Vec<admin::Shard> {
        self.list_shards()
    }

    fn election_timeout(&self) -> Option<Duration> {
        Some(self.node.get()?.settings().election_timeout)
    }

    fn degradation(&self) -> Option<String> {
        Some(self.node.get()?.health.withdrawal()?.to_string())
    }

    fn damage(&self) -> Vec<String> {
        self.node().map_or_default(|node| node.corruption.damage())
    }

    fn backups(&self) -> Option<BackupPlan> {
        self.state().ok()?.backups.clone()
    }

    fn move_leader(&self, shard: ShardId, to: NodeName) -> ClusterFuture<()> {
        let (node, state) = match (self.node(), self.state()) {
            (Ok(node), Ok(state)) => (node, state),
            (Err(error), _) | (_, Err(error)) => return ready(Err(error)).boxed(),
        };
        if !state.members.contains_key(&to) {
            let names = list(state.members.keys());
            return refused(format!("there is no node {to}; the members are {names}"));
        }
        if state.is_cordoned(&to) {
            return refused(format!(
                "node {to} is cordoned; to let it lead, run: kvstore node uncordon {to}"
            ));
        }
        if let Some(reason) = self.degradation(&to) {
            return refused(format!(
                "node {to} is degraded, because {reason}; choose another node"
            ));
        }

        let id = state.serving().nth(shard.0 as usize).map(|(id, _)| GroupId(id.0));
        let Some(route) = id.and_then(|id| node.route(id)).cloned() else {
            let count = state.serving().count();
            return refused(format!(
                "there is no {shard}; this cluster has {count} shards, numbered from 0"
            ));
        };
        async move { route.move_leader(&to).await }.boxed()
    }

    fn add(&self, name: NodeName, address: String) -> ClusterFuture<String> {
        let state = match self.state() {
            Ok(state) => state,
            Err(error) => return ready(Err(error)).boxed(),
        };
        if state.members.contains_key(&name) {
            let restored = self.propose(move |state| state.restore(&name));
            return async move { restored.await.map(|()| String::new()) }.boxed();
        }
        let (host, port) = address.rsplit_once(':').unwrap_or((&address, "9090"));
        let command = format!(
            "NODE_ID={name} NODE_HOST={host} KVSTORE_GRPC_PORT={port} KVSTORE_CLUSTER_JOIN={} kvstore serve",
            self.seeds(&state)
        );
        ready(Ok(command)).boxed()
    }

    fn remove(&self, name: NodeName, force: bool) -> ClusterFuture<()> {
        let state = self.state().ok().filter(|state| state.members.contains_key(&name));
        if let Some(state) = state.filter(|_| !self.is_up(&name)) {
            // Check first that the removal is possible, because too few nodes may remain to take
            // over the replicas.
            if let Err(TransitionError(why)) = (*state).clone().remove(&name) {
                return refused(format!(
                    "{why}. If only the data of {name} is lost, start it with an empty data directory and run: kvstore node renew {name}"
                ));
            }

            let is_drained = state.members[&name].life == NodeLifecycle::Draining
                && state.numbered().all(|(_, shard)| shard.replicas().all(|(_, on)| *on != name));
            if !force && !is_drained {
                return refused(format!(
                    "node {name} cannot be reached, so its data cannot be copied; start it, or, if it is permanently lost, remove it with --force to rebuild its replicas from the other nodes"
                ));
            }
        }
        self.propose(move |state| state.remove(&name))
    }

    fn drain(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(move |state| state.drain(&name))
    }

    fn replace(&self, name: NodeName, by: NodeName) -> ClusterFuture<()> {
        self.propose(move |state| state.replace(&name, &by))
    }

    fn renew(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(move |state| state.renew(&name))
    }

    fn settings(&self) -> Result<ClusterSettings> {
        self.state().map(|state| settings::describe(&state))
    }

    fn change_settings(
        &self,
        change: UpdateClusterSettingsRequest,
    ) -> ClusterFuture<ClusterSettings> {
        self.propose(move |state| settings::update(state, &change))
    }

    fn version(&self) -> Result<u32> {
        self.node()?.active_version().ok_or_else(version_unknown)
    }

    fn finish_upgrade(&self) -> ClusterFuture<u32> {
        self.propose(ClusterState::upgrade)
    }

    fn split(
        &self,
        request: admin::SplitClusterRequest,
    ) -> ClusterFuture<admin::SplitClusterResponse> {
        let node = self.node().cloned();
        let reached = self.state().map(|state| self.reached(&state));
        async move { split::start(&node?, request, &reached?).await }.boxed()
    }

    fn as_member(&self) -> Option<&Member> {
        Some(self)
    }

    fn split_keys_copied(&self) -> Option<u64> {
        split::keys_copied(self.node.get()?)
    }

    fn start_check(&self, shard: Option<ShardId>) -> ClusterFuture<admin::StartCheckResponse> {
        let id = self.node().and_then(|node| node.checker.start_check(shard));
        ready(id.map(|id| admin::StartCheckResponse { node: self.own.0.clone(), id })).boxed()
    }

    fn check_report(
        &self,
        name: NodeName,
        id: u64,
        offset: u32,
    ) -> ClusterFuture<admin::GetCheckResponse> {
        let node = self.node().cloned();
        async move { node?.checker.check_report(&name, id, offset).await }.boxed()
    }

    fn users(&self) -> Result<Arc<Document>> {
        self.node()?.meta().users().ok_or_else(not_joined)
    }

    fn confirm_users(&self) -> ClusterFuture<()> {
        let meta = self.node().map(|node| Arc::clone(node.meta()));
        async move { meta?.confirm_users().await }.boxed()
    }

    fn change_users(&self, change: UserMutation) -> ClusterFuture<UserChangeResult> {
        let node = self.node().cloned();
        async move {
            let node = node?;
            let done = node.users.commit_users(change).await?;
            change_committed();
            let pending = node.users.propagate_users().await;
            Ok(UserChangeResult { done, pending: pending.into_iter().map(|node| node.0).collect() })
        }
        .boxed()
    }
}

fn not_joined() -> Error {
    let message = "this node has not joined its cluster yet";
    Error::new(Reason::NotServing, message)
}

pub(crate) fn version_unknown() -> Error {
    let message = "this node does not know the cluster version yet, because it has just started or the cluster is new; nothing was changed; try again";
    Error::new(Reason::NotServing, message)
}
