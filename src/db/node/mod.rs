//! A multi-Raft node: starts and stops the local replicas, and dispatches peer messages to them.
//!
//! | Topic | Module |
//! |---|---|
//! | startup, shutdown | this file |
//! | the state that all components share | `host` |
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
mod host;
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

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use futures::future::{BoxFuture, join_all};
use kvstore_core::access::{Access, Document};
use kvstore_core::cluster::{ClusterState, Replicas};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::peers::transport::RequestHandler;
use kvstore_storage::engine::{self, Environment};
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::activity::ClientActivity;
use self::check::runs::Checker;
use self::cluster_time::ClusterClock;
use self::controller::resharding::Resharder;
pub use self::controller::resharding::progress::{ReshardingPhase, ReshardingProgress};
pub use self::controller::resharding::space::DiskNeed;
use self::controller::shard_count::SplitPlanner;
pub use self::controller::shard_count::{AdaptivePolicy, CpuMeter, Recommendation};
pub use self::controller::split_prediction::SplitPrediction;
pub use self::controller::{Countdown, SplitPolicy};
use self::corruption::Corruption;
use self::corruption::repair::Repairer;
pub use self::corruption::{RESTORE, check_meta, lose_log, lost_meta, quarantined_paths};
use self::events::EventQueue;
use self::events::replication::EventLog;
use self::failover::EarlyElections;
use self::health::HealthMonitor;
pub use self::host::Host;
pub use self::inbound::{Inbound, PeerHandlers};
use self::leader_placement::LeaderBalancer;
pub use self::meta::{KeyHistoryUse, Meta};
use self::migration::Migration;
pub use self::quotas::TenantCounts;
use self::quotas::TenantWatch;
pub use self::recovery::{Recovery, SurvivingNode};
use self::replica_table::ReplicaTable;
pub use self::replica_table::{FILE as TABLE, held};
use self::replicas::{Bootstrap, ReplicaManager};
use self::retired_logs::RetiredLogs;
pub(crate) use self::route::PerGeneration;
use self::route::RouteTable;
pub use self::route::ShardRoute;
use self::saved_clocks::ShardClocks;
pub use self::saved_clocks::{Downtime, FILE as CLOCKS, count_age_as_downtime};
pub use self::shared_barrier::{Admission, PAUSE_MAX, pause_writes};
use self::shutdown::Quorums;
use self::space_recovery::SpaceRecovery;
pub use self::takeover::{is_empty, take_over};
use self::users::Users;
pub use self::write_barrier::{WriteBarrier, hold};
use crate::raft::blocking::blocking;
use crate::raft::health::HealthTable;
use crate::raft::log::LogStore;
use crate::raft::replica::{Replica, Settings};
pub use crate::raft::state::is_engine_of;
use crate::raft::types::{GroupId, ReplicaId, spawn};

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

/// A running node: its [`Host`], and the components that work on it.
///
/// Each component holds the host and the components above it in this list that it needs, so there is
/// no reference cycle. Only the controller and [`Inbound`] take the whole node.
pub struct Node {
    host: Arc<Host>,
    pub clock: Arc<ClusterClock>,
    pub event_log: Arc<EventLog>,
    pub users: Arc<Users>,
    pub quorums: Arc<Quorums>,
    pub health: Arc<HealthMonitor>,
    pub tenants: Arc<TenantWatch>,
    leaders: Arc<LeaderBalancer>,
    pub elections: Arc<EarlyElections>,
    resharder: Arc<Resharder>,
    pub splits: Arc<SplitPlanner>,
    pub retired_logs: Arc<RetiredLogs>,
    pub corruption: Arc<Corruption>,
    pub checker: Arc<Checker>,
    repairer: Arc<Repairer>,
    space_recovery: Arc<SpaceRecovery>,
    pub shard_clocks: Arc<ShardClocks>,
    replica_manager: Arc<ReplicaManager>,
    pub activity: ClientActivity,
    peer_handlers: OnceLock<PeerHandlers>,
}

impl Deref for Node {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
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

            let events = EventQueue::new(settings.node.clone(), Arc::clone(&settings.clock));
            let meta = Meta::new(meta_route, Arc::clone(&routes), options.access, patience, events);
            let host = Arc::new(Host {
                settings,
                meta: Arc::new(meta),
                routes,
                replicas: ArcSwap::default(),
                table: Mutex::new(table),
                log,
                environment,
                limits,
                directory,
                inbox: options.inbox,
                stopping: options.stopping,
                runtime: Handle::current(),
                is_standalone: AtomicBool::new(options.is_alone),
                has_entered_etcd_mode: AtomicBool::new(is_etcd_mode),
                migration: Migration::new(options.awaits_migration),
            });
            let node = Arc::new(Self::assemble(host, &health, downtime, founding));

