//! Starts and cancels one resharding through the admin API, and observes its stages in the replicas.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::key_group_rule;
use kvstore_core::cluster::{ClusterState, ShardGroups, ShardLayout};
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::ShardId;
use kvstore_db::node::ReshardingPhase;
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::admin::admin_service_server::AdminService as _;
use kvstore_net::proto::admin::maintenance_service_server::MaintenanceService as _;
use kvstore_net::proto::admin::{CancelSplitRequest, SplitClusterRequest};
use kvstore_simulator::{Cluster, NodeIndex};
use tokio::time::{Instant, sleep};
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Limits the cost of a resharding that needs many attempts.
const BURSTS_MAX: u32 = 5;

/// The progress of a resharding. A failed attempt returns to an earlier stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Stage {
    /// The targets are being created.
    Planned,
    /// All targets are ready to receive rows.
    Copying,
    /// All rows were copied once, and the switch is near.
    CatchingUp,
    /// A source rejects new transactions. A single source skips this stage.
    Draining,
    /// A source rejects all writes.
    Closed,
    /// A target is ready to serve, but the switch is not committed.
    TargetsOpen,
    /// The switch is committed. Some nodes may not have learned that yet.
    Switched,
}

/// One change of the shard count, as an operator sees it.
pub(super) struct Resharding<'a> {
    client: &'a Client<'a>,
    cluster: &'a Cluster,
    pub(super) sources: ShardGroups,
    layout: ShardLayout,
    /// Remembers the switch, because all nodes that know of it may crash.
    has_switched: Cell<bool>,
}

fn to_error(status: Status) -> Error {
    let reason = status.get_details_error_info().and_then(|info| Reason::from_name(&info.reason));
    Error::new(reason.expect("every error has a reason"), status.message().to_owned())
}

async fn confirmed_state(client: &Client<'_>) -> Check<Arc<ClusterState>> {
    let read = async || client.call(async |at, _| at.node.meta().confirmed().await).await;
    client.until_ok("reading the cluster state", read).await
}

impl<'a> Resharding<'a> {
    pub(super) async fn new(client: &'a Client<'a>, shards: u32) -> Check<Self> {
        let key_groups = client.deployment.key_groups();
        Ok(Self {
            client,
            cluster: &client.deployment.cluster,
            sources: confirmed_state(client).await?.current_groups(),
            layout: ShardLayout { shards, key_groups },
            has_switched: Cell::new(false),
        })
    }

    /// Sends SplitCluster until it succeeds. Only the first split names the key group rule.
    pub(super) async fn start(&self) -> Check {
        let rule = self.layout.key_groups.filter(|_| self.sources.layout.shards == 1);
        let request = &SplitClusterRequest {
            shards: Some(self.layout.shards),
            key_groups: rule.map(key_group_rule::encode),
            dry_run: false,
        };

        let started = self.client.until_ok(request, async || {
            let response = self.client.call(async |at, _| {
                at.admin.split_cluster(Request::new(request.clone())).await.map_err(to_error)
            });
            Box::pin(response).await
        });
        started.await.map(drop)
    }

    /// Skips the check that all nodes respond. A node can pass that check although its cluster state
    /// is outdated, and then miss a second switch.
    pub(super) async fn start_unchecked(&self) -> Check {
        let begin = |state: &mut ClusterState| {
            let members = state.members.keys().cloned().collect();
            state.begin_resharding(self.layout, &members)
        };
        let attempt =
            async || self.client.call(async |at, _| at.node.meta().change(begin).await).await;
        self.client.until_ok("beginning the resharding", attempt).await.map(drop)
    }

    /// Sends CancelSplit until it gets a result. Returns false if the switch came first.
    pub(super) async fn cancel(&self) -> Check<bool> {
        let attempt = async || {
            let response = self.client.call(async |at, _| {
                let request = Request::new(CancelSplitRequest::default());
                at.admin.cancel_split(request).await.map_err(to_error)
            });
            match response.await {
                Err(error) if error.reason() == Reason::FailedPrecondition => Ok(false),
                response => response.map(|response| response.into_inner().cancelled),
            }
        };
        let is_acknowledged = self.client.until_ok("CancelSplit", attempt).await?;

        let state = confirmed_state(self.client).await?;
        let is_cancelled = state.current_groups() == self.sources;
        if state.is_splitting() || (is_acknowledged && !is_cancelled) {
            return Err(format!("the resharding continued after CancelSplit: {state:?}"));
        }
        Ok(is_cancelled)
    }

