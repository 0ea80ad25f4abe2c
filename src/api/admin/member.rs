//! Implements [`ClusterAdmin`] for a cluster member, based on the replicated cluster state
//! (`cluster/state`) and this node's view of its Raft groups.
//!
//! Each request becomes a state transition, which takes effect when the meta group commits it. The
//! controller (`node/controller`) then reconciles the cluster with the new state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::ready;
use parking_lot::Mutex;

use crate::access::Document;
use crate::api::admin::cluster::{
    ClusterAdmin, ClusterFuture, UserChangeResult, UserMutation, refused,
};
use crate::api::admin::{maintenance, split};
use crate::api::middleware::admin_call::change_committed;
use crate::cluster::{
    BackupPlan, ClusterState, Feature, NodeLifecycle, ReplicaChange, RetentionPolicy, Shard,
    TransitionError, list,
};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::proto::admin::{
    self, BackupSchedule, ClusterSettings, ListNodesResponse, ShardChange,
    UpdateClusterSettingsRequest,
};
use crate::proto::v1::{GetRingResponse, KeyGroups, RingNode, RingShard};
use crate::raft::Status;
use crate::raft::health::Degradation;
use crate::raft::types::{GroupId, NodeName};
use crate::types::ShardId;

/// The progress label reported for a shard while a split copies its data to the child shards.
pub(crate) const SPLITTING: &str = "splitting";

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
}

/// A predicate on a peer node.
type PeerLookup = Box<dyn Fn(&NodeName) -> bool + Send + Sync>;