            node.replica_manager.open_held(meta_replica).await?;
            blocking(|| node.retired_logs.open())?;
            for route in node.routes() {
                route.owner.get_or_init(|| Arc::downgrade(&node));
            }
            Ok(node)
        })
    }

    /// Creates the components, from the lowest to the highest.
    fn assemble(
        host: Arc<Host>,
        health_table: &Arc<HealthTable>,
        downtime: Downtime,
        bootstrap: Option<Bootstrap>,
    ) -> Self {
        let health = HealthMonitor::new(&host, health_table);
        let leaders = LeaderBalancer::new(&host, &health);
        let resharder = Arc::default();
        let retired_logs = RetiredLogs::new(&host);

        let checks = Arc::default();
        let corruption = Corruption::new(&host, &checks);
        let checker = Checker::new(&host, &corruption, &checks, &resharder);

        let shard_clocks = ShardClocks::new(&host, downtime);
        let replica_manager =
            ReplicaManager::new(&host, &corruption, &shard_clocks, &retired_logs, bootstrap);

        Self {
            clock: ClusterClock::new(&host),
            event_log: EventLog::new(&host),
            users: Users::new(&host),
            quorums: Quorums::new(&host),
            tenants: TenantWatch::new(&host, &health),
            elections: EarlyElections::new(&host, &health, &leaders),
            splits: SplitPlanner::new(&host, &health),
            repairer: Repairer::new(&host, &corruption, &checker),
            space_recovery: SpaceRecovery::new(&host, &checker),
            activity: ClientActivity::default(),
            peer_handlers: OnceLock::new(),
            host,
            health,
            leaders,
            resharder,
            retired_logs,
            corruption,
            checker,
            shard_clocks,
            replica_manager,
        }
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
            run(Box::pin(Arc::clone(&self.users).keep_users_confirmed())),
            run(Box::pin(Arc::clone(&self.replica_manager).reconcile_replicas())),
            run(Box::pin(log_retention::compact_logs(Arc::clone(&self.host)))),
            run(Box::pin(memory::exchange_sizes(Arc::clone(&self.host)))),
            run(Box::pin(disk_pressure::relieve_disk_pressure(Arc::clone(&self.host)))),
            run(Box::pin(Arc::clone(&self.space_recovery).recover_blocked_replicas())),
            run(Box::pin(Arc::clone(&self.shard_clocks).keep_clocks_saved())),
            run(Box::pin(Arc::clone(&self.health).monitor_health())),
            run(Box::pin(Arc::clone(&self.health).monitor_throughput())),
            run(Box::pin(Arc::clone(&self.leaders).evacuate_leaders())),
            run(Box::pin(Arc::clone(&self.leaders).balance_leaders())),
            run(Box::pin(maintenance::maintain_connections(Arc::clone(&self.host)))),
            run(Box::pin(coalesced_heartbeats::send_coalesced_heartbeats(Arc::clone(&self.host)))),
            run(Box::pin(controller::move_replicas(Arc::clone(self)))),
            run(Box::pin(controller::reconcile_cluster(Arc::clone(self)))),
            run(Box::pin(Arc::clone(&self.repairer).repair_corrupt_replicas())),
            run(Box::pin(controller::split(Arc::clone(self)))),
            run(Box::pin(Arc::clone(&self.checker).run_check_jobs())),
            run(Box::pin(events::elections::record_elections(Arc::clone(&self.host)))),
            run(Box::pin(Arc::clone(&self.event_log).replicate_events())),
            run(Box::pin(Arc::clone(&self.elections).collect_lease_waivers())),
            run(Box::pin(Arc::clone(&self.elections).react_to_crash_hints())),
            run(Box::pin(Arc::clone(&self.elections).react_to_silence())),
            run(Box::pin(Arc::clone(&self.splits).measure_workload())),
            run(Box::pin(Arc::clone(&self.retired_logs).maintain_retired_logs())),
            run(Box::pin(Arc::clone(&self.repairer).scrub_suspected_replicas())),
        ]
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
        self.log.failure().or_else(failed).or_else(|| self.corruption.meta_restart_reason())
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

    /// Like [`Node::answer_with`], with a handler for each protocol.
    pub fn set_peer_handlers(&self, handlers: PeerHandlers) {
        let first = self.peer_handlers.set(handlers).is_ok();
        assert!(first, "the request handler is already set");
    }
}

fn damaged(error: std::io::Error) -> Error {
    Error::new(Reason::Corruption, error.to_string())
}
