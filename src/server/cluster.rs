//! Runs a node as a cluster member: bootstraps or joins the cluster, then starts its shard
//! replicas.
//!
//! The ports open before the cluster is formed, because members bootstrap over the gRPC port and
//! orchestrators probe liveness on the HTTP port. Until the cluster is formed, every operation
//! returns NOT_SERVING and the node is not ready.
//!
//! At shutdown, the node transfers leadership while it is still serving. It then drains
//! connections, stops the Raft groups, flushes the engines and closes the log.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_api::Member;
use kvstore_api::readiness::{DAMAGED, Readiness};
use kvstore_backup::{Agent, BackupServer};
use kvstore_config::{Config, Engine, InitialState, NodeSettings, SyncMode};
use kvstore_core::access::Access;
use kvstore_core::cluster::{self, NodeName};
use kvstore_core::error::Reason;
use kvstore_core::telemetry::{ComponentHealth, ReplicaMetrics, Status};
use kvstore_core::types::ShardId;
use kvstore_db::node::{self, Inbound, LogLimits, Node, NodeOptions, PeerHandlers, ShardRoute};
use kvstore_db::raft::log::LogStore;
use kvstore_db::raft::types::GroupId;
use kvstore_db::raft::{Budget, CommitterRuntime, Committers, DiskSpace, Settings};
use kvstore_db::router::{RemoteReadServer, Router};
use kvstore_db::shard::Shard;
use kvstore_db::tasks::{spawn, spawn_blocking};
use kvstore_encryption::scratch_file_system;
use kvstore_net::peers::transport::Transport as _;
use kvstore_net::peers::{LocalPeer, PeerService, PeerTransport};
use kvstore_net::tls::NodeSecurity;
use kvstore_storage::engine::Environment;
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::{Clock, SystemClock};
use kvstore_storage::wal::Level;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::identity::{self, DataDirectory, Probation};
use super::membership::{Admission, Membership, first_state};
use super::secret_file::SecretFile;
use super::sharding::{cpu_meter, initial_layout, split_policy};
use super::{Error, bootstrap, log, migration, staging};
use crate::admin::Observer;
use crate::monitoring::{Components, readiness};

/// A new replica catches up from log entries if the shard's log is at most this large. Otherwise it
/// receives a snapshot.
const LOG_SENT_BYTES: u64 = 256 << 10;

/// Maximum bytes of in-flight commands across all Raft groups. This is the value for the default
/// memory size, and is scaled to the node's configured memory.
const BUDGET_BYTES: usize = 256 << 20;

/// The node's disk reserve (its minimum free space) is divided by this number to get the storage
/// engines' reserve. Leaders reject new commands when free space falls below the full reserve, so
/// the engines' lower threshold leaves space to apply commands that are already committed.
const ENGINE_RESERVE_PART: u64 = 4;

/// The message for a node that has left its cluster.
const LEFT: &str = "this node has left its cluster and no longer serves requests; stop it";

/// The message for a node that was removed while it was unreachable.
const REMOVED: &str = "this node was removed from its cluster while it was unreachable; empty its data directory and start it with kvstore.cluster.join under a new name";

/// The message for a node whose id has been reassigned to another data directory.
const REPLACED: &str = "another data directory took over this node's name while it was unreachable (kvstore node renew), so its data is out of date; remove this node, or start it with another kvstore.node.id and an empty data directory";

/// How often a standalone node polls its shards for readiness during startup.
const READY_POLL: Duration = Duration::from_millis(2);

/// Reasons why a node is not serving yet.
const NOT_JOINED: &str = "this node has not reached all members of its cluster yet";
const NO_METADATA: &str = "this node has not received the cluster metadata yet";
const USERS_UNCONFIRMED: &str =
    "this node has not confirmed with a quorum that its user list is up to date";

/// A member of a cluster.
pub(super) struct Cluster {
    config: Config,
    /// True unless `kvstore.hash-ring.replication-factor` is set.
    has_default_factor: bool,
    initial_state: InitialState,
    split_policy: node::SplitPolicy,
    fs: Arc<dyn FileSystem>,
    /// The data directory, until `join` takes it and hands it to the membership task.
    directory: Mutex<Option<DataDirectory>>,
    local: Arc<LocalPeer>,
    transport: Arc<PeerTransport>,
    service: PeerService,
    environment: Arc<dyn Environment>,
    log: Arc<LogStore>,
    routes: Vec<Arc<ShardRoute>>,
    router: Router,
    node: Arc<OnceLock<Arc<Node>>>,
    metrics: Arc<ReplicaMetrics>,
    agent: Agent,
    observer: Observer,
    access: Arc<Access>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stopping: CancellationToken,
    readiness: Arc<Readiness>,
    /// True once the node has begun to open its replicas, which includes replaying their logs.
    has_begun_opening: AtomicBool,
    /// Set to the message for the operator if this node turns out to have created a second cluster.
    fence: watch::Sender<Option<String>>,
}