/// A change of the cluster's state.
type Transition =
    Box<dyn FnMut(&mut ClusterState) -> std::result::Result<(), TransitionError> + Send>;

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
        Self { own, node, reaches, is_wiped, kept: Mutex::new(None) }
    }

    fn node(&self) -> Result<&Arc<Node>> {
        self.node.get().ok_or_else(not_joined)
    }

    fn state(&self) -> Result<Arc<ClusterState>> {
        self.node()?.meta().state().ok_or_else(not_joined)
    }

    fn is_up(&self, node: &NodeName) -> bool {
        // A member that has lost its data directory counts as down, even if its process is
        // reachable.
        *node == self.own || (self.reaches)(node) && !(self.is_wiped)(node)
    }

    fn degradation(&self, name: &NodeName) -> Option<Degradation> {
        self.node.get()?.health_of(name)?.degradation
    }

    fn meta_voters(&self) -> Vec<u64> {
        let meta = self.node.get().and_then(|node| node.replica(GroupId::META));
        meta.map(|replica| replica.voters()).unwrap_or_default()
    }

    /// Proposes `transition` to the cluster.
    fn propose(&self, transition: Transition) -> ClusterFuture<()> {
        match self.node() {
            Ok(node) => {
                let meta = Arc::clone(node.meta());
                async move { meta.change(transition).await }.boxed()
            }
            Err(error) => ready(Err(error)).boxed(),
        }
    }

    /// Returns the node that should lead a shard: the first planned voter that is neither cordoned
    /// nor degraded.
    fn expected_leader(&self, state: &ClusterState, id: ShardId) -> Option<NodeName> {
        let shard = state.shard(id)?;
        let voters = state.planned(id).iter().filter(|node| shard.votes_on(node));
        voters
            .min_by_key(|node| (self.degradation(node).is_some(), state.is_cordoned(node)))
            .cloned()
    }

    /// Returns the leader of a shard as far as this node knows, or else the expected leader.
    fn leader(
        &self,
        state: &ClusterState,
        shard: ShardId,
        seen: Option<&Status>,
    ) -> Option<NodeName> {
        let known = seen.and_then(|status| status.leader.clone());
        known.or_else(|| self.expected_leader(state, shard))
    }

    /// Returns the current leader of a shard according to the local replica, or the expected
    /// leader if there is no local replica.
    fn current_leader(
        &self,
        state: &ClusterState,
        shard: ShardId,
        seen: Option<&Status>,
    ) -> Option<NodeName> {
        seen.map_or_else(|| self.expected_leader(state, shard), |status| status.leader.clone())
    }

    /// Describes how an outage of the named node affects the cluster.
    fn describe_outage(&self, name: &NodeName, state: &ClusterState) -> String {
        if (self.is_wiped)(name) {
            return format!(
                "its data directory was wiped; to let it rejoin, run: kvstore node renew {name}"
            );
        }
        let is_stuck = |shard: &Shard| {
            let voters = shard.voters.values();
            let up = voters.clone().filter(|it| self.is_up(it) && shard.votes_on(it)).count();
            voters.clone().any(|voter| voter == name) && 2 * up <= voters.count()
        };
        match state.numbered().filter(|(_, shard)| is_stuck(shard)).count() {
            0 => "its shards remain available".to_owned(),
            1 => "1 shard has no majority: it rejects writes and reads".to_owned(),
            stuck => format!("{stuck} shards have no majority: they reject writes and reads"),
        }
    }

    /// Returns seed addresses that a new node can use to join.
    fn seeds(&self, state: &ClusterState) -> String {
        let up = state.members.iter().filter(|(name, _)| self.is_up(name));
        up.take(3).map(|(_, member)| member.address.as_str()).collect::<Vec<_>>().join(",")
    }

    fn replica_statuses(&self) -> BTreeMap<u32, Status> {
        let seen = self.node().map(|node| node.status()).unwrap_or_default();
        seen.into_iter().map(|status| (status.group.0, status)).collect()
    }

    fn make_ring(&self) -> GetRingResponse {
        // Read the epoch first, so that an outdated state is never cached under a newer epoch.
        let epoch = self.epoch();
        let Ok(state) = self.state() else {
            return GetRingResponse { epoch: 1, ..GetRingResponse::default() };
        };
        let seen = self.replica_statuses();
        let index = |name: &NodeName| {
            u32::try_from(state.members.keys().position(|member| member == name)?).ok()
        };
        let indexes: BTreeMap<&NodeName, u32> =
            state.members.keys().filter_map(|name| Some((name, index(name)?))).collect();
        let placement = |(number, (id, shard)): (u32, (ShardId, &Shard))| {
            let leader = self.leader(&state, id, seen.get(&id.0));
            RingShard {
                shard: number,
                leader: leader.and_then(|name| indexes.get(&name).copied()),
                replicas: shard
                    .voters
                    .values()
                    .filter_map(|name| indexes.get(name).copied())
                    .collect(),
            }
        };
        let nodes = state.members.iter().map(|(name, member)| RingNode {
            id: name.0.clone(),
            address: member.address.clone(),
            up: self.is_up(name),
        });
        let placements: Vec<_> = (0..).zip(state.serving()).map(placement).collect();
        GetRingResponse {
            epoch,
            cluster_version: state.version,
            shards: u32::try_from(placements.len()).unwrap_or(u32::MAX),
            nodes: nodes.collect(),
            placements,
            key_groups: state.key_groups().map(|rule| KeyGroups {
                delimiter: rule.delimiter.to_string(),
                segments: rule.segments.into(),
            }),
        }
    }

    fn describe(
        &self,
        name: &NodeName,
        state: &ClusterState,
        leaders: &[Option<NodeName>],
        meta_voters: &[u64],
    ) -> admin::Node {
        let member = &state.members[name];
        let is_on = |(_, shard): &(ShardId, &Shard)| shard.replicas().any(|(_, node)| node == name);
        let moves = |(id, shard): &(ShardId, &Shard)| {
            shard.votes_on(name) != state.planned(*id).contains(name)
        };
        let moving = state.numbered().filter(moves).count();
        let up = self.is_up(name);
        let (word, detail) = match member.life {
            NodeLifecycle::Member if up => {
                match state.numbered().filter(|it| it.1.renews(name)).count() {
                    0 => ("up", String::new()),
                    renewed => {
                        ("up", format!("{renewed} replicas are being rebuilt from other nodes"))
                    }
                }
            }
            NodeLifecycle::Member => ("down", self.describe_outage(name, state)),
            NodeLifecycle::Draining => {
                ("draining", format!("{moving} replicas have yet to move to other nodes"))
            }
            NodeLifecycle::Leaving => {
                ("leaving", format!("{moving} replicas have yet to move to other nodes"))
            }
            NodeLifecycle::Lost => {
                ("lost", format!("{moving} replicas are being rebuilt on other nodes"))
            }
        };
        let details = [
            state.is_cordoned(name).then(|| "cordoned".to_owned()),
            self.degradation(name).map(|reason| format!("degraded: {reason}")),
            Some(detail).filter(|detail| !detail.is_empty()),
        ];
        let detail = details.into_iter().flatten().collect::<Vec<_>>().join("; ");

        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        admin::Node {
            id: name.0.clone(),
            address: member.address.clone(),
            state: word.to_owned(),
            replicas: count(state.numbered().filter(is_on).count()),
            leaders: count(leaders.iter().flatten().filter(|leader| *leader == name).count()),
            zone: member.zone.as_ref().map(|zone| zone.0.clone()).unwrap_or_default(),
            weight: member.weight.0.into(),
            moving: count(moving),
            meta_voter: meta_voters.contains(&member.meta),
            detail,
            release: member.program.as_ref().map(|it| it.release.clone()).unwrap_or_default(),
            newest_version: member.program.as_ref().map_or(1, |program| program.newest),
        }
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
        let Ok(state) = self.state() else { return ListNodesResponse::default() };
        let seen = self.replica_statuses();
        let leader = |(id, _): (ShardId, &Shard)| self.current_leader(&state, id, seen.get(&id.0));
        let leaders: Vec<_> = state.serving().map(leader).collect();
        let meta_voters = self.meta_voters();
        let nodes = state.members.keys();
        ListNodesResponse {
            nodes: nodes.map(|name| self.describe(name, &state, &leaders, &meta_voters)).collect(),
            epoch: state.placement.epoch.0,
            version: state.version,
        }
    }

    fn shards(&self) -> Vec<admin::Shard> {
        let Ok(state) = self.state() else { return Vec::new() };
        let seen = self.replica_statuses();
        let names = |replicas: &crate::cluster::Replicas| -> Vec<String> {
            let mut names: Vec<_> = replicas.values().map(|node| node.0.clone()).collect();
            names.sort_unstable();
            // A node that rejoined after losing its data may be listed twice: for its retired
            // replica and for the replacement.
            names.dedup();
            names
        };
        let shard = |(number, (id, shard)): (u32, (ShardId, &Shard))| {
            let status = seen.get(&id.0);
            let mut voters = shard.voters.clone();
            voters.retain(|replica, _| !shard.void.contains(replica));
            let mut replicas = voters.clone();
            replicas.extend(shard.learners.clone());
            admin::Shard {
                id: number,
                leader: self
                    .current_leader(&state, id, status)
                    .map(|node| node.0)
                    .unwrap_or_default(),
                replicas: names(&replicas),
                voters: names(&voters),
                learners: names(&shard.learners),
                target: state.planned(id).iter().map(|node| node.0.clone()).collect(),
                change: shard
                    .change
                    .as_ref()
                    .map(|change| describe_change(shard, change, status))
                    .or_else(|| state.is_splitting().then(being_split)),
                ..admin::Shard::default()
            }
        };
        (0..).zip(state.serving()).map(shard).collect()
    }

    fn election_timeout(&self) -> Option<Duration> {
        Some(self.node.get()?.settings().election_timeout)
    }

    fn degradation(&self) -> Option<String> {
        Some(self.node.get()?.degradation()?.to_string())
    }

    fn damage(&self) -> Vec<String> {
        self.node().map(|node| node.damage()).unwrap_or_default()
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
            let restored = self.propose(Box::new(move |state| state.restore(&name)));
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
            if !force {
                return refused(format!(
                    "node {name} cannot be reached, so its data cannot be copied; start it, or, if it is permanently lost, remove it with --force to rebuild its replicas from the other nodes"
                ));
            }
        }
        self.propose(Box::new(move |state| state.remove(&name)))
    }

    fn drain(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(Box::new(move |state| state.drain(&name)))
    }

    fn replace(&self, name: NodeName, by: NodeName) -> ClusterFuture<()> {
        self.propose(Box::new(move |state| state.replace(&name, &by)))
    }

    fn renew(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(Box::new(move |state| state.renew(&name)))
    }

    fn settings(&self) -> Result<ClusterSettings> {
        self.state().map(|state| describe_settings(&state))
    }

    fn change_settings(
        &self,
        change: UpdateClusterSettingsRequest,
    ) -> ClusterFuture<ClusterSettings> {
        let node = match self.node() {
            Ok(node) => Arc::clone(node.meta()),
            Err(error) => return ready(Err(error)).boxed(),
        };
        async move {
            let changed = node.change(|state| {
                let mut settings = state.settings.clone();
                if let Some(replicas) = change.replication_factor {
                    settings.replication_factor = replicas;
                }
                if let Some(seconds) = change.replace_after_seconds {
                    settings.replace_after_seconds = seconds.into();
                }
                if let Some(moves) = change.moves_max {
                    settings.moves_max = moves;
                }
                if let Some(by_hand) = change.upgrade_by_hand {
                    settings.upgrade_by_hand = by_hand;
                }
                state.set(settings)?;
                if let Some(backups) = &change.backups {
                    let keep = RetentionPolicy {
                        last: backups.keep_last,
                        hourly: backups.keep_hourly,
                        daily: backups.keep_daily,
                        weekly: backups.keep_weekly,
                    };
                    state.schedule_backups(backups.every_seconds, keep)?;
                }
                Ok(describe_settings(state))
            });
            changed.await
        }
        .boxed()
    }

    fn check_feature(&self, feature: Feature) -> Result<()> {
        let node = self.node()?;
        if node.allows(feature) {
            return Ok(());
        }
        if !node.meta().state().is_some_and(|state| state.has_version()) {
            return Err(version_unknown());
        }
        let message = format!(
            "{} need version {} of the cluster; run `kvstore cluster upgrade` to find nodes with an older release",
            feature.name(),
            feature.since()
        );
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    fn confirm_feature(&self, feature: Feature) -> ClusterFuture<bool> {
        let meta = self.node().map(|node| Arc::clone(node.meta()));
        async move {
            let state = meta?.confirmed().await?;
            if state.has_version() { Ok(state.allows(feature)) } else { Err(version_unknown()) }
        }
        .boxed()
    }

    fn finish_upgrade(&self) -> ClusterFuture<u32> {
        let meta = match self.node() {
            Ok(node) => Arc::clone(node.meta()),
            Err(error) => return ready(Err(error)).boxed(),
        };
        async move { meta.change(ClusterState::upgrade).await }.boxed()
    }

    fn split(
        &self,
        request: admin::SplitClusterRequest,
    ) -> ClusterFuture<admin::SplitClusterResponse> {
        let node = self.node().cloned();
        let reached = self.state().map(|state| {
            state.members.keys().filter(|name| self.is_up(name)).cloned().collect::<BTreeSet<_>>()
        });
        async move {
            let (node, reached) = (node?, reached?);
            split::start(&node, request, &reached).await
        }
        .boxed()
    }

    fn cancel_split(&self) -> ClusterFuture<bool> {
        let node = self.node().cloned();
        async move { node?.cancel_split().await }.boxed()
    }

    fn cluster_health(&self) -> admin::GetClusterHealthResponse {
        match (self.node(), self.state()) {
            (Ok(node), Ok(state)) => {
                maintenance::cluster_health(node, &state, |name| self.is_up(name))
            }
            _ => admin::GetClusterHealthResponse::default(),
        }
    }

    fn cordon(&self, name: NodeName) -> ClusterFuture<()> {
        let meta_voters = self.meta_voters();
        self.propose(Box::new(move |state| state.cordon(&name, &meta_voters)))
    }

    fn uncordon(&self, name: NodeName) -> ClusterFuture<()> {
        self.propose(Box::new(move |state| state.uncordon(&name)))
    }

    fn split_keys_copied(&self) -> Option<u64> {
        split::keys_copied(self.node.get()?)
    }

    fn start_check(&self, shard: Option<ShardId>) -> ClusterFuture<admin::StartCheckResponse> {
        let id = self.node().and_then(|node| node.start_check(shard));
        ready(id.map(|id| admin::StartCheckResponse { node: self.own.0.clone(), id })).boxed()
    }

    fn check_report(
        &self,
        name: NodeName,
        id: u64,
        offset: u32,
    ) -> ClusterFuture<admin::GetCheckResponse> {
        let node = self.node().cloned();
        async move { node?.check_report(&name, id, offset).await }.boxed()
    }

    fn users(&self) -> Result<Arc<Document>> {
        self.node()?.meta().users().ok_or_else(not_joined)
    }

    fn confirm_users(&self) -> ClusterFuture<()> {
        let meta = self.node().map(|node| Arc::clone(node.meta()));
        async move { meta?.confirm_users().await }.boxed()
    }

    fn change_users(&self, change: UserMutation) -> ClusterFuture<UserChangeResult> {
        let node = match self.node() {
            Ok(node) => Arc::clone(node),
            Err(error) => return ready(Err(error)).boxed(),
        };
        async move {
            let done = node.commit_users(change).await?;
            change_committed();
            let pending = node.propagate_users().await;
            Ok(UserChangeResult { done, pending: pending.into_iter().map(|node| node.0).collect() })
        }
        .boxed()
    }
}

