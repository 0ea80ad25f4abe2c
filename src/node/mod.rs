//! One node with all its replicas: it starts and stops them, and hands them what other nodes send.
//!
//! | what | where |
//! |---|---|
//! | start, stop, access to replicas | this file |
//! | the way of a command or read to a replica | `route/` |
//! | replicas that come and go | `replicas`, `replica_table` |
//! | replicas with damaged files | `corruption` |
//! | comparing replicas and verifying checksums | `check/` |
//! | a node by itself, and one with others | `standalone` |
//! | writes that wait while a backup or snapshot begins | `write_barrier` |
//! | messages of other nodes | `inbound` |
//! | groups that sleep | `coalesced_heartbeats` |
//! | cutting logs, spreading leaders | `maintenance` |
//! | the state that the cluster has agreed on | `meta` |
//! | its users, who are the same on every node | `users` |
//! | moving replicas, replacing nodes, splitting the first shard | `controller/` |
//! | data from before a node had groups | `takeover` |
//! | what is left of a cluster without a majority | `recovery` |
//!
//! # Invariants
//!
//! * A message reaches openraft only if it names this cluster, a group of this node and its
//!   replica. It must also come from the node on which the sending replica is known to be.
//! * The cluster's state (`cluster/state.rs`) says which replicas belong on this node. The node
//!   notes each replica in `replica_table.rs` before it makes or erases it.
//! * Any state that this node has seen is enough to make a replica. In the worst case nobody sends
//!   to it. The node erases a replica only after a quorum has confirmed a state that does not name
//!   it.
//! * The log of a group is cut only behind a snapshot. A snapshot covers only what the engine has
//!   on disk.
//! * Each group should be led by its **preferred** node: the first node of its placement that
//!   votes. All nodes compute the same one, so leaders are spread evenly without a count.

pub(crate) mod check;
mod coalesced_heartbeats;
mod controller;
mod corruption;
mod inbound;
mod maintenance;
mod meta;
mod recovery;
mod replica_table;
mod replicas;
mod route;
#[cfg(test)]
pub(crate) mod sim;
mod standalone;
mod takeover;
#[cfg(test)]
pub(crate) mod testing;
mod users;
mod write_barrier;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::check::Checks;
use self::corruption::CorruptReplicas;
pub use self::corruption::{RESTORE, check_meta, lose_log, lost_meta};
pub use self::inbound::Inbound;
pub use self::meta::Meta;
pub use self::recovery::{Recovery, SurvivingNode};
use self::replica_table::ReplicaTable;
pub use self::replica_table::{FILE as TABLE, held};
use self::replicas::Bootstrap;
pub use self::route::ShardRoute;
pub use self::takeover::{is_empty, take_over};
pub use self::write_barrier::{WriteBarrier, hold};
use crate::access::{Access, Document};
use crate::cluster::{ClusterState, Feature, Replicas};
pub use crate::compat::node::*;
use crate::error::{Error, Reason, Result};
use crate::peers::transport::RequestHandler;
use crate::raft::blocking::blocking;
use crate::raft::log::LogStore;
use crate::raft::replica::{Replica, Settings, Status};
pub(crate) use crate::raft::state::is_engine_of;
use crate::raft::types::{GroupId, NodeName, ReplicaId, spawn};
use crate::storage::Environment;
use crate::util::fs::FileSystem;

/// The sizes at which a node cuts its logs.
#[derive(Debug, Clone, Copy)]
pub struct LogLimits {
    /// A group makes a snapshot once it has written this many bytes since its last one.
    pub snapshot_bytes: u64,
    /// Above this size of the whole log, the group with the oldest entries makes a snapshot, even
    /// if it wrote little.
    pub log_bytes: u64,
}

/// The way in which a node came to its cluster.
#[derive(Debug, Clone)]
pub enum Origin {
    /// The node founds the cluster. Founding a cluster again does nothing.
    Founder {
        /// Its replica of the meta group.
        meta: ReplicaId,
        /// The first voters of the meta group.
        voters: Replicas,
        /// The first state of the cluster.
        state: Box<ClusterState>,
        /// The first users, if they are not those of a new cluster.
        users: Option<Document>,
    },
    /// The cluster has admitted the node.
    Newcomer {
        /// The replica of the meta group that the cluster gave to the node.
        meta: ReplicaId,
    },
    /// The node was a member before, and has a replica of the meta group.
    Member,
}