/// The parent of the staging directories, within the data directory.
pub(super) const SNAPSHOTS: &str = "snapshots";

/// The staging directory for backup checkpoints. It is next to the staging directories for snapshot
/// transfers.
const COPIES: &str = "backup";

/// The directories below [`SNAPSHOTS`] that the node uses.
pub(super) const STAGING_DIRECTORIES: [&str; 3] = ["in", "out", COPIES];

impl Cluster {
    /// Opens the Raft log of the member whose data directory is `directory`. Performs blocking I/O.
    /// Must be called on the runtime that will run the member's tasks.
    pub(super) fn open(
        settings: &NodeSettings,
        fs: Arc<dyn FileSystem>,
        directory: DataDirectory,
        environment: Arc<dyn Environment>,
        stopping: CancellationToken,
    ) -> Result<Self, Error> {
        let config = &settings.config;
        if config.cluster.is_set() && config.storage.engine == Engine::Memory {
            let message = "kvstore.storage.engine: memory cannot persist Raft votes or acknowledged writes; in a cluster set lsm or sled";
            return Err(Error::Unsupported(message.to_owned()));
        }
        if !config.raft.enabled {
            tracing::info!("kvstore.raft.enabled is false: this node runs standalone");
        }

        let data = &config.storage.data_dir;
        let node = Arc::<OnceLock<Arc<Node>>>::default();
        let (copies_fs, copies) = match config.storage.engine {
            Engine::Memory => (
                scratch_file_system(),
                std::env::temp_dir().join(format!("kvstore-{}", Uuid::new_v4())),
            ),
            Engine::Lsm | Engine::Sled => (Arc::clone(&fs), snapshots(data, COPIES)),
        };
        for name in STAGING_DIRECTORIES {
            let path = snapshots(data, name);
            staging::reset(&*fs, &path).map_err(|source| Error::file("clear", &path, source))?;
        }

        let directory = convert_to_cluster(config, &fs, directory, &*environment)?;
        let local = bootstrap::local(&directory.identity, config)?;
        local.reject_older_releases(directory.identity.may_have_outdated_peers());
        if let Some(is_etcd_mode) = directory.known_etcd_mode() {
            local.set_etcd_mode(is_etcd_mode);
        }
        if config.cluster.initial_state == InitialState::Existing {
            bootstrap::forbid(&local);
        } else if !config.cluster.join.is_empty() {
            // The directory may have begun to bootstrap before the setting was added.
            local.set_joining();
        }
        if let (Some(why), cluster::MembershipState::Formed(formed)) =
            (local.closed(), local.standing())
            && formed.members.len() > 1
        {
            return Err(Error::Unsupported(why.to_owned()));
        }

        let log = log::open(config, &fs, has_others(&local.standing()))?;
        let age = config.http2.connection_age;
        let service = PeerService::new(Arc::clone(&local), Arc::clone(&fs), age, stopping.clone());
        let rate = config.cluster.move_rate;
        let transport = Arc::new(PeerTransport::new(Arc::clone(&local), Arc::clone(&fs), rate));

        // Create one route for each range of key hashes, plus a last route for the single unsplit
        // shard with which a cluster starts. The node creates the routes of later layouts.
        let slices = config.hash_ring.shards;
        let routes: Vec<_> = (0..=slices).map(|id| ShardRoute::new(GroupId(id))).collect();
        let shard = |route: &Arc<ShardRoute>| Shard::new(ShardId(route.id().0), Arc::clone(route));
        let router = Router::with_slices(routes.iter().map(shard).collect(), slices);
        router.limit_watch_cache(|usual| config.memory.share(usual));

        Ok(Self {
            config: config.clone(),
            has_default_factor: settings.is_default("kvstore.hash-ring.replication-factor"),
            initial_state: config.cluster.initial_state,
            split_policy: split_policy(settings),
            fs,
            directory: Mutex::new(Some(directory)),
            local,
            transport,
            service,
            environment,
            log: Arc::new(log),
            routes,
            router,
            agent: Agent::new(Arc::clone(&node), copies_fs, copies, config.backup.rate),
            observer: Observer::new(config.node.id.clone(), Arc::clone(&node)),
            node,
            metrics: Arc::default(),
            access: Arc::default(),
            tasks: Mutex::default(),
            stopping,
            readiness: Arc::default(),
            has_begun_opening: AtomicBool::new(false),
            fence: watch::Sender::default(),
        })
    }

