//! A multi-Raft node: starts and stops the local replicas, and dispatches peer messages to them.
//!
//! | Topic | Module |
//! |---|---|
//! | startup, shutdown, access to replicas | this file |
//! | failing requests without a quorum during a shutdown | `shutdown` |
//! | routing commands and reads to a replica | `route/` |
//! | creating and erasing replicas | `replicas`, `replica_table` |
//! | replicas with corrupt files | `corruption` |
//! | comparing replicas and verifying checksums | `check/` |
//! | switching between standalone and replicated mode | `standalone` |
//! | pausing writes at the start of a backup or snapshot | `write_barrier`, `shared_barrier`, `pause_budget` |
//! | inbound peer messages | `inbound` |
//! | heartbeats for quiesced groups | `coalesced_heartbeats` |
//! | log compaction | `log_retention` |
//! | reacting to a nearly full disk | `disk_pressure`, `space_recovery` |
//! | detecting that this node is degraded or badly connected | `health/` |
//! | balancing and evacuating leaders | `leader_placement`, `leader_transfer` |
//! | early elections after a peer crashes | `failover/` |
//! | finding the voters that lag, for operators | `lag_survey` |
//! | keeping peer connections open | `maintenance` |
//! | measuring downtime for TTLs | `saved_clocks` |
//! | the replicated cluster state | `meta` |
//! | the replicated list of recent events | `events/` |
//! | propagating user changes, and bounding their staleness | `users` |
//! | moving replicas, replacing nodes, splitting the first shard | `controller/` |
//! | the change logs of earlier layouts | `retired_logs/` |
//! | sampling requests to choose the shard count | `request_mix` |
//! | adopting data that was written without Raft | `takeover` |
//! | migrating a cluster from a version below 7 | `migration` |
//! | recovery after permanent loss of quorum | `recovery` |
//!
//! # Invariants
//!
//! * A message reaches openraft only if it addresses this cluster, and a group and replica on this
//!   node. It must also come from the node that is known to host the sending replica.
//! * The cluster state (`cluster/state`) defines which replicas belong on this node. The node
//!   records each replica in the replica table (`replica_table.rs`) before creating or erasing it.
//! * A possibly stale cluster state is enough to create a replica, because at worst the replica
//!   receives no messages. The node erases a replica only after a quorum has confirmed a state that
//!   does not list it.
//! * A group's log is compacted only up to a snapshot. A snapshot covers only what the engine has
//!   on disk.
//! * Each group should be led by its **preferred** node: the first voting node of its placement.
//!   All nodes compute the same preferred node, so leadership is balanced without counting each
//!   node's leaders. A degraded, badly connected or cordoned node is skipped.

pub(crate) mod activity;
pub mod check;
pub(crate) mod cluster_time;
mod coalesced_heartbeats;
pub(crate) mod controller;
pub(crate) mod corruption;
pub(crate) mod diagnostics;
mod disk_pressure;
pub mod events;
mod failover;
pub(crate) mod health;
mod inbound;
pub mod lag_survey;
mod leader_placement;
mod leader_transfer;
mod log_retention;
mod maintenance;
mod memory;
pub mod meta;
mod migration;
mod pause_budget;
mod peer_rpc;
pub(crate) mod quotas;
pub(crate) mod recovery;
mod replica_table;
mod replicas;
pub(crate) mod request_mix;
pub(crate) mod retired_logs;
pub mod route;
pub(crate) mod saved_clocks;
mod shared_barrier;
pub(crate) mod shutdown;
mod space_recovery;
mod standalone;
pub mod stored_layout;
mod takeover;
#[cfg(any(test, feature = "simulation"))]
pub mod testing;
pub(crate) mod users;
mod write_barrier;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use futures::future::{BoxFuture, join_all};
use kvstore_core::access::{Access, Document};
use kvstore_core::cluster::{ClusterState, HistoryCatalog, KeyGroups, Replicas, VersionGate};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_net::peers::transport::RequestHandler;
use kvstore_storage::engine::{self, Environment};
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::activity::ClientActivity;
use self::check::Checks;
use self::controller::PublishedCountdown;
use self::controller::resharding::Resharder;
pub use self::controller::resharding::progress::{ReshardingPhase, ReshardingProgress};
pub use self::controller::resharding::space::DiskNeed;
use self::controller::shard_count::Workload;
pub use self::controller::shard_count::{AdaptivePolicy, CpuMeter, Recommendation};
pub use self::controller::split_prediction::SplitPrediction;
pub use self::controller::{Countdown, SplitPolicy};
use self::corruption::CorruptReplicas;
pub use self::corruption::{RESTORE, check_meta, lose_log, lost_meta, quarantined_paths};
use self::events::EventQueue;
use self::failover::Failover;
use self::health::LinkMonitor;
pub use self::inbound::{Inbound, PeerHandlers};
pub use self::meta::{KeyHistoryUse, Meta};
use self::migration::Migration;
pub use self::quotas::TenantCounts;
use self::quotas::Watchlist;
pub use self::recovery::{Recovery, SurvivingNode};
use self::replica_table::ReplicaTable;
pub use self::replica_table::{FILE as TABLE, held};
use self::replicas::Bootstrap;
use self::retired_logs::RetiredLogs;
pub(crate) use self::route::PerGeneration;
use self::route::RouteTable;
pub use self::route::ShardRoute;
use self::saved_clocks::SavedClocks;
pub use self::saved_clocks::{Downtime, FILE as CLOCKS, count_age_as_downtime};
pub use self::shared_barrier::{Admission, PAUSE_MAX, pause_writes};
pub use self::takeover::{is_empty, take_over};
pub use self::write_barrier::{WriteBarrier, hold};
use crate::raft::blocking::blocking;
use crate::raft::health::HealthTable;
use crate::raft::log::LogStore;
use crate::raft::replica::{Replica, Settings, Status};
pub use crate::raft::state::is_engine_of;
use crate::raft::types::{GroupId, NodeName, ReplicaId, spawn};