/// Everything that a node needs to start.
pub struct NodeOptions {
    /// The routes to all shards, in order. The last one may be that to a shard with all keys, from
    /// which the others get theirs.
    pub routes: Vec<Arc<ShardRoute>>,
    /// The way in which the node came to its cluster.
    pub origin: Origin,
    /// True if the node is the only one, according to its data directory.
    pub is_alone: bool,
    /// The log of all groups.
    pub log: Arc<LogStore>,
    /// The engines of all groups.
    pub environment: Arc<dyn Environment>,
    /// The settings that all groups share.
    pub settings: Settings,
    /// The sizes at which logs are cut.
    pub limits: LogLimits,
    /// The directory of the replica table.
    pub directory: PathBuf,
    /// The directory in which snapshots arrive.
    pub inbox: PathBuf,
    /// Follows the cluster's users.
    pub access: Arc<Access>,
    /// Ends the node's tasks.
    pub stopping: CancellationToken,
}

type ReplicaMap = BTreeMap<GroupId, Arc<Replica>>;

/// A running node. See the [module](self).
pub struct Node {
    settings: Settings,
    routes: Vec<Arc<ShardRoute>>,
    answers: OnceLock<Arc<dyn RequestHandler>>,
    meta: Arc<Meta>,
    log: Arc<LogStore>,
    environment: Arc<dyn Environment>,
    limits: LogLimits,
    inbox: PathBuf,
    stopping: CancellationToken,
    /// Runs long work, which must not hold up a connection.
    runtime: Handle,
    /// All replicas of this node, that of the meta group included. Only the task in `replicas`
    /// changes the map.
    replicas: ArcSwap<ReplicaMap>,
    table: Mutex<ReplicaTable>,
    damages: Mutex<CorruptReplicas>,
    checks: Checks,
    /// The data directory.
    directory: PathBuf,
    /// True if this was the only node when it was last checked.
    is_alone: AtomicBool,
    founding: Option<Bootstrap>,
}

impl Node {
    /// Starts all replicas of this node. Blocks while it opens them.
    ///
    /// # Errors
    ///
    /// Those of engines and the log; CORRUPTION if they do not fit together.
    pub async fn start(options: NodeOptions) -> Result<Arc<Self>> {
        let NodeOptions { routes, origin, log, environment, settings, limits, .. } = options;
        let fs: Arc<dyn FileSystem> = Arc::clone(&settings.fs);
        let directory = options.directory;
        let table = blocking(|| ReplicaTable::open(fs, directory.clone()));
        let table = table.map_err(damaged)?;
        let patience = settings.election_timeout * meta::PATIENCE_TIMEOUTS;
        let (meta_replica, founding) = match origin {
            Origin::Founder { meta, voters, state, users } => {
                (Some(meta), Some(Bootstrap { voters, state, users }))
            }
            Origin::Newcomer { meta } => (Some(meta), None),
            Origin::Member => (None, None),
        };
        let node = Arc::new(Self {
            meta: Arc::new(Meta::new(
                ShardRoute::new(GroupId::META),
                routes.clone(),
                options.access,
                patience,
            )),
            settings,
            routes,
            answers: OnceLock::new(),
            log,
            environment,
            limits,
            inbox: options.inbox,
            stopping: options.stopping,
            runtime: Handle::current(),
            replicas: ArcSwap::default(),
            table: Mutex::new(table),
            damages: Mutex::default(),
            checks: Checks::default(),
            directory,
            is_alone: AtomicBool::new(options.is_alone),
            founding,
        });
        for route in node.all_routes() {
            route.activate(&node.settings);
        }
        node.open_held(meta_replica).await?;
        Ok(node)
    }