    /// Returns the router to the cluster's shards. It serves once [`Self::join`] has returned.
    pub(super) fn router(&self) -> Router {
        self.router.clone()
    }

    /// Enables TLS for peer connections. Must be called before [`Self::join`].
    pub(super) fn secure_with(&self, security: Arc<NodeSecurity>) {
        self.local.secure_with(security);
    }

    /// Loads `kvstore.cluster.secret-file`, if that is set. Performs blocking I/O.
    pub(super) fn open_secret_file(&self) -> Option<Arc<SecretFile>> {
        let cluster = &self.config.cluster;
        SecretFile::open(
            cluster.secret_file.clone()?,
            cluster.secret.clone(),
            Arc::clone(&self.local),
        )
    }

    /// Returns the node's backup agent.
    pub(super) fn agent(&self) -> Agent {
        self.agent.clone()
    }

    /// Returns the observer, which collects load statistics and alarms from the cluster's nodes.
    pub(super) fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Returns the node, or `None` until it has joined its cluster.
    pub(super) fn node(&self) -> Option<&Arc<Node>> {
        self.node.get()
    }

    /// Returns the cell in which [`Self::join`] stores the node.
    pub(super) fn node_cell(&self) -> &Arc<OnceLock<Arc<Node>>> {
        &self.node
    }

    /// Returns the handles for monitoring a node with the data directory `data`.
    pub(super) fn components(&self, data: Option<PathBuf>) -> Arc<Components> {
        Arc::new(Components {
            id: self.config.node.id.clone(),
            node: Arc::clone(&self.node),
            data,
            environment: Arc::clone(&self.environment),
            log: Arc::clone(&self.log),
            router: self.router(),
            local: Arc::clone(&self.local),
            transport: Arc::clone(&self.transport),
            replica_metrics: Arc::clone(&self.metrics),
            readiness: Arc::clone(&self.readiness),
            agent: self.agent(),
            observer: self.observer(),
        })
    }

    /// Returns once the node is known to be in etcd mode, which never happens in an ordinary
    /// cluster.
    pub(super) async fn entered_etcd_mode(&self) {
        self.local.entered_etcd_mode().await;
    }