/// The size thresholds for log compaction.
#[derive(Debug, Clone, Copy)]
pub struct LogLimits {
    /// A group takes a snapshot once it has written this many bytes since its last snapshot.
    pub snapshot_bytes: u64,
    /// When the shared log exceeds this size, the groups with the oldest entries take a snapshot
    /// and purge those entries, even if they wrote little.
    pub log_bytes: u64,
}

/// How a node became a member of its cluster.
#[derive(Debug, Clone)]
pub enum Origin {
    /// The node is an initial member and bootstraps the cluster. Bootstrapping is idempotent.
    Founder {
        /// The node's replica of the meta group.
        meta: ReplicaId,
        /// The initial voters of the meta group.
        voters: Replicas,
        /// The initial cluster state.
        state: Box<ClusterState>,
        /// The initial users, if they differ from the defaults.
        users: Option<Document>,
    },
    /// The node has just joined an existing cluster.
    Newcomer {
        /// The replica of the meta group that the cluster assigned to the node.
        meta: ReplicaId,
    },
    /// The node was a member before, and has a replica of the meta group.
    Member,
}

/// Everything that a node needs to start.
pub struct NodeOptions {
    /// The routes to the configured shards, in order. The last route may belong to the initial shard,
    /// which holds all keys until it is split. The node creates the routes of later layouts.
    pub routes: Vec<Arc<ShardRoute>>,
    /// How the node became a member of its cluster.
    pub origin: Origin,
    /// True if the node is standalone, according to its data directory.
    pub is_alone: bool,
    /// True if the data directory has a cluster version that is too old to serve (`migration`).
    pub awaits_migration: bool,
    /// The write-ahead log that all groups share.
    pub log: Arc<LogStore>,
    /// The engines of all groups.
    pub environment: Arc<dyn Environment>,
    /// The settings that all groups share.
    pub settings: Settings,
    /// The size thresholds for log compaction.
    pub limits: LogLimits,
    /// The directory of the replica table.
    pub directory: PathBuf,
    /// The staging directory for incoming snapshots.
    pub inbox: PathBuf,
    /// Access control, which the node keeps in sync with the cluster's users.
    pub access: Arc<Access>,
    /// Cancels the node's tasks.
    pub stopping: CancellationToken,
}

type ReplicaMap = BTreeMap<GroupId, Arc<Replica>>;