fn describe_settings(state: &ClusterState) -> ClusterSettings {
    let settings = &state.settings;
    let backups = state.backups.as_ref().map(|backups| BackupSchedule {
        every_seconds: backups.every_seconds,
        keep_last: backups.keep.last,
        keep_hourly: backups.keep.hourly,
        keep_daily: backups.keep.daily,
        keep_weekly: backups.keep.weekly,
    });
    ClusterSettings {
        replication_factor: settings.replication_factor,
        replace_after_seconds: u32::try_from(settings.replace_after_seconds).unwrap_or(u32::MAX),
        moves_max: settings.moves_max,
        upgrade_by_hand: settings.upgrade_by_hand,
        backups,
    }
}

/// Describes a shard's replica change and its progress as seen from this node. Only the leader
/// knows a replica's lag. If the leader's log has been compacted, the new replica first receives
/// snapshot files, and then log entries.
fn describe_change(shard: &Shard, change: &ReplicaChange, status: Option<&Status>) -> ShardChange {
    let to = change.add.as_ref();
    let from = change.remove.and_then(|replica| shard.voters.get(&replica));
    let votes = to.is_none_or(|(replica, _)| shard.voters.contains_key(replica));
    let behind = status.and_then(|status| {
        let lag = (*status.lag.get(&to?.0)?)?;
        Some((lag, status.last_index.max(1)))
    });
    let copied = status.and_then(|status| status.copies.get(&to?.0));
    #[expect(clippy::cast_precision_loss, reason = "an approximate fraction for display")]
    let part = |done: u64, of: u64| done.min(of) as f64 / of.max(1) as f64;
    let (entries_behind, progress) = match (behind, copied) {
        (_, Some(copied)) => (0, part(copied.bytes, copied.of)),
        (Some((lag, last)), None) => (lag, part(last.saturating_sub(lag), last)),
        (None, None) => (0, 0.0),
    };
    let step = match (votes, entries_behind) {
        (true, _) => "leaving",
        (false, 0) if behind.is_some() && copied.is_none() => "joining",
        (false, _) => "copying",
    };
    ShardChange {
        from: from.map(|node| node.0.clone()).unwrap_or_default(),
        to: to.map(|(_, node)| node.0.clone()).unwrap_or_default(),
        step: step.to_owned(),
        entries_behind,
        progress,
        seconds_left: copied.and_then(|copied| copied.left).map(|left| left.as_secs_f64()),
    }
}