    /// Returns the cluster's access control state.
    pub(super) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access)
    }

    /// Returns the service that peers call.
    pub(super) fn service(&self) -> PeerService {
        self.service.clone()
    }

    /// Returns the view of the cluster for clients and operators.
    pub(super) fn view(self: &Arc<Self>) -> Member {
        let transport = Arc::clone(&self.transport);
        let local = Arc::clone(&self.local);
        let connected = Arc::clone(&self.transport);
        Member::new(
            NodeName(self.config.node.id.clone()),
            Arc::clone(&self.node),
            move |node: &NodeName| transport.reaches(node),
            // Do not report a member as wiped while it is still connected, even if another process
            // with an empty data directory claims the same node id.
            move |node: &NodeName| local.is_wiped(node) && !connected.is_connected(node),
        )
    }

    /// Forms or joins the cluster, then starts the Raft groups.
    ///
    /// # Errors
    ///
    /// When the configuration prevents this node from being a member, or its data is corrupt. The
    /// process must then exit.
    pub(super) async fn join(self: Arc<Self>, grpc_port: u16) -> Result<(), Error> {
        let config = &self.config;
        if has_others(&self.local.standing()) {
            self.check_meta().await?;
        }

        let directory = self.directory.lock().take().expect("a node joins once");
        let layout = initial_layout(config, &directory.identity, &*self.environment)?;
        let membership = Membership::new(config, &self.fs, grpc_port, &self.local, layout)?;
        let (directory, formed, origin) =
            membership.bootstrap_or_join(directory, self.has_default_factor).await?;

        let data = &config.storage.data_dir;
        let settings = self.raft_settings(formed.cluster);
        let limits = LogLimits {
            snapshot_bytes: config.raft.snapshot_log_size,
            log_bytes: config.raft.log_max_size,
        };
        let downtime =
            if config.count_downtime { node::Downtime::Counted } else { node::Downtime::Ignored };

        if directory.identity.awaits_migration() && formed.members.len() > 1 {
            tracing::warn!("{}", migration::PENDING);
        }

        self.has_begun_opening.store(true, Ordering::Release);
        let node = Node::start_with(
            downtime,
            directory.identity.is_etcd_mode,
            NodeOptions {
                routes: self.routes.clone(),
                origin,
                is_alone: formed.members.len() == 1,
                awaits_migration: directory.identity.awaits_migration(),
                log: Arc::clone(&self.log),
                environment: Arc::clone(&self.environment),
                settings,
                limits,
                directory: data.clone(),
                inbox: snapshots(data, "in"),
                access: self.access(),
                stopping: self.stopping.clone(),
            },
        );
        let node = node.await.map_err(|error| match error.reason() {
            Reason::Corruption => Error::Foreign(format!("{error}; {}", node::RESTORE)),
            _ => Error::Storage(error.to_string()),
        })?;
        node.splits.set_split_policy(self.split_policy);
        node.splits.set_cpu_meter(cpu_meter());
        node.checker.set_check_rate(config.check.rate);
        if let Some(rate) = config.cluster.move_rate {
            node.set_resharding_rate(rate);
        }
        if !config.raft.leases {
            node.elections.disable_lease_reads();
        }

        let reads = RemoteReadServer::scaled(self.router(), |usual| config.memory.share(usual));
        node.set_peer_handlers(PeerHandlers {
            read: Arc::new(reads),
            backup: Arc::new(BackupServer::new(&self.agent)),
            observe: self.observer.observe_handler(),
            inspect: self.observer.inspect_handler(),
        });

        assert!(self.node.set(Arc::clone(&node)).is_ok(), "a node joins once");
        self.service.receive_with(Arc::new(Inbound(Arc::clone(&node))));

        let mut tasks = node.start_tasks();
        tasks.extend(self.schedule_checks(&node));
        let local = Arc::clone(&self.local);
        let renew = config.cluster.renew;
        self.service.admit_with(Arc::new(Admission { node: Arc::clone(&node), local, renew }));

        let (fs, local) = (Arc::clone(&self.fs), Arc::clone(&self.local));
        let readiness = Arc::clone(&self.readiness);
        let probation = Probation::new(fs, local, self.agent(), readiness, self.fence.clone());
        let stopping = &self.stopping;
        tasks.extend(membership.start_tasks(formed.cluster, directory, probation, node, stopping));
        *self.tasks.lock() = tasks;

        if formed.members.len() == 1 {
            // Wait until the node is ready. This is quick, because a single node does not wait for
            // peers.
            while self.why_not_ready().is_some_and(|why| why != DAMAGED) && self.failure().is_none()
            {
                sleep(READY_POLL).await;
            }
        }
        if let Some(why) = self.fence.borrow().clone() {
            return Err(Error::Foreign(why));
        }

        tracing::info!(
            cluster = %formed.cluster,
            members = kvstore_core::cluster::list(formed.members.keys()),
            "joined the cluster"
        );
        Ok(())
    }

    fn raft_settings(&self, cluster: Uuid) -> Settings {
        let config = &self.config;
        let data = &config.storage.data_dir;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);

        Settings {
            cluster,
            cluster_version: Arc::default(),
            node: NodeName(config.node.id.clone()),
            election_timeout: config.raft.election_timeout,
            heartbeat_interval: config.raft.heartbeat_interval,
            log_keep: config.raft.log_keep,
            log_sent_bytes: LOG_SENT_BYTES,
            stale_max: config.raft.stale_max,
            follower_reads: config.raft.follower_reads,
            budget: Budget::new(config.memory.share(BUDGET_BYTES)).on_node_with(config.memory.0),
            room: Arc::new(DiskSpace::new(
                Arc::clone(&self.fs),
                data.clone(),
                config.storage.disk_free_min,
            )),
            safety: match config.storage.sync {
                SyncMode::Always => Level::Sync,
                SyncMode::Interval | SyncMode::Never => Level::Buffered,
            },
            committers: Arc::new(Committers::new(CommitterRuntime::Threads)),
            transport: Arc::clone(&self.transport) as _,
            metrics: Arc::clone(&self.metrics),
            clock,
            outbox: snapshots(data, "out"),
            fs: Arc::clone(&self.fs),
        }
    }

    /// Starts the task that runs scheduled consistency checks, unless they are disabled.
    fn schedule_checks(&self, node: &Arc<Node>) -> Option<JoinHandle<()>> {
        let interval = self.config.check.interval?;
        let delay = self.config.check.start_delay;
        let node = Arc::clone(node);
        let stopping = self.stopping.clone();

        Some(spawn(async move {
            let _ =
                stopping.run_until_cancelled(node.checker.check_on_schedule(interval, delay)).await;
        }))
    }

    /// Checks the local replica of the meta group, which holds the cluster metadata. A corrupt
    /// replica is discarded before startup, so that the other members can provide a new one.
    async fn check_meta(&self) -> Result<(), Error> {
        let fs = Arc::clone(&self.fs);
        let data = self.config.storage.data_dir.clone();
        let environment = Arc::clone(&self.environment);
        let log = Arc::clone(&self.log);
        let check = move || node::check_meta(&fs, &data, &environment, &log);

        let checked = spawn_blocking(check).await;
        let checked = checked.map_err(|error| Error::Storage(error.to_string()))?;
        if let Some(damage) = checked.map_err(|error| Error::Storage(error.to_string()))? {
            tracing::error!(
                "the local copy of the cluster metadata is corrupt and will be fetched from the other nodes: {damage}"
            );
        }
        Ok(())
    }

    /// True if the data directory lists this node as the only member of its cluster.
    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.local.standing(), cluster::MembershipState::Formed(formed) if formed.members.len() == 1)
    }

    /// Syncs the log periodically. A standalone node may acknowledge writes before they are synced
    /// (`kvstore.storage.sync`).
    pub(super) async fn sync_at_intervals(&self, every: Duration) {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let log = Arc::clone(&self.log);
            let synced = spawn_blocking(move || log.sync());
            if let Ok(Err(error)) = synced.await {
                tracing::error!(%error, "periodic sync of the write-ahead log failed");
            }
        }
    }

    /// Returns why the node is not ready, or `None` if it is. [`Readiness`] defines the rule.
    pub(super) fn why_not_ready(&self) -> Option<String> {
        let (node, state) = match self.as_member() {
            Ok(member) => member,
            Err(why) => return Some(why),
        };

        let rejects_clients = self.config.security.dir.is_some() && !node.users.trusts_users();
        let why = self.readiness.why_not_ready(node, &state);
        why.or_else(|| rejects_clients.then(|| USERS_UNCONFIRMED.to_owned()))
    }

    /// True if the node is replaying its log or catching up, for which no other node has to start.
    pub(super) fn is_loading_data(&self) -> bool {
        let is_opening = self.has_begun_opening.load(Ordering::Acquire) && self.node().is_none();
        is_opening || self.readiness.is_receiving_data()
    }

    /// Returns the node and its cluster state, or the reason why the node is not a member.
    fn as_member(&self) -> Result<(&Arc<Node>, Arc<cluster::ClusterState>), String> {
        if let Some(why) = self.exclusion() {
            return Err(why);
        }

        let node = self.node.get().ok_or_else(|| self.why_not_joined())?;
        if node.awaits_migration() {
            return Err(migration::PENDING.to_owned());
        }
        let state = node.meta().state().ok_or(NO_METADATA)?;
        if state.has_gone(node.name()) { Err(LEFT.to_owned()) } else { Ok((node, state)) }
    }

    /// Returns why the node has not joined its cluster yet.
    fn why_not_joined(&self) -> String {
        self.local.waits().unwrap_or_else(|| {
            let only_joins = self.initial_state == InitialState::Existing
                && self.local.standing() == cluster::MembershipState::Joining;
            if only_joins { bootstrap::ONLY_JOINS } else { NOT_JOINED }.to_owned()
        })
    }

    /// Returns the message for a node that was removed or replaced.
    fn removed(&self) -> &'static str {
        if self.local.is_replaced() { REPLACED } else { REMOVED }
    }

    /// Returns the fatal error that requires this process to exit, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.log.failure().or_else(|| self.node.get()?.failure()).or_else(|| self.exclusion())
    }

    /// Returns why the node must not serve even after a restart: it is fenced, or was removed from
    /// its cluster while it was unreachable. `None` for a node that left gracefully and has applied
    /// its own removal.
    pub(super) fn exclusion(&self) -> Option<String> {
        let has_left =
            |node: &Arc<Node>| node.meta().state().is_some_and(|state| state.has_gone(node.name()));
        let is_removed = self.local.is_expelled() && !self.node.get().is_some_and(has_left);
        self.fence.borrow().clone().or_else(|| is_removed.then(|| self.removed().to_owned()))
    }

    /// Returns the health of every local shard, by name, and of the meta group.
    pub(super) fn health(&self) -> ComponentHealth {
        match self.as_member() {
            Ok((node, state)) => readiness::health(node, &state),
            Err(why) => ComponentHealth::new(Status::OutOfService).detail("reason", why),
        }
    }

    /// Waits until this node has left its cluster, learns that it was removed, or is fenced, and
    /// returns advice for the operator.
    pub(super) async fn gone(&self) -> String {
        let Some(node) = self.node.get() else { return std::future::pending().await };
        let meta = node.meta();
        let left = async {
            loop {
                let version = meta.version();
                if meta.state().is_some_and(|state| state.has_gone(node.name())) {
                    return;
                }
                meta.changed(version).await;
            }
        };

        let mut fence = self.fence.subscribe();
        tokio::select! {
            () = left => LEFT.to_owned(),
            () = self.local.expelled() => self.removed().to_owned(),
            Ok(why) = fence.wait_for(Option::is_some) => why.clone().unwrap_or_default(),
        }
    }

    /// Invokes the callback now and after every change of the cluster state. The callback's
    /// argument is true if the cluster has members other than this node.
    pub(super) async fn watch_has_peers(&self, tell: impl Fn(bool)) {
        let Some(node) = self.node.get() else { return };
        loop {
            let version = node.meta().version();
            if let Some(state) = node.meta().state() {
                tell(state.members.len() > 1);
            }
            node.meta().changed(version).await;
        }
    }

    /// Transfers the leadership of all shards to other nodes.
    pub(super) async fn hand_over(&self) {
        if let Some(node) = self.node.get() {
            node.hand_over().await;
        }
    }

    /// Returns the node's background tasks, which end when `stopping` is cancelled.
    pub(super) fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut *self.tasks.lock())
    }

    /// Stops the Raft groups. Called after requests have drained and background tasks have ended.
    pub(super) async fn stop(&self) {
        if let Some(node) = self.node.get() {
            node.shard_clocks.save_clocks(true);
            node.stop().await;
        }
    }
}