/// A running node, which owns the local replicas and the routes to all groups.
pub struct Node {
    settings: Settings,
    routes: Arc<RouteTable>,
    peer_handlers: OnceLock<PeerHandlers>,
    activity: ClientActivity,
    meta: Arc<Meta>,
    log: Arc<LogStore>,
    environment: Arc<dyn Environment>,
    limits: LogLimits,
    inbox: PathBuf,
    stopping: CancellationToken,
    /// The runtime for long tasks, which would otherwise block the handling of a connection.
    runtime: Handle,
    /// All replicas of this node, including the meta group's. Only the reconciliation task
    /// (`replicas.rs`) changes the map.
    replicas: ArcSwap<ReplicaMap>,
    table: Mutex<ReplicaTable>,
    corrupt_replicas: Mutex<CorruptReplicas>,
    checks: Checks,
    health: Arc<HealthTable>,
    links: Mutex<LinkMonitor>,
    failover: Failover,
    resharder: Resharder,
    retired_logs: RetiredLogs,
    split_policy: OnceLock<SplitPolicy>,
    workload: Workload,
    /// The countdown of the automatic split, while this node leads the meta group.
    split_countdown: Mutex<Option<PublishedCountdown>>,
    /// The tenants that may be near a quota, while this node leads the meta group.
    watchlist: Mutex<Watchlist>,
    /// Allows one prediction of the shard sizes at a time.
    split_predictions: Arc<Semaphore>,
    /// The shard clocks as they were last written to disk.
    saved_clocks: Mutex<SavedClocks>,
    downtime: Downtime,
    /// How far the median of all nodes' wall clocks is ahead of this node's.
    clock_correction_ms: AtomicI64,
    /// The data directory.
    directory: PathBuf,
    /// True if the node was standalone in the last reconciliation round.
    is_standalone: AtomicBool,
    /// True once the data directory records etcd mode, so that the next start also knows the mode
    /// before it opens a replica.
    has_entered_etcd_mode: AtomicBool,
    migration: Migration,
    bootstrap: Option<Bootstrap>,
}

impl VersionGate for Node {
    fn active_version(&self) -> Option<u32> {
        self.meta.state()?.active_version()
    }
}

impl Node {
    /// Starts all replicas of this node. Blocks while opening them.
    ///
    /// # Errors
    ///
    /// Engine and log errors; CORRUPTION if an engine and the log are inconsistent.
    pub async fn start(options: NodeOptions) -> Result<Arc<Self>> {
        Self::start_with(Downtime::Counted, false, options).await
    }

    /// Returns true if the data directory has a usable replica of the meta group, which means that
    /// the node is already a member.
    pub fn holds_meta(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<bool> {
        let table = ReplicaTable::open(Arc::clone(fs), directory.to_owned()).map_err(damaged)?;
        Ok(table.replica(GroupId::META).is_some() && !table.is_lost(GroupId::META))
    }

    /// Starts the node's background tasks.
    pub fn start_tasks(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        let stopping = self.stopping.clone();
        let run = |work: BoxFuture<'static, ()>| {
            let stopping = stopping.clone();
            spawn(async move {
                let _ = stopping.run_until_cancelled(work).await;
            })
        };

        vec![
            run(Box::pin(Arc::clone(&self.meta).follow(self.settings.election_timeout))),
            run(Box::pin(Arc::clone(self).keep_users_confirmed())),
            run(Box::pin(Arc::clone(self).reconcile_replicas())),
            run(Box::pin(Arc::clone(self).compact_logs())),
            run(Box::pin(memory::exchange_sizes(Arc::clone(self)))),
            run(Box::pin(Arc::clone(self).relieve_disk_pressure())),
            run(Box::pin(Arc::clone(self).recover_blocked_replicas())),
            run(Box::pin(Arc::clone(self).keep_clocks_saved())),
            run(Box::pin(Arc::clone(self).monitor_health())),
            run(Box::pin(Arc::clone(self).monitor_throughput())),
            run(Box::pin(Arc::clone(self).evacuate_leaders())),
            run(Box::pin(Arc::clone(self).balance_leaders())),
            run(Box::pin(Arc::clone(self).maintain_connections())),
            run(Box::pin(Arc::clone(self).send_coalesced_heartbeats())),
            run(Box::pin(controller::move_replicas(Arc::clone(self)))),
            run(Box::pin(controller::reconcile_cluster(Arc::clone(self)))),
            run(Box::pin(Arc::clone(self).repair_corrupt_replicas())),
            run(Box::pin(controller::split(Arc::clone(self)))),
            run(Box::pin(Arc::clone(self).run_check_jobs())),
            run(Box::pin(Arc::clone(self).record_elections())),
            run(Box::pin(Arc::clone(self).replicate_events())),
            run(Box::pin(Arc::clone(self).collect_lease_waivers())),
            run(Box::pin(Arc::clone(self).react_to_crash_hints())),
            run(Box::pin(Arc::clone(self).react_to_silence())),
            run(Box::pin(Arc::clone(self).measure_workload())),
            run(Box::pin(Arc::clone(self).maintain_retired_logs())),
            run(Box::pin(Arc::clone(self).scrub_suspected_replicas())),
        ]
    }