/// Returns the `ShardChange` status that shows that the cluster's initial shard is being split.
fn being_split() -> ShardChange {
    ShardChange { step: SPLITTING.to_owned(), ..ShardChange::default() }
}

fn not_joined() -> Error {
    let message = "this node has not joined its cluster yet";
    Error::new(Reason::NotServing, message)
}

fn version_unknown() -> Error {
    let message = "this node does not know the cluster version yet, because it has just started or the cluster is new; nothing was changed; try again";
    Error::new(Reason::NotServing, message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::TransferStatus;

    /// Describes the addition of replica 7 while it is `lag` entries behind a log of 200 entries.
    fn change_with(lag: Option<u64>, copied: Option<TransferStatus>) -> ShardChange {
        let change =
            ReplicaChange { add: Some((7, "n4".into())), remove: Some(1), cancelled: false };
        let shard = Shard { voters: [(1, "n1".into())].into(), ..Shard::default() };
        let status = Status {
            lag: [(7, lag)].into(),
            copies: copied.map(|copied| (7, copied)).into_iter().collect(),
            last_index: 200,
            ..Status::default()
        };
        describe_change(&shard, &change, Some(&status))
    }

    #[test]
    fn progress_follows_the_snapshot_transfer() {
        let copied = TransferStatus { bytes: 250, of: 1_000, left: Some(Duration::from_secs(30)) };
        let change = change_with(None, Some(copied));
        assert_eq!((change.from.as_str(), change.to.as_str()), ("n1", "n4"));
        assert_eq!((change.step.as_str(), change.progress), ("copying", 0.25));
        assert_eq!((change.entries_behind, change.seconds_left), (0, Some(30.0)));
    }

    #[test]
    fn progress_of_a_new_replica_follows_its_log_until_it_joins() {
        let change = change_with(Some(50), None);
        assert_eq!((change.step.as_str(), change.progress), ("copying", 0.75));
        assert_eq!((change.entries_behind, change.seconds_left), (50, None));
        assert_eq!(change_with(Some(0), None).step, "joining");
        let unknown = change_with(None, None);
        assert_eq!((unknown.step.as_str(), unknown.progress), ("copying", 0.0));
    }
}