/// Returns the share of the disk reserve that an engine keeps free.
pub(super) const fn engine_reserve(free_min: u64) -> u64 {
    free_min / ENGINE_RESERVE_PART
}

/// True if the node is a member of a multi-node cluster.
fn has_others(standing: &cluster::MembershipState) -> bool {
    matches!(standing, cluster::MembershipState::Formed(formed) if formed.members.len() > 1)
}

/// Converts restored data, or the data of a standalone node that predates Raft groups, into a
/// single-node cluster. Crash-safe, because the next start repeats an interrupted conversion.
fn convert_to_cluster(
    config: &Config,
    fs: &Arc<dyn FileSystem>,
    mut directory: DataDirectory,
    environment: &dyn Environment,
) -> Result<DataDirectory, Error> {
    if !matches!(directory.identity.place, identity::ClusterRole::Standalone(_)) {
        return Ok(directory);
    }

    let formed = directory.identity.single_node_cluster();
    let address = config.node.address(config.grpc.port);
    let layout = initial_layout(config, &directory.identity, environment)?;
    // Only the replicas of this state are used, and a single node has one at any replication factor.
    let state =
        first_state(config, &formed, &address, layout, directory.identity.is_etcd_mode, false);
    directory.set_layout(&**fs, state.custom_groups())?;

    let node = NodeName(config.node.id.clone());
    let data = config.storage.data_dir.clone();
    node::take_over(fs, data, environment, &state, &node)
        .map_err(|error| Error::Storage(error.to_string()))?;
    directory.set_formed(&**fs, formed)?;
    tracing::info!("converted the data to a single-node cluster; other nodes can now join it");
    Ok(directory)
}

pub(super) fn snapshots(data: &Path, direction: &str) -> PathBuf {
    data.join(SNAPSHOTS).join(direction)
}