    /// Checks that the switch has installed the requested layout.
    pub(super) async fn check_layout(&self) -> Check {
        let found = confirmed_state(self.client).await?.current_groups().layout;
        if found != self.layout {
            return Err(format!("the cluster has {found} instead of {}", self.layout));
        }
        Ok(())
    }

    pub(super) fn stage(&self) -> Stage {
        let state = self.cluster.state();
        let is_switched = |it: &ClusterState| {
            it.current_groups().layout.shards == self.layout.shards
                && it.current_groups().generation() >= self.sources.generation()
        };
        if self.has_switched.get() || state.as_deref().is_some_and(is_switched) {
            self.has_switched.set(true);
            return Stage::Switched;
        }
        let Some(targets) = state.and_then(|state| state.next_groups()) else {
            return Stage::Planned;
        };

        let nodes = self.cluster.all_running();
        let replicas = nodes.iter().flat_map(|(_, running)| running.node.replicas());
        let leaders: Vec<_> = replicas.filter(|replica| replica.is_leader()).collect();
        let states_of = |groups: ShardGroups| {
            let leaders = leaders.iter().filter(move |it| groups.contains(ShardId(it.group().0)));
            leaders.map(|replica| replica.state())
        };

        let mut progress = nodes.iter().filter_map(|(_, it)| it.node.coordinated_resharding());
        let receiving = states_of(targets).filter(|target| target.is_receiving()).count();
        if states_of(self.sources).any(|source| source.is_closed()) {
            if receiving < states_of(targets).count() { Stage::TargetsOpen } else { Stage::Closed }
        } else if states_of(self.sources).any(|source| source.is_draining()) {
            Stage::Draining
        } else if progress.any(|it| it.phase >= ReshardingPhase::CatchingUp) {
            Stage::CatchingUp
        } else if receiving >= targets.layout.shards as usize {
            Stage::Copying
        } else {
            Stage::Planned
        }
    }

    /// Waits for `wanted` or a later stage.
    pub(super) async fn reach(&self, wanted: Stage) -> Check {
        let deadline = Instant::now() + TIMEOUT;
        while self.stage() < wanted {
            let state = self.cluster.state();
            if Instant::now() > deadline {
                return Err(format!("the resharding is stuck at {:?}: {state:?}", self.stage()));
            }

            // A resharding that gave up on full disks waits for the operator.
            if state
                .is_some_and(|it| it.split_cancellation().is_some_and(|why| why.contains("disk")))
            {
                self.start().await?;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a burst of load at each stage after the first copy. Returns at the switch.
    pub(super) async fn burst_at_each_stage(&self) {
        let mut last = Stage::Planned;
        let mut bursts = 0;
        while last != Stage::Switched {
            sleep(POLL_INTERVAL * 4).await;
            let stage = self.stage();
            if stage == last {
                continue;
            }

            tracing::info!(?stage, "the resharding is at a new stage");
            if (stage > Stage::Copying && bursts < BURSTS_MAX) || stage == Stage::Switched {
                bursts += 1;
                self.client.world.burst();
            }
            if stage > Stage::Copying && last <= Stage::Copying && self.is_resumed() {
                self.client.world.count("resharding: resumed");
            }
            last = stage;
        }
    }

    fn is_resumed(&self) -> bool {
        let nodes = self.cluster.all_running();
        nodes
            .iter()
            .filter_map(|(_, it)| it.node.coordinated_resharding())
            .any(|it| it.resumptions > 0)
    }

    /// Returns the node that coordinates the resharding, or is expected to.
    pub(super) fn coordinator(&self) -> Option<NodeIndex> {
        let mut nodes = self.cluster.all_running().into_iter();
        let found = nodes.find(|(_, running)| running.node.coordinated_resharding().is_some());
        found.map(|(node, _)| node).or_else(|| self.cluster.leader(GroupId(self.sources.first)))
    }

    pub(super) fn random_source(&self) -> GroupId {
        self.random_group(self.sources)
    }

    pub(super) fn random_target(&self) -> GroupId {
        let targets =
            self.cluster.state().map(|it| it.next_groups().unwrap_or(it.current_groups()));
        self.random_group(targets.unwrap_or(self.sources))
    }

    fn random_group(&self, groups: ShardGroups) -> GroupId {
        GroupId(groups.id(self.client.world.random(0..groups.layout.shards)).0)
    }
}