    /// The name of this node.
    pub const fn name(&self) -> &NodeName {
        &self.settings.node
    }

    /// Spawns a long task on the node's runtime, where it does not block connections.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(futures::FutureExt::boxed(work))
    }

    /// The id of this node's cluster.
    pub const fn cluster(&self) -> Uuid {
        self.settings.cluster
    }

    /// The handle for reading and updating the cluster state.
    pub const fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    fn has_entered_etcd_mode(&self) -> bool {
        self.has_entered_etcd_mode.load(Ordering::Acquire)
    }

    /// The replica of a group, if this node has one.
    pub fn replica(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.replicas.load().get(&id).cloned()
    }

    /// This node's shard replicas, in order. Excludes the meta group.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        let replicas = self.replicas.load();
        replicas.values().filter(|replica| replica.group() != GroupId::META).cloned().collect()
    }

    /// Installs one handler for all peer protocols of higher layers. Must be called only once.
    pub fn answer_with(&self, answers: Arc<dyn RequestHandler>) {
        self.set_peer_handlers(PeerHandlers {
            read: Arc::clone(&answers),
            backup: Arc::clone(&answers),
            observe: Arc::clone(&answers),
            inspect: answers,
        });
    }

    /// The route to a group.
    pub fn route(&self, id: GroupId) -> Option<&Arc<ShardRoute>> {
        match id {
            GroupId::META => Some(self.meta.route()),
            GroupId(number) => self.routes.get(ShardId(number)),
        }
    }

    /// The routes of [`NodeOptions::routes`], whether this node has a replica or not. [`Self::route`]
    /// also finds the shards that a later resharding has created.
    pub fn routes(&self) -> &[Arc<ShardRoute>] {
        self.routes.generation_0()
    }

    /// The status of each replica of a shard, in order.
    pub fn status(&self) -> Vec<Status> {
        self.replicas().iter().map(|replica| replica.status()).collect()
    }

    /// Returns why a replica or the log has failed, if the node needs a restart to recover.
    pub fn failure(&self) -> Option<String> {
        let replicas = self.replicas.load();
        let why = |replica: &Arc<Replica>| match replica.state().engine().damage() {
            // A restart may get past a read error, which can be temporary.
            None | Some(engine::Error::Io { .. }) => replica.failure(),
            // Request a restart, because at startup the node replaces a corrupt replica of the meta
            // group with a new replica from its peers. A replica that still votes first waits for an
            // intact source (`corruption/repair.rs`).
            Some(damage) if replica.group() == GroupId::META && !replica.is_alone() => {
                replica.failure().map(|_| damage.to_string())
            }
            // Do not ask for a restart, because it would hit the same corruption again.
            Some(_) => None,
        };

        // Skip quiesced replicas, because they do no work that could fail.
        let failed = || replicas.values().filter(|it| !it.is_asleep()).find_map(why);
        self.log.failure().or_else(failed).or_else(|| self.meta_restart_reason())
    }

    /// Transfers leadership of all groups that this node leads to other nodes, concurrently.
    pub async fn hand_over(&self) {
        let replicas = self.replicas.load_full();
        join_all(replicas.values().map(|replica| replica.step_down())).await;
    }

    /// Stops all replicas.
    pub async fn stop(&self) {
        self.routes.stop();
        let mut routes = self.routes.all();
        routes.push(self.meta.route());
        join_all(routes.into_iter().map(|route| route.close())).await;

        let replicas = self.replicas.load_full();
        join_all(replicas.values().map(|replica| replica.stop())).await;
    }

    /// The settings that all groups share.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// As [`Node::start`], with a choice of whether downtime counts toward TTLs.
    /// `is_etcd_mode` is true if the data directory records etcd mode.
    ///
    /// The future is boxed, so that openraft is compiled in this crate instead of the caller's.
    pub fn start_with(
        downtime: Downtime,
        is_etcd_mode: bool,
        options: NodeOptions,
    ) -> BoxFuture<'static, Result<Arc<Self>>> {
        Box::pin(async move {
            let NodeOptions { routes, origin, log, environment, settings, limits, .. } = options;
            let fs: Arc<dyn FileSystem> = Arc::clone(&settings.fs);
            let directory = options.directory;
            let table = blocking(|| ReplicaTable::open(fs, directory.clone()));
            let table = table.map_err(damaged)?;

            let patience = settings.election_timeout * meta::CHANGE_TIMEOUTS;
            let (meta_replica, founding) = match origin {
                Origin::Founder { meta, voters, state, users } => {
                    (Some(meta), Some(Bootstrap { voters, state, users }))
                }
                Origin::Newcomer { meta } => (Some(meta), None),
                Origin::Member => (None, None),
            };

            let health = Arc::<HealthTable>::default();
            let meta_route = ShardRoute::new(GroupId::META);
            let held = table.held().into_keys();
            let routes =
                RouteTable::start(routes, held, &meta_route, &settings, Arc::clone(&health));
            let routes = Arc::new(routes);

            let node = Arc::new(Self {
                meta: Arc::new(Meta::new(
                    meta_route,
                    Arc::clone(&routes),
                    options.access,
                    patience,
                    EventQueue::new(settings.node.clone(), Arc::clone(&settings.clock)),
                )),
                saved_clocks: Mutex::new(SavedClocks::load(&settings, &directory)),
                downtime,
                clock_correction_ms: AtomicI64::new(0),
                settings,
                routes,
                peer_handlers: OnceLock::new(),
                activity: ClientActivity::default(),
                log,
                retired_logs: RetiredLogs::new(Arc::clone(&environment)),
                environment,
                limits,
                inbox: options.inbox,
                stopping: options.stopping,
                runtime: Handle::current(),
                replicas: ArcSwap::default(),
                table: Mutex::new(table),
                corrupt_replicas: Mutex::default(),
                checks: Checks::default(),
                health,
                links: Mutex::default(),
                failover: Failover::new(),
                resharder: Resharder::default(),
                split_policy: OnceLock::new(),
                workload: Workload::default(),
                split_countdown: Mutex::default(),
                watchlist: Mutex::default(),
                split_predictions: Arc::new(Semaphore::new(1)),
                directory,
                is_standalone: AtomicBool::new(options.is_alone),
                has_entered_etcd_mode: AtomicBool::new(is_etcd_mode),
                migration: Migration::new(options.awaits_migration),
                bootstrap: founding,
            });

            node.open_held(meta_replica).await?;
            blocking(|| node.retired_logs.open())?;
            for route in node.routes() {
                route.owner.get_or_init(|| Arc::downgrade(&node));
            }
            Ok(node)
        })
    }

    /// The queue in which this node records events.
    pub fn events(&self) -> &Arc<EventQueue> {
        &self.meta.events
    }

    /// Returns the newest catalog of history policies that a replica on this node has applied.
    pub fn newest_history_catalog(&self) -> Option<Arc<HistoryCatalog>> {
        let replicas = self.replicas.load();
        let catalogs = replicas.values().filter_map(|replica| replica.state().key_history());
        catalogs.max_by_key(|catalog| catalog.generation)
    }

    /// True if this node knows that its cluster is in etcd mode.
    pub fn is_etcd_mode(&self) -> bool {
        self.has_entered_etcd_mode() || self.meta.state().is_some_and(|state| state.is_etcd_mode())
    }

    /// Lets a node that has inherited etcd mode create its replica. The data directory must already
    /// record the mode.
    pub fn enter_etcd_mode(&self) {
        self.has_entered_etcd_mode.store(true, Ordering::Release);
    }

    /// The cluster's key group rule, once this node knows that the cluster is split.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.routes().first()?.key_groups()
    }

    /// Sets the node's split settings. Must be called at most once, before [`Node::start_tasks`].
    pub fn set_split_policy(&self, policy: SplitPolicy) {
        assert!(self.split_policy.set(policy).is_ok(), "the split policy is already set");
    }

    /// Lets this node's leaders waive their leases, so that a failover need not wait for them. Lease
    /// reads then use ReadIndex. Must be called before the node receives messages or starts its tasks.
    pub fn disable_lease_reads(&self) {
        self.failover.enable_waivers();
    }

    /// The node's split settings.
    pub fn split_policy(&self) -> SplitPolicy {
        self.split_policy.get().copied().unwrap_or_default()
    }

    /// Like [`Node::answer_with`], with a handler for each protocol.
    pub fn set_peer_handlers(&self, handlers: PeerHandlers) {
        let first = self.peer_handlers.set(handlers).is_ok();
        assert!(first, "the request handler is already set");
    }
}

fn damaged(error: std::io::Error) -> Error {
    Error::new(Reason::Corruption, error.to_string())
}