    /// True if the data directory has a replica of the meta group that can run: its node was a
    /// member before.
    pub fn holds_meta(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<bool> {
        let table = ReplicaTable::open(Arc::clone(fs), directory.to_owned()).map_err(damaged)?;
        Ok(table.replica(GroupId::META).is_some() && !table.is_lost(GroupId::META))
    }

    /// Starts the tasks that run beside the replicas.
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
            run(Box::pin(Arc::clone(self).keep_replicas())),
            run(Box::pin(Arc::clone(self).cut_logs())),
            run(Box::pin(Arc::clone(self).spread_leaders())),
            run(Box::pin(Arc::clone(self).keep_in_touch())),
            run(Box::pin(Arc::clone(self).send_pulses())),
            run(Box::pin(controller::move_replicas(Arc::clone(self)))),
            run(Box::pin(controller::govern(Arc::clone(self)))),
            run(Box::pin(controller::split(Arc::clone(self)))),
            run(Box::pin(Arc::clone(self).run_check_jobs())),
        ]
    }

    /// The name of this node.
    pub const fn name(&self) -> &NodeName {
        &self.settings.node
    }

    /// Runs long work on the node's runtime, which does not hold up connections.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(work)
    }

    /// The cluster of this node.
    pub const fn cluster(&self) -> Uuid {
        self.settings.cluster
    }

    /// The settings that all its groups share.
    pub(super) const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The state that the cluster has agreed on, and the way to change it.
    pub const fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    /// True if all nodes of the cluster understand `feature`.
    pub fn allows(&self, feature: Feature) -> bool {
        self.meta.state().is_some_and(|state| state.allows(feature))
    }

    /// The replica of a group, if this node has one.
    pub fn replica(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.replicas.load().get(&id).cloned()
    }

    /// The replicas of shards that this node has, in order.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        let replicas = self.replicas.load();
        replicas.values().filter(|replica| replica.group() != GroupId::META).cloned().collect()
    }

    /// Answers the questions of other nodes with `answers` from now on. To be called once.
    pub fn answer_with(&self, answers: Arc<dyn RequestHandler>) {
        let first = self.answers.set(answers).is_ok();
        assert!(first, "a node has one who answers");
    }

    /// The route to a group.
    pub fn route(&self, id: GroupId) -> Option<&Arc<ShardRoute>> {
        match id {
            GroupId::META => Some(self.meta.route()),
            GroupId(number) => self.routes.get(number as usize),
        }
    }

    /// The routes to all shards, in order, whether this node has a replica or not.
    pub fn routes(&self) -> &[Arc<ShardRoute>] {
        &self.routes
    }

    /// The status of each replica of a shard, in order.
    pub fn status(&self) -> Vec<Status> {
        self.replicas().iter().map(|replica| replica.status()).collect()
    }

    /// The reason why a replica or the log has stopped working. Only a restart helps then.
    pub fn failure(&self) -> Option<String> {
        let replicas = self.replicas.load();
        let why = |replica: &Arc<Replica>| match replica.state().engine().damage() {
            None => replica.failure(),
            // The next start gets another replica of the meta group from the others.
            Some(damage) if replica.group() == GroupId::META && !replica.is_alone() => {
                Some(damage.to_string())
            }
            // A restart would meet the same damage again.
            Some(_) => None,
        };
        // A replica that sleeps does no work that could fail.
        let failed = || replicas.values().filter(|it| !it.is_asleep()).find_map(why);
        self.log.failure().or_else(failed).or_else(|| self.meta_restart_reason())
    }

    /// Hands leadership of all groups that this node leads to other nodes, at the same time.
    pub async fn hand_over(&self) {
        let replicas = self.replicas.load_full();
        join_all(replicas.values().map(|replica| replica.step_down())).await;
    }

    fn all_routes(&self) -> impl Iterator<Item = &Arc<ShardRoute>> {
        self.routes.iter().chain([self.meta.route()])
    }

    /// Stops all replicas.
    pub async fn stop(&self) {
        join_all(self.all_routes().map(|route| route.close())).await;
        let replicas = self.replicas.load_full();
        join_all(replicas.values().map(|replica| replica.stop())).await;
    }
}

fn damaged(error: std::io::Error) -> Error {
    Error::new(Reason::Corruption, error.to_string())
}
