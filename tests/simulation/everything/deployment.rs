//! A simulated cluster in which every node has the layers that the server puts on top of it: the
//! router with its background tasks, the backup agent and the API.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kvstore_api::readiness::Readiness;
use kvstore_api::{self as api, Api, Member};
use kvstore_backup::{self as backup, Agent};
use kvstore_config::EtcdSettings;
use kvstore_core::cluster::{KeyGroups, ShardGroups, ShardLayout, SplitPreference};
use kvstore_core::telemetry::Health;
use kvstore_core::types::{RequestLimits, ShardId};
use kvstore_db::budget::{Account, Budget, ClientId};
use kvstore_db::node::{Node, ShardRoute, SplitPolicy};
use kvstore_db::raft::types::{GroupId, spawn};
use kvstore_db::router::{RemoteReadServer, Router, maintenance};
use kvstore_db::shard::{ChangeLogLimits, Shard};
use kvstore_server::admin::{AdminApi, Observer, Operations};
use kvstore_simulator::{Cluster, NodeIndex, Shape};
use kvstore_storage::engine::memory::MemoryEnvironment;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The directory in which a node keeps its checkpoints for a backup.
pub(super) const COPIES: &str = "/node/copies";

/// The services of one running node.
#[derive(Clone)]
pub(super) struct Services {
    pub(super) node: Arc<Node>,
    pub(super) api: Api,
    pub(super) admin: AdminApi,
    pub(super) router: Router,
    pub(super) member: Arc<Member>,
    pub(super) agent: Agent,
    pub(super) readiness: Arc<Readiness>,
    /// The memory budget for clients, deliberately so small that reads have to wait for each other.
    pub(super) memory: Arc<Account>,
    stopping: CancellationToken,
}

/// A simulated cluster together with the services of each running node.
pub(super) struct Deployment {
    pub(super) cluster: Arc<Cluster>,
    /// The layout that the operator requests. If it is set, the cluster does not split by itself.
    pub(super) manual_split: OnceLock<ShardLayout>,
    history: ChangeLogLimits,
    services: Mutex<BTreeMap<NodeIndex, Services>>,
    last_started: Mutex<NodeIndex>,
    started: Notify,
}

impl Deployment {
    /// Creates a cluster whose nodes do not run yet.
    pub(super) fn new(shape: Shape, history: ChangeLogLimits, seed: u64) -> Arc<Self> {
        let deployment = Arc::new(Self {
            cluster: Cluster::new(shape, seed),
            manual_split: OnceLock::new(),
            history,
            services: Mutex::default(),
            last_started: Mutex::default(),
            started: Notify::new(),
        });
        let weak = Arc::downgrade(&deployment);
        deployment.cluster.each_start(move |index, node| {
            if let Some(deployment) = weak.upgrade() {
                deployment.start_services(index, node);
            }
        });
        deployment
    }

    /// Stops all nodes.
    pub(super) async fn end(&self) {
        self.services.lock().values().for_each(|services| services.stopping.cancel());
        self.cluster.end().await;
    }

    /// Returns the services of a node that is running.
    pub(super) fn services(&self, index: NodeIndex) -> Services {
        self.services.lock()[&index].clone()
    }

    /// Returns the key group rule that the operator requests.
    pub(super) fn key_groups(&self) -> Option<KeyGroups> {
        self.manual_split.get()?.key_groups
    }

    /// Returns the nodes that are down or have not learned that `sources` are retired.
    pub(super) fn unaware_of_switch(&self, sources: ShardGroups) -> Vec<NodeIndex> {
        let is_retired =
            |node: &Node| node.route(GroupId(sources.first)).is_some_and(|it| it.was_split());
        let is_aware = |node| self.cluster.running(node).is_some_and(|it| is_retired(&it.node));
        self.cluster.present().into_iter().filter(|node| !is_aware(*node)).collect()
    }

    /// Waits for the next node that starts. Returns before that node has loaded the cluster state.
    pub(super) async fn next_start(&self) -> NodeIndex {
        self.started.notified().await;
        *self.last_started.lock()
    }

    fn start_services(&self, index: NodeIndex, node: &Arc<Node>) {
        let preference =
            SplitPreference { manual: self.manual_split.get().is_some(), key_groups: None };
        node.set_split_policy(SplitPolicy { preference, ..SplitPolicy::default() });
        let shard = |route: &Arc<ShardRoute>| Shard::new(ShardId(route.id().0), Arc::clone(route));
        let shards = node.routes().iter().map(shard).collect();
        let router = Router::with_slices(shards, self.cluster.shape.groups);
        let cell = Arc::new(OnceLock::from(Arc::clone(node)));
        let fs = self.cluster.decrypted_fs(index);
        let agent = Agent::new(Arc::clone(&cell), fs, COPIES.into(), u64::MAX);
        let observer = Observer::new(node.name().0.clone(), Arc::clone(&cell));
        let handler = backup::BackupHandler::new(&agent, RemoteReadServer::new(router.clone()));
        node.answer_with(Arc::new(observer.answering(handler)));

        let stopping = CancellationToken::new();
        let history = self.history;
        for task in maintenance::all_tasks(
            &router,
            &cell,
            Box::new(move || history),
            Arc::default(),
            &stopping,
        ) {
            spawn(task);
        }

        let member = Arc::new(Member::new(node.name().clone(), cell, |_| true, |_| false));
        let facts = api::NodeContext {
            id: node.name().0.clone(),
            started: Instant::now(),
            // An empty storage environment is enough, because only the Stats RPC reads it.
            environment: Arc::new(MemoryEnvironment::new()),
            data: None,
            access: Arc::default(),
            slow: None,
            forbids_plaintext_backups: false,
        };
        let (limits, operate) = (RequestLimits::default(), Arc::clone(&member));
        let api =
            Api::new(router.clone(), limits, Arc::default(), facts, operate, stopping.clone());
        if self.cluster.shape.etcd {
            api.enter_etcd_mode(EtcdSettings::default(), RequestLimits::default());
        }
        spawn(api.clone().follow_node_health());
        let operations = Operations {
            health: Arc::new(Health::new()),
            config: Vec::new(),
            backups: None,
            agent: agent.clone(),
            observer,
        };
        let services = Services {
            admin: AdminApi::for_api(api.clone(), operations),
            memory: Budget::new("memory", "bytes", 4 << 20).account(&ClientId::IN_PROCESS),
            node: Arc::clone(node),
            api,
            router,
            member,
            readiness: Arc::default(),
            agent,
            stopping,
        };
        if let Some(crashed) = self.services.lock().insert(index, services) {
            crashed.stopping.cancel();
        }
        *self.last_started.lock() = index;
        self.started.notify_waiters();
    }
}
